"""A failed write is repeated after the handler has returned, although it may have been applied."""

from threading import Timer

from plumbing import CORRECTED, add, main, server


def orders(event):
    charge = ("charged", event["data"]["cents"], event["id"] if CORRECTED else "")
    try:
        add(*charge)
    except OSError:
        Timer(0.1, add, charge).start()


main(server(topics=[orders]))
