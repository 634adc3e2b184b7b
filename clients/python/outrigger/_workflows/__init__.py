"""Durable functions: workflows, their steps, and the worker that runs both.

definitions.py, builtins.py   what an app declares; the steps that every app has
context.py                    what the code of a workflow calls
instance.py, journal.py       one run of that code; its commands, and how a replay compares them
loop.py, guard.py             the event loop that it runs on; what it must not call
turns.py, steps.py            the two halves of a worker
connection.py, worker.py      the worker's requests; its start and its stop
"""
