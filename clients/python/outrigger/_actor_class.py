"""What sync and async actor classes share: their base, and what their annotations declare."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from outrigger._time import Duration, seconds
from outrigger._values import convert, snapshot


@dataclass(frozen=True)
class Method:
    """A public method of an actor class, with the types of its JSON."""

    function: Callable[..., Any]
    parameter: inspect.Parameter | None
    argument_type: Any
    result_type: Any

    def arguments(self, given: list[Any]) -> list[Any]:
        """Converts the one JSON value of a call, or none, to what `function` takes after `self`."""
        if self.parameter is None:
            return []
        if not given and self.parameter.default is not self.parameter.empty:
            return []
        return [convert(given[0] if given else None, self.argument_type)]


@dataclass(frozen=True)
class Plan:
    """A reminder or a timer that a method has asked for."""

    is_timer: bool
    method: str
    arguments: list[Any]
    after: Duration
    every: Duration | None


class ActorBase[S]:
    """The members of `Actor` and `AsyncActor` that do no I/O."""

    def __init__(self, id: str, state: S) -> None:
        self.id = id
        self.state = state
        # By name. `None` cancels.
        self._plans: dict[str, Plan | None] = {}

    def remind[*Arguments](
        self,
        name: str,
        method: Callable[[*Arguments], object],
        *arguments: *Arguments,
        after: Duration,
        every: Duration | None = None,
    ) -> None:
        """Calls `method` of this actor later, even after a restart, until the call succeeds.

        It replaces the reminder or timer `name`, and takes effect only if the state is saved.
        """
        self._plans[name] = self._plan(False, method, arguments, after, every)

    def start_timer[*Arguments](
        self,
        name: str,
        method: Callable[[*Arguments], object],
        *arguments: *Arguments,
        after: Duration,
        every: Duration | None = None,
    ) -> None:
        """Like `remind`, but it is not retried, and ends when the actor is idle or moves."""
        self._plans[name] = self._plan(True, method, arguments, after, every)

    def cancel(self, name: str) -> None:
        """Ends the reminder or timer `name`, if there is one and the state is saved."""
        self._plans[name] = None

    def _plan(
        self,
        is_timer: bool,
        method: Any,
        arguments: tuple[object, ...],
        after: Duration,
        every: Duration | None,
    ) -> Plan:
        declared = methods_of(type(self)).get(getattr(method, "__name__", ""))
        if declared is None or getattr(method, "__self__", None) is not self:
            raise TypeError(f"{method!r} is not a public method of this actor")
        if every is not None and seconds(every) <= 0:
            raise ValueError("`every` must be positive")
        given = snapshot(arguments)
        # A wrong argument must fail now, and not when the call is due.
        inspect.signature(method).bind(*given)
        declared.arguments(given)
        return Plan(is_timer, method.__name__, given, after, every)


def methods_of(kind: type) -> dict[str, Method]:
    """The methods that callers can reach, by name."""
    return _find_methods(kind)


# Not on `methods_of` itself, since mypy does not take a generic class for hashable.
@cache
def _find_methods(kind: type) -> dict[str, Method]:
    methods = {}
    for name in dir(kind):
        function = inspect.getattr_static(kind, name)
        if name.startswith("_") or not inspect.isfunction(function):
            continue
        if not hasattr(ActorBase, name):
            methods[name] = _describe(function)
        elif function is not getattr(ActorBase, name):
            raise TypeError(f"{function.__qualname__} needs another name: every actor has `{name}`")
    return methods


def state_type_of(kind: type) -> Any:
    """The `S` of a class that derives from `Actor[S]`."""
    for ancestor in kind.__mro__:
        for base in vars(ancestor).get("__orig_bases__", ()):
            is_actor = issubclass(get_origin(base) or object, ActorBase)
            if is_actor and not isinstance(get_args(base)[0], TypeVar):
                return get_args(base)[0]
    raise TypeError(f"{kind.__name__} must name the type of its state, as in Actor[Booking]")


def _describe(function: Callable[..., Any]) -> Method:
    _, *parameters = inspect.signature(function).parameters.values()
    is_positional = all(
        it.kind in (it.POSITIONAL_ONLY, it.POSITIONAL_OR_KEYWORD) for it in parameters
    )
    # Dapr's protocol has one body for each call.
    if len(parameters) > 1 or not is_positional:
        raise TypeError(f"{function.__qualname__} must take one positional argument, or none")
    types = get_type_hints(function)
    parameter = parameters[0] if parameters else None
    argument_type = types.get(parameter.name) if parameter else None
    return Method(function, parameter, argument_type, types.get("return"))
