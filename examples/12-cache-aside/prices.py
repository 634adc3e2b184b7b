"""Keeps the results of a slow function in a state store, without keeping an outdated one."""

import json
import os
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

STORE = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}/v1.0/state/statestore"
database = {"tea": 300}


def save(item: dict[str, Any]) -> None:
    body = json.dumps([item | {"metadata": {"ttlInSeconds": "60"}}]).encode()
    urllib.request.urlopen(STORE, body).close()


def price(name: str, meanwhile: Callable[[], None] = lambda: None) -> int:
    with urllib.request.urlopen(f"{STORE}/{name}") as response:
        cached, etag = json.loads(response.read() or "null"), response.headers["etag"]
    if cached is not None:
        print("hit:", cached)
        return int(cached)
    loaded = database[name]
    meanwhile()
    try:
        save({"key": name, "value": loaded, "etag": etag, "options": {"concurrency": "first-write"}})
        print("miss:", loaded)
    except urllib.error.HTTPError as error:
        if error.code != 409:
            raise
        print("miss, and not kept:", loaded)
    return loaded


def change(name: str, cents: int) -> None:
    """Writes null, which changes the etag. After a delete, a slow reader could store the old price."""
    database[name] = cents
    save({"key": name, "value": None})


price("tea", meanwhile=lambda: change("tea", 350))
price("tea")
price("tea")
