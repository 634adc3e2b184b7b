"""Reports a forgotten `await`, which would skip a wait or lose an event with a mere warning."""

import sys
from collections.abc import Callable, Coroutine, Generator
from functools import partial, wraps
from types import FrameType
from typing import Any, cast

from outrigger._workflows import guard, places


def must_be_awaited[Method: Callable[..., Coroutine[Any, Any, Any]]](method: Method) -> Method:
    @wraps(method)
    def call(*arguments: object, **options: object) -> _Call:
        return _Call(method.__name__, partial(method, *arguments, **options), sys._getframe(1))

    return cast(Method, call)


class _Call(Coroutine[Any, Any, Any]):
    """The coroutine of a method of the context. It is made when it is first used."""

    def __init__(
        self, name: str, make: Callable[[], Coroutine[Any, Any, Any]], caller: FrameType
    ) -> None:
        self._name = name
        self._make = make
        self._origin = (caller.f_code, caller.f_lineno)
        self._coroutine: Coroutine[Any, Any, Any] | None = None

    def _used(self) -> Coroutine[Any, Any, Any]:
        if self._coroutine is None:
            self._coroutine = self._make()
        return self._coroutine

    def __await__(self) -> Generator[Any, None, Any]:
        return self._used().__await__()

    def send(self, value: Any) -> Any:
        return self._used().send(value)

    def throw(self, *error: Any) -> Any:
        return self._used().throw(*error)

    def close(self) -> None:
        self._used().close()

    def __bool__(self) -> bool:
        if self._coroutine is None:
            raise self._report()
        return True

    def __del__(self) -> None:
        # One that was kept for later may be dropped for a good reason, such as a cancellation.
        dropper = sys._getframe().f_back
        is_dropped_at_once = dropper and (dropper.f_code, dropper.f_lineno) == self._origin
        if self._coroutine is None and is_dropped_at_once:
            self._report()

    def _report(self) -> Exception:
        error = NotAwaited(f"calls ctx.{self._name}() without await", places.of_caller())
        guard.report(error)
        return error


class NotAwaited(guard.Mistake):
    pass
