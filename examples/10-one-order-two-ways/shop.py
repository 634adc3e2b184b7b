"""Places orders in both ways, and tells what has become of them."""

import threading
import time
from typing import Any

from services import ask, change, seen, server


def orchestrate(order: dict[str, Any]) -> str:
    saga, _ = ask("/v1.0-alpha1/sagas/order/start?waitInSeconds=60", order)
    return ": ".join(filter(None, [saga["runtimeStatus"], saga.get("error")]))


def choreograph(order: dict[str, Any], deadline: str, last: str) -> str:
    placed = change(order["id"], order | {"stage": "placed"})
    late = change(f"{order['id']}-deadline", order | {"stage": "deadline"}, deliverAfter=deadline)
    metadata = {"cloudevent.correlationid": order["id"]}
    ask("/v1.0/state/statestore/transaction", {"operations": [placed, late], "metadata": metadata})
    while True:
        own = [it for it in list(seen.values()) if it["correlationid"] == order["id"]]
        stages = {it["data"]["stage"]: it for it in own}
        # The events of different services may arrive in any order, so wait for all causes.
        if last in stages and "reserved" in stages and all(it.get("causationid", it["id"]) in seen for it in own):
            return ", ".join(dict.fromkeys(causes(stages["reserved"]) + causes(stages[last])))
        time.sleep(0.05)


def causes(event: dict[str, Any]) -> list[str]:
    """The stages of the events that have led to this one, and its own."""
    earlier = causes(seen[event["causationid"]]) if "causationid" in event else []
    return [*earlier, event["data"]["stage"]]


threading.Thread(target=server.serve_forever, daemon=True).start()
print("orchestrated 1:", orchestrate({"id": "1", "cents": 1990}))
print("orchestrated 2:", orchestrate({"id": "2", "cents": 99000}))
print("choreographed 3:", choreograph({"id": "3", "cents": 1990}, "1h", "confirmed"))
print("choreographed 4:", choreograph({"id": "4", "cents": 99000}, "1h", "released"))
print("choreographed 5:", choreograph({"id": "5", "cents": 1990, "hangs": True}, "3s", "released"))
