"""Streams and their projections."""

import pytest

from harness import BIG, ODD, Shop, together


def test_history_and_projection_follow_the_bookings(shop: Shop, name: str) -> None:
    stream = name + ODD
    assert shop.post("/history", stream=stream).ok() == {"events": [], "sum": 0}
    for cents in [-1, BIG, -2]:
        shop.post("/book", stream=stream, cents=cents).ok()
    events = [
        {"version": 1, "type": "booked", "data": {"cents": BIG}},
        {"version": 2, "type": "booked", "data": {"cents": -2}},
    ]
    assert shop.post("/history", stream=stream).ok() == {"events": events, "sum": BIG - 2}
    shop.finish()
    assert shop.get(f"balance/{stream}") == BIG - 2


def test_concurrent_decisions_see_each_other(shop: Shop, name: str) -> None:
    shop.post("/book", stream=name, cents=5).ok()
    for response in together(10, lambda: shop.post("/book", stream=name, cents=-1)):
        response.ok()
    history = shop.post("/history", stream=name).ok()
    assert (len(history["events"]), history["sum"]) == (6, 0)


def test_an_update_with_an_id_happens_once(shop: Shop, name: str) -> None:
    shop.fault("lose-response", "append")
    shop.post("/book", stream=name, cents=5, id=ODD)
    for response in together(4, lambda: shop.post("/book", stream=name, cents=1, id="second")):
        response.ok()
    shop.post("/book", stream=name, cents=5, id=ODD).ok()
    assert shop.post("/history", stream=name).ok()["sum"] == 6


def test_streams_may_use_the_same_ids(shop: Shop, name: str) -> None:
    for stream in [f"{name}-a", f"{name}-b"]:
        shop.post("/book", stream=stream, cents=5, id="opening").ok()
        shop.finish()
        assert shop.get(f"balance/{stream}") == 5


@pytest.mark.parametrize(
    ("fault", "operation"),
    [("duplicate", "event"), ("lose-response", "transaction"), ("fail", "transaction")],
)
def test_a_projection_applies_once(shop: Shop, name: str, fault: str, operation: str) -> None:
    shop.fault(fault, operation)
    for cents in [5, 2]:
        shop.post("/book", stream=name, cents=cents).ok()
    shop.finish()
    assert shop.get(f"balance/{name}") == 7


def test_a_projection_is_rebuilt_as_the_manual_says(shop: Shop, name: str) -> None:
    for cents in [5, 2]:
        shop.post("/book", stream=name, cents=cents).ok()
    shop.finish()
    for _ in range(2):
        shop.put(f"balance/{name}", 0)
        shop.fault("duplicate", "event")
        shop.api("POST", "/v1.0-alpha1/projections/pubsub/ledger/shop/rebuild")
        shop.finish()
        assert shop.get(f"balance/{name}") == 7


def test_a_replay_is_applied_only_in_a_new_generation(shop: Shop, name: str) -> None:
    for cents in [5, 2]:
        shop.post("/book", stream=name, cents=cents).ok()
    shop.finish()
    # The generation of another projection changes nothing here.
    for topic, generation, balance in [("other", 1, 0), ("ledger", 1, 7), ("ledger", "next", 7)]:
        shop.put(f"balance/{name}", 0)
        shop.put(f"outrigger-generation:pubsub/{topic}/shop", generation)
        replay = {"group": "shop", "place": "start"}
        shop.api("POST", "/v1.0-alpha1/topics/pubsub/ledger/replay", replay)
        shop.finish()
        assert shop.get(f"balance/{name}") == balance
    assert shop.post("/list", prefix="outrigger-", pageSize=100).ok() == {"keys": []}
