"""A compensation fails when its step has had no effect."""

from plumbing import CORRECTED, commit, expect, get, main, save, send, server, upsert


def reserve(order):
    # One inbox id for the order, so that a reservation that comes after its release changes nothing.
    commit(upsert("reservation", {"count": order["count"]}), inbox_id=order["id"])


def release(order):
    if CORRECTED:
        commit(upsert("reservation", {"count": 0}), inbox_id=order["id"])
    reservation = get("reservation")
    reservation["count"] = 0
    save("reservation", reservation)


def scenario():
    send(
        "POST",
        "/v1.0-alpha1/sagas/order/start?instanceID=order-1&waitInSeconds=2",
        {"id": "order-1", "count": 2},
    )


def check():
    status = send("GET", "/v1.0/workflows/dapr/order-1")[0]["runtimeStatus"]
    count = get("reservation")["count"]
    expect((status, count) in [("COMPLETED", 2), ("FAILED", 0)], f"{status} with {count} reserved")


main(server([reserve, release]), scenario, check)
