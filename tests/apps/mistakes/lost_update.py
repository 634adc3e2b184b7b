"""Each event counts once, but the sum is written without its etag."""

import time

from plumbing import CORRECTED, add, commit, get, main, publish, server, upsert


def orders(event):
    cents = event["data"]["cents"]
    if CORRECTED:
        add("charged", cents, inbox_id=event["id"])
    else:
        commit(upsert("charged", (get("charged") or 0) + cents), inbox_id=event["id"])


def scenario():
    publish("orders", {"cents": 1000})
    # Without a fault, the first handler has ended by then.
    time.sleep(0.1)
    publish("orders", {"cents": 990})


main(server(topics=[orders]), scenario)
