"""Values, listings, queries and counters."""

import pytest

from harness import BIG, ODD, Shop, together


@pytest.mark.parametrize("key", [ODD, ".", "..", "/a//b/", "%2E", "100%", " ", "bulk"])
def test_a_key_is_any_text(shop: Shop, key: str) -> None:
    shop.post("/put", key=key, value=key).ok()
    assert shop.get(key) == key
    assert shop.post("/get", key=key).ok() == {"value": key}
    assert shop.post("/count", key=key, amount=2).ok() == {"value": 2}
    shop.post("/delete", key=key).ok()
    assert shop.get(key) is None
    assert shop.post("/get", key=key).ok() == {"value": None}


@pytest.mark.parametrize("value", [0, False, "", "12", 0.1, [], {"a": [-BIG, 10**30 + 1, None]}])
def test_a_value_comes_back_unchanged(shop: Shop, name: str, value: object) -> None:
    shop.post("/put", key=name, value=value).ok()
    # `repr` tells 0 from False.
    assert repr(shop.get(name)) == repr(value)
    assert repr(shop.post("/get", key=name).ok()["value"]) == repr(value)


def test_a_value_expires(shop: Shop, name: str) -> None:
    shop.post("/put", key=name, value=1, ttlSeconds=600).ok()
    shop.control("advance", by="9m")
    assert shop.get(name) == 1
    shop.control("advance", by="1m")
    assert shop.get(name) is None


def test_create_only_keeps_the_first_value(shop: Shop, name: str) -> None:
    shop.post("/put", key=name, value=1, createOnly=True).ok()
    assert shop.post("/put", key=name, value=2, createOnly=True).error() == "conflict"
    assert shop.get(name) == 1


def test_another_store(shop: Shop, name: str) -> None:
    shop.post("/put", key=name, value=1, store="archive").ok()
    assert (shop.get(name, "archive"), shop.get(name)) == (1, None)
    failure = shop.post("/put", key=name, value=1, store="missing")
    assert (failure.error(), failure.body["code"]) == ("runtime", "ERR_STATE_STORE_NOT_FOUND")


def test_concurrent_updates_all_count(shop: Shop, name: str) -> None:
    updates = together(12, lambda: shop.post("/increment", key=name))
    assert sorted(it.ok()["value"] for it in updates) == list(range(1, 13))
    assert shop.get(name) == 12


def test_an_update_with_an_unknown_outcome_is_not_repeated(shop: Shop, name: str) -> None:
    # The first request reads, and the second writes.
    shop.fault("lose-response", "*", to="statestore", occurrence=2)
    assert shop.post("/increment", key=name).error() == "runtime"
    assert shop.get(name) == 1


@pytest.mark.parametrize("count", [0, 6, 7])
def test_listings_and_queries_read_all_pages(shop: Shop, name: str, count: int) -> None:
    keys = [f"{name}{ODD}{number}" for number in range(count)]
    for key in keys:
        shop.put(key, {name: BIG})
    shop.put(name, {name: BIG - 1})
    assert shop.post("/list", prefix=name + ODD, pageSize=3).ok() == {"keys": keys}
    assert shop.post("/query", filter={"EQ": {name: BIG}}, pageSize=3).ok() == {"keys": keys}


def test_receipts_are_hidden_even_if_they_fill_a_page(shop: Shop, name: str) -> None:
    for number in range(4):
        shop.put(f"outrigger-receipt:{name}{number}", {"result": name})
    shop.put("outside", {"result": name})
    expected = {"keys": ["outside"]}
    assert shop.post("/list", prefix="out", pageSize=2).ok() == expected
    assert shop.post("/query", filter={"EQ": {"result": name}}, pageSize=2).ok() == expected


def test_an_addition_with_an_id_counts_once(shop: Shop, name: str) -> None:
    for _ in range(2):
        assert shop.post("/count", key=name, amount=BIG, id=ODD).ok() == {"value": BIG}
    assert shop.post("/count", key=name, amount=-2).ok() == {"value": BIG - 2}
    assert shop.post("/count", key=name, amount=-2).ok() == {"value": BIG - 4}
