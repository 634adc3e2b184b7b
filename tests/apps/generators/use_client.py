"""Imports all of the client that openapi-python-client generated, and uses it under `outrigger run`."""

import importlib
import io
import json
import os
import pkgutil

import generated
from generated.api.events import publish_event, receive_events
from generated.api.runtime import get_metadata, set_metadata
from generated.api.state import get_state, save_state
from generated.models import Error, ReceiveEventsBody, SaveStateItem
from generated.types import File

ORDER = {"id": 7, "items": ["tea"]}

for module in pkgutil.walk_packages(generated.__path__, "generated."):
    importlib.import_module(module.name)

client = generated.Client(
    f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}", raise_on_unexpected_status=True
)

items = [SaveStateItem(key="order", value=ORDER)]
saved = save_state.sync_detailed("statestore", client=client, body=items)
assert saved.status_code == 204, saved
assert json.load(get_state.sync("statestore", "order", client=client).payload) == ORDER
assert isinstance(get_state.sync("absent", "order", client=client), Error)

published = publish_event.sync_detailed("pubsub", "orders", client=client, body=ORDER)
assert published.status_code == 204, published
got = receive_events.sync("pubsub", "orders", client=client, body=ReceiveEventsBody())
assert [event.message["data"] for event in got.events] == [ORDER], got

# The document says that a route for text also takes it as bytes.
set_metadata.sync("colour", client=client, body=File(io.BytesIO(b"green")))
assert get_metadata.sync(client=client).extended["colour"] == "green"
