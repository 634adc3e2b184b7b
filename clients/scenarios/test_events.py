"""A subscriber applies each event once."""

from hashlib import sha256

import pytest

from harness import APP_TOKEN, ODD, Shop, send


def publish(shop: Shop, **attributes: str) -> None:
    data = {"customer": "ada", "cents": 5}
    event = {"specversion": "1.0", "type": "charged", "source": "till", "data": data}
    event |= {"datacontenttype": "application/json", **attributes}
    headers = {"content-type": "application/cloudevents+json"}
    send(shop.port, "POST", "/v1.0/publish/pubsub/charged", event, headers).ok()


@pytest.mark.parametrize(
    ("fault", "operation"),
    [("duplicate", "event"), ("late", "event"), ("lose-response", "transaction")],
)
def test_a_redelivery_does_not_run_the_handler(
    shop: Shop, name: str, fault: str, operation: str
) -> None:
    shop.put("revenue", 0)
    before = shop.reads("revenue")
    shop.fault(fault, operation)
    publish(shop, id=name)
    shop.finish()
    assert shop.get("revenue") == 5
    assert shop.reads("revenue") == before + 1


@pytest.mark.parametrize("operation", ["get", "transaction"])
def test_an_error_loses_no_event(shop: Shop, name: str, operation: str) -> None:
    shop.put("revenue", 0)
    shop.fault("fail", operation)
    publish(shop, id=name)
    shop.finish()
    assert shop.get("revenue") == 5


def test_source_subject_and_id_identify_an_event(shop: Shop, name: str) -> None:
    shop.put("revenue", 0)
    events = [
        {"id": name},
        {"id": name, "source": "web"},
        {"id": name, "subject": "a/b"},
        {"id": f"b/{name}", "subject": "a"},
        # A key of the state store cannot contain `||`.
        {"id": f"{name}||{ODD}"},
    ]
    for attributes in events * 2:
        publish(shop, **attributes)
    shop.finish()
    assert shop.get("revenue") == 5 * len(events)


def test_all_libraries_use_the_same_route(secured: Shop) -> None:
    assert secured.app_port
    listed = send(secured.app_port, "GET", "/dapr/subscribe", None, {"dapr-api-token": APP_TOKEN})
    route = "/dapr/events/" + sha256(b'["pubsub","charged"]').hexdigest()
    assert route in [it["route"] for it in listed.ok()]
