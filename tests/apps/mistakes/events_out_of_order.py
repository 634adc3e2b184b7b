"""The last event to arrive decides the status, and the events have no ordering key."""

import time

from plumbing import CORRECTED, expect, get, main, publish, save, server


def statuses(event):
    save("status", event["data"]["status"])


def scenario():
    topic = "statuses?metadata.partitionKey=order-1" if CORRECTED else "statuses"
    publish(topic, {"status": "paid"})
    # Without a fault, the first handler has ended by then.
    time.sleep(0.1)
    publish(topic, {"status": "shipped"})


main(
    server(topics=[statuses]),
    scenario,
    lambda: expect(get("status") == "shipped", f"the order is {get('status')}"),
)
