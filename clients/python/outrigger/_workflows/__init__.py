"""Durable functions: workflows, their steps, and the worker that runs both.

definitions.py, builtins.py   what an app declares; the steps that every app has
context.py, work.py           what the code of a workflow calls; a step or child that it awaits
instance.py, journal.py       one run of that code; its commands, and how a replay compares them
endings.py, loop.py           how it ends; the event loop that it runs on
guard.py, awaiting.py         what it must not call; what it must await
places.py                     the line of the app that an error names
turns.py, steps.py            the two halves of a worker
connection.py, worker.py      the worker's requests; its start and its stop
"""
