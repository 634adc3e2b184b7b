"""The values of an app as the protocol has them: strings of JSON."""

import json
import traceback
from collections.abc import Mapping, Sequence
from typing import Any

from outrigger import _wire
from outrigger._errors import InvalidValue, Rejected
from outrigger._values import convert, encode

STACK_CHARACTERS_MAX = 8_000
MESSAGE_CHARACTERS_MAX = 4_000

Parameters = Mapping[str, Any]
"""The types of a function's parameters, by name."""


def dump(value: object, what: str, max_bytes: int | None = None) -> str:
    try:
        text = encode(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidValue(f"{what} cannot be stored: {error}") from None
    if max_bytes is not None and len(text) > max_bytes:
        raise InvalidValue(
            f"{what} has {len(text)} bytes, and {max_bytes} are allowed: "
            "keep it in a store or a bucket, and pass its key"
        )
    return text.decode()


def parse(text: str | None) -> Any:
    """Text that is no JSON, such as an input that was typed on a command line, is a string."""
    try:
        return None if text is None else json.loads(text)
    except ValueError:
        return text


def load(text: str | None, kind: Any, what: str) -> Any:
    return _build(parse(text), kind, what)


def _build(data: Any, kind: Any, what: str) -> Any:
    try:
        return convert(data, kind)
    except (TypeError, ValueError) as error:
        raise InvalidValue(f"{what} does not fit its type: {error}") from None


def pack(parameters: Parameters, arguments: Sequence[object], what: str) -> object:
    """One argument is the input itself. Several are an object, with their names."""
    if len(arguments) > len(parameters) or (len(parameters) == 1 and not arguments):
        raise TypeError(f"{what} has {len(parameters)} parameters, and not {len(arguments)}")
    if len(parameters) > 1:
        return dict(zip(parameters, arguments, strict=False))
    return arguments[0] if arguments else None


def unpack(parameters: Parameters, text: str | None, what: str) -> dict[str, Any]:
    """The arguments by name. One that the input lacks is left to its default."""
    data = parse(text)
    if len(parameters) <= 1:
        return {name: _build(data, kind, what) for name, kind in parameters.items()}
    if not isinstance(data, dict):
        raise InvalidValue(f"{what} must be an object with {', '.join(parameters)}")
    return {
        name: _build(data[name], kind, f"{name} in {what}")
        for name, kind in parameters.items()
        if name in data
    }


def agrees(stored: Any, given: Any) -> bool:
    """Whether two inputs are equal, apart from fields that a deploy has added or removed."""
    if isinstance(stored, dict) and isinstance(given, dict):
        shared = stored.keys() & given.keys()
        is_subset = len(shared) == min(len(stored), len(given))
        return is_subset and all(agrees(stored[name], given[name]) for name in shared)
    if isinstance(stored, list) and isinstance(given, list):
        return len(stored) == len(given) and all(map(agrees, stored, given))
    return bool(stored == given)


def describe(error: BaseException, place: str | None = None) -> _wire.CodeError:
    """`error` for the runtime, which knows a refusal by its type."""
    kind = type(error).__name__
    if isinstance(error, Rejected):
        kind = "Rejected" if error.is_final else "TemporaryRefusal"
    message = str(error)[:MESSAGE_CHARACTERS_MAX]
    stack = "".join(traceback.format_exception(error))[-STACK_CHARACTERS_MAX:]
    return {
        "type": kind,
        "message": _valid(f"{message} (at {place})" if place else message),
        "stack": _valid(stack),
    }


def _valid(text: str) -> str:
    """Half of a surrogate pair would make the runtime refuse the whole batch of results."""
    return text.encode(errors="replace").decode()
