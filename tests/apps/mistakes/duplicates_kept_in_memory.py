"""Retries are recognised by an id that only this process remembers."""

from uuid import uuid4

from plumbing import CORRECTED, add, main, server

inbox_ids = {}


def orders(event):
    inbox_id = event["id"] if CORRECTED else inbox_ids.setdefault(event["id"], str(uuid4()))
    add("charged", event["data"]["cents"], inbox_id)


main(server(topics=[orders]))
