"""The bank checks idempotency keys, but each attempt makes up a new one."""

from uuid import uuid4

from plumbing import CORRECTED, call, expect, main, send, server


def orders(event):
    key = event["id"] if CORRECTED else str(uuid4())
    call("bank", "charges", event["data"], {"Idempotency-Key": key})


def check():
    calls = send("GET", "/v1.0-alpha1/test/calls?target=bank")[0]["calls"]
    keys = {it["headers"]["idempotency-key"] for it in calls}
    expect(len(keys) == 1, f"{len(keys)} different charges")


main(server(topics=[orders]), check=check)
