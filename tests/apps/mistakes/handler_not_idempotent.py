"""An event that is delivered again is charged again."""

from plumbing import CORRECTED, add, main, server


def orders(event):
    add("charged", event["data"]["cents"], inbox_id=event["id"] if CORRECTED else "")


main(server(topics=[orders]))
