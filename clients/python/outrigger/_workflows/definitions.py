"""What an app declares: workflows and steps, and the signals, queries and updates of workflows."""

import inspect
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import cached_property, update_wrapper
from types import GenericAlias
from typing import Any, Generic, Literal, TypeVar, TypeVarTuple, get_args, get_type_hints, overload

from outrigger._async.transactions import AsyncTransaction
from outrigger._sync.transactions import Transaction
from outrigger._time import Duration, seconds
from outrigger._workflows.payloads import Parameters
lazy from outrigger._workflows.context import Context

# No member of the classes below has these types. As type parameters, they would be inferred as
# covariant, and a `Signal[int]` would take a string.
Arguments = TypeVarTuple("Arguments")
R = TypeVar("R")
Data = TypeVar("Data", default=Literal[True])

# Longer pauses than this factor allows would overflow a float before they are cut to the longest.
DOUBLINGS_MAX = 64


@dataclass(frozen=True)
class Retry:
    """How often a step is tried. The pauses between its attempts grow by `factor`.

    A step that raises `Rejected` is not tried again.
    """

    attempts: int = 10
    first_pause: Duration = 1
    longest_pause: Duration = 300
    factor: float = 2

    def __post_init__(self) -> None:
        if self.attempts < 1 or self.factor < 1:
            raise ValueError("attempts and factor must be at least 1")

    def pause_after(self, attempt: int) -> float:
        growth = self.factor ** min(attempt - 1, DOUBLINGS_MAX)
        return min(seconds(self.first_pause) * growth, seconds(self.longest_pause))


DEFAULT_RETRY = Retry()


class Definition:
    """A function of the app, with the name under which it is stored."""

    noun = ""

    def __init__(self, function: Callable[..., Any], name: str | None, app: str | None) -> None:
        update_wrapper(self, function)  # type: ignore[arg-type]
        self.function = function
        self.name = name or function.__name__
        self.app = app
        self.title = f"the {self.noun} {self.name}"

    @cached_property
    def _types(self) -> dict[str, Any]:
        # Not at once, since an annotation may name a class that is defined further down.
        hints = get_type_hints(self.function)
        names = [*inspect.signature(self.function).parameters, "return"]
        return {name: hints.get(name, Any) for name in names}

    @cached_property
    def parameters(self) -> Parameters:
        """Those that its input is made of."""
        raise NotImplementedError

    @cached_property
    def result_type(self) -> Any:
        return self._types["return"]


class Workflow(Definition, Generic[*Arguments, R]):
    """A function that `@workflow` has declared."""

    noun = "workflow"

    @cached_property
    def parameters(self) -> Parameters:
        _context, *parameters, _result = self._types.items()
        return dict(parameters)


@dataclass(frozen=True)
class StepOptions:
    name: str | None = None
    app: str | None = None
    retry: Retry = DEFAULT_RETRY
    timeout: Duration | None = None
    heartbeat_timeout: Duration | None = None
    compare_input: bool = True


class AnyStep(Definition):
    """A step, whatever its types."""

    noun = "step"

    def __init__(self, function: Callable[..., Any], options: StepOptions) -> None:
        super().__init__(function, options.name, options.app)
        self.options = options
        self.is_async = inspect.iscoroutinefunction(function)

    def __call__(self, *arguments: object) -> None:
        raise TypeError(f"run {self.title} with ctx.step({self.function.__name__}, ...)")

    @cached_property
    def transaction_parameter(self) -> str | None:
        wanted = AsyncTransaction if self.is_async else Transaction
        for name, kind in self._types.items():
            if kind in (Transaction, AsyncTransaction):
                if kind is not wanted:
                    raise TypeError(f"{self.title} must take its {name} as {wanted.__name__}")
                return name
        return None

    @cached_property
    def parameters(self) -> Parameters:
        others = ("return", self.transaction_parameter)
        return {name: kind for name, kind in self._types.items() if name not in others}


class Step(AnyStep, Generic[*Arguments, R]):
    """A function that `@step` has declared. A unit test can call its `function`."""


registry: dict[tuple[str, str], Definition] = {}
"""What a worker runs unless it is given a list: by noun and name, all that has been declared."""


def _register(definition: Definition) -> None:
    if definition.app is not None:
        return
    key = (definition.noun, definition.name)
    code = definition.function.__code__
    # A module is imported twice if it is also the main program.
    if key in registry and registry[key].function.__code__.co_filename != code.co_filename:
        other = registry[key].function.__code__.co_filename
        raise ValueError(f"{definition.title} is also in {other}: give one of them another name")
    registry[key] = definition


