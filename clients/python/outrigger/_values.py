"""Converts between Python values and JSON. Pydantic is supported without being imported."""

import dataclasses
import json
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from types import NoneType
from typing import (
    Annotated,
    Any,
    Literal,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)
from uuid import UUID

_field_types = cache(get_type_hints)


def encode(value: object) -> bytes:
    """The JSON text of `value`."""
    return json.dumps(value, default=_simplify, allow_nan=False, separators=(",", ":")).encode()


def snapshot(value: object) -> Any:
    """`value` as plain JSON, which later changes of `value` do not reach."""
    return json.loads(encode(value))


def convert[T = Any](data: Any, kind: type[T] | None) -> T:
    """Makes a `kind` of plain JSON. Raises `TypeError` or `ValueError` if it does not fit."""
    return cast(T, data if kind is None else _build(data, kind))


def _simplify(value: Any) -> Any:
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case Enum():
            return value.value
        case date():
            return value.isoformat()
        case Decimal() | UUID():
            return str(value)
        case timedelta():
            return value.total_seconds()
        case set() | frozenset():
            # The order of a set differs from one process to the next.
            return sorted(value, key=encode)
    raise TypeError(f"a {type(value).__name__} cannot be written as JSON")


def _build(data: Any, kind: Any) -> Any:
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if kind in (Any, object) or kind is type(data) or (origin is Literal and data in arguments):
        return data
    if origin is Annotated:
        return _build(data, arguments[0])
    if hasattr(kind, "__supertype__"):  # a NewType
        return _build(data, kind.__supertype__)
    if origin is Union:
        return _build_union(data, arguments)
    if hasattr(kind, "model_validate_json"):
        # A strict model takes a string for a date only if it reads the JSON itself.
        return kind.model_validate_json(encode(data))
    if isinstance(origin, type) and issubclass(origin, Enum):
        return origin(data)
    match data:
        case dict() if dataclasses.is_dataclass(origin):
            return _build_dataclass(data, origin)
        case dict() if is_typeddict(kind):
            return {key: _build(it, _field_types(kind).get(key, Any)) for key, it in data.items()}
        case dict() if origin is dict:
            keys, values = arguments or (str, Any)
            return {
                int(key) if keys is int else _build(key, keys): _build(it, values)
                for key, it in data.items()
            }
        case list() if origin is tuple and arguments and ... not in arguments:
            return tuple(_build(*pair) for pair in zip(data, arguments, strict=True))
        case list() if origin in (list, tuple, set, frozenset):
            return origin(_build(it, arguments[0] if arguments else Any) for it in data)
        case str() if kind in (date, datetime):
            return kind.fromisoformat(data)
        case str() | int() | float() if kind in (Decimal, UUID):
            try:
                return kind(str(data))
            except ArithmeticError as error:
                raise ValueError("the value is not a decimal number") from error
        case int() | float() if kind is timedelta:
            return timedelta(seconds=data)
        case int() if kind is float:
            return float(data)
    raise TypeError(f"a JSON value of the type {type(data).__name__} cannot be read as {kind}")


def _build_union(data: Any, choices: tuple[Any, ...]) -> Any:
    if type(data) in choices:
        return data
    *others, last = (choice for choice in choices if choice is not NoneType)
    for choice in others:
        try:
            return _build(data, choice)
        except TypeError, ValueError:
            continue
    return _build(data, last)


def _build_dataclass(data: dict[str, Any], kind: Any) -> Any:
    # Unknown members are ignored, since a newer version of the app may have written them.
    fields = [field for field in dataclasses.fields(kind) if field.name in data]
    values = {it.name: _build(data[it.name], _field_types(kind)[it.name]) for it in fields}
    instance = kind(**{field.name: values.pop(field.name) for field in fields if field.init})
    for name, value in values.items():
        object.__setattr__(instance, name, value)
    return instance
