"""A handler responds at once, and does its work in the background."""

from threading import Timer

from plumbing import CORRECTED, add, main, server


def orders(event):
    def charge():
        add("charged", event["data"]["cents"], inbox_id=event["id"])

    if CORRECTED:
        charge()
    else:
        Timer(0.05, charge).start()


main(server(topics=[orders]))
