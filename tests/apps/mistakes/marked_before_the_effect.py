"""An event is marked as handled before its effect is stored."""

from plumbing import CORRECTED, add, get, main, save, server


def orders(event):
    if CORRECTED:
        add("charged", event["data"]["cents"], inbox_id=event["id"])
    elif not get(f"seen-{event['id']}"):
        save(f"seen-{event['id']}", True)
        add("charged", event["data"]["cents"])


main(server(topics=[orders]))
