"""The logic of the client. `unasync.py` derives one variant of it from the other."""
