"""An order is saved, and its event is published by a second request."""

from plumbing import (
    CORRECTED,
    call,
    commit,
    expect,
    get,
    main,
    publish,
    save,
    server,
    upsert,
)


def order(body):
    if CORRECTED:
        event = {"key": "placed", "value": body, "metadata": {"pubsubName": "pubsub"}}
        commit(upsert("order", body), {"operation": "publish", "request": event})
    else:
        save("order", body)
        publish("placed", body)


def placed(event):
    save("shipment", event["data"])


def check():
    is_saved = bool(get("order"))
    is_shipped = bool(get("shipment"))
    expect(is_saved == is_shipped, f"saved: {is_saved}, shipped: {is_shipped}")


main(server([order], [placed]), lambda: call("shop", "order", {"item": "tea"}), check)