class WorkflowDecorator:
    def __init__(self, name: str | None = None, app: str | None = None) -> None:
        self._name = name
        self._app = app

    @overload
    def __call__(
        self, function: Callable[[Context, *Arguments], Coroutine[Any, Any, R]], /
    ) -> Workflow[*Arguments, R]: ...
    @overload
    def __call__(self, *, name: str | None = None, app: str | None = None) -> WorkflowDecorator: ...
    def __call__(self, function: Any = None, /, **options: Any) -> Any:  # type: ignore[misc]
        """Declares an `async def` function as a workflow. Its first parameter is a `Context`.

        Args:
            name: The name under which it is stored; by default that of the function.
            app: The app that has the workflow. The function then only gives its types.
        """
        if function is None:
            return WorkflowDecorator(**options)
        if not inspect.iscoroutinefunction(function) or not function.__code__.co_argcount:
            raise TypeError(f"the workflow {function.__name__} must be `async def` and take a ctx")
        declared: Definition = Workflow(function, self._name, self._app)
        _register(declared)
        return declared


class StepDecorator:
    def __init__(self, options: StepOptions) -> None:
        self._options = options

    @overload
    def __call__(
        self,
        function: Callable[[*Arguments, AsyncTransaction], Coroutine[Any, Any, R]],
        /,
    ) -> Step[*Arguments, R]: ...
    @overload
    def __call__(
        self, function: Callable[[*Arguments], Coroutine[Any, Any, R]], /
    ) -> Step[*Arguments, R]: ...
    @overload
    def __call__(
        self, function: Callable[[*Arguments, Transaction], R], /
    ) -> Step[*Arguments, R]: ...
    @overload
    def __call__(self, function: Callable[[*Arguments], R], /) -> Step[*Arguments, R]: ...
    @overload
    def __call__(
        self,
        *,
        name: str | None = None,
        app: str | None = None,
        retry: Retry = DEFAULT_RETRY,
        timeout: Duration | None = None,
        heartbeat_timeout: Duration | None = None,
        compare_input: bool = True,
    ) -> StepDecorator: ...
    def __call__(self, function: Any = None, /, **options: Any) -> Any:  # type: ignore[misc]
        """Declares a function as a step. A `def` step runs in a thread.

        If its last parameter is a `Transaction`, or with `async def` an `AsyncTransaction`, its
        writes and events are committed once, together with its result.

        Args:
            name: The name under which it is stored; by default that of the function.
            app: The app that has the step. The function then only gives its types.
            retry: How often it is tried, unless `ctx.step` says otherwise.
            timeout: An attempt fails if it takes longer.
            heartbeat_timeout: An attempt fails if it does not call `heartbeat` for this long.
            compare_input: Whether a replay must give it the input that is stored.
        """
        if function is None:
            return StepDecorator(StepOptions(**options))
        declared: Definition = Step(function, self._options)
        _register(declared)
        return declared


workflow = WorkflowDecorator()
step = StepDecorator(StepOptions())


class Message:
    """A name, and the types in the brackets after the class."""

    def __class_getitem__(cls, types: Any) -> GenericAlias:
        # The cache of `Generic` takes `A | B` for `B | A`, but a value gets the first that fits.
        return GenericAlias(cls, types)

    def __init__(self, name: str) -> None:
        if not name or name.startswith("outrigger."):
            raise ValueError(f"a name must not be empty or begin with 'outrigger.': {name!r}")
        self.name = name
        self.title = f"the {type(self).__name__.lower()} {name}"

    @cached_property
    def types(self) -> tuple[Any, ...]:
        given = get_args(getattr(self, "__orig_class__", None))
        return tuple(type(None) if kind is None else kind for kind in given)


class Signal(Message, Generic[Data]):
    """A message to a workflow, such as `Signal[Payment]("paid")`. Without a type, it is `True`."""


class Request(Message):
    """A message that a handler answers."""

    @cached_property
    def parameters(self) -> Parameters:
        if len(self.types) not in (1, 2):
            kind = type(self).__name__
            raise TypeError(f"write {kind}[Result](name) or {kind}[Input, Result](name)")
        return {"input": self.types[0]} if len(self.types) > 1 else {}

    @property
    def result_type(self) -> Any:
        return self.types[-1]


class Query(Request, Generic[*Arguments, R]):
    """A question that changes nothing: `Query[Result](name)` or `Query[Input, Result](name)`."""


class Update(Request, Generic[*Arguments, R]):
    """A change that is refused or answered, such as `Update[Plan, Invoice]("change_plan")`."""
