"""Derived ids, which are the same in all client libraries.

They are hashes, since their parts may be too long for a key or contain any character.
"""

import json
from hashlib import sha256


def derive(id: str, name: str) -> str:
    """The id of the part `name` of the operation `id`."""
    return sha256(f"{id}\n{name}".encode()).hexdigest()


def combine(*parts: str) -> str:
    """One id for a list of names."""
    return sha256(json.dumps(parts, ensure_ascii=False, separators=(",", ":")).encode()).hexdigest()
