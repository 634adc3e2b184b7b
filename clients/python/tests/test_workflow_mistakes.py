"""The classic mistakes in a workflow are harmless, or pause it with their line."""

import asyncio
import gc
import inspect
import logging
import os
import queue
import random
import socket
import sys
import threading
import time
import urllib.request
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import date, datetime
from pathlib import Path
from typing import Any

import pydantic
import pytest
from driver import CANCEL, Driver, done, inputs

from outrigger import AsyncClient, Client, Context, Query, Signal, Step, Workflow
from outrigger._workflows import guard
from outrigger._workflows.definitions import StepOptions
from outrigger._workflows.turns import BLOCKED_LOOKS, Turns

WAIT_SECONDS = 10

echo: Any = Step(lambda value: value, StepOptions(name="echo"))
go = Signal("go")


def drive(function: Any, **options: Any) -> Driver:
    return Driver(Workflow(function, None, None), **options)


def place(function: Any, text: str = "") -> str:
    lines, first = inspect.getsourcelines(function)
    return f"{__file__}:{first + next(at for at, line in enumerate(lines) if text in line)}"


@dataclass
class Order:
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class Invoice(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    due: date | None = None


@pytest.fixture
def url() -> Iterator[str]:
    """A server that nothing must reach."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


MISTAKES = {
    "time": lambda url: time.time(),
    "now": lambda url: datetime.now().astimezone(),
    "random": lambda url: random.random(),
    "choice": lambda url: random.choice("abc"),
    "uuid4": lambda url: uuid.uuid4(),
    "dataclass": lambda url: Order(),
    "pydantic": lambda url: Invoice(),
    "urllib": lambda url: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url),
    "client": lambda url: Client(url).state.get("key"),
    "file": lambda url: Path(__file__).read_text(),
    "sleep": lambda url: time.sleep(60),
    "thread": lambda url: threading.Thread(target=print).start(),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_forbidden_call_pauses_even_if_it_is_caught(name: str, url: str) -> None:
    async def careless(ctx: Context) -> str:
        try:
            MISTAKES[name](url)
        except RuntimeError:
            return "failed"
        return "done"

    result = drive(careless).start()
    assert (result["outcome"], result["error"]["type"]) == ("raised", "NotDeterministic")
    assert result["error"]["message"].startswith(f"{place(MISTAKES[name])} calls ")


ASYNC_MISTAKES = {
    "client": lambda url: AsyncClient(url).state.get("key"),
    "thread": lambda url: asyncio.to_thread(print),
}


@pytest.mark.parametrize("name", ASYNC_MISTAKES)
def test_async_io_pauses_even_if_it_is_caught(name: str, url: str) -> None:
    async def careless(ctx: Context) -> None:
        try:
            await ASYNC_MISTAKES[name](url)
        except RuntimeError:
            return

    result = drive(careless).start()
    assert result["outcome"] == "raised"
    assert result["error"]["message"].startswith(f"{place(careless, 'await')} does I/O")


def test_a_random_default_of_the_input_names_the_workflow() -> None:
    async def ordering(ctx: Context, order: Order) -> None:
        pass

    results: queue.Queue[Any] = queue.Queue()
    guard.install()
    turns = Turns({"ordering": Workflow(ordering, None, None)}, 1, results.put)
    item = first_turn("token", "ordering")
    item["next"]["events"][0]["value"] = "{}"
    turns.submit(item, 100)
    turns.close()
    error = results.get(timeout=WAIT_SECONDS)["error"]
    assert error["type"] == "NotDeterministic"
    assert error["message"].endswith(f"(at {place(ordering)})")


def test_a_library_that_wraps_the_thread_does_not_turn_the_guard_off() -> None:
    async def careless(ctx: Context) -> None:
        time.time()

    def wrapper(work: Any) -> Any:
        return work()

    traced = type(wrapper)(wrapper.__code__, {"__name__": "sentry_sdk.threading"})
    assert traced(drive(careless).start)["outcome"] == "raised"


def test_an_instance_that_the_guard_has_paused_can_be_cancelled_and_replayed() -> None:
    async def careless(ctx: Context) -> None:
        ctx.compensate(echo, "reached")
        time.time()
        ctx.compensate(echo, "never reached")
        await ctx.wait(go)

    driver = drive(careless, is_cached=False)
    assert driver.start()["outcome"] == "raised"
    assert inputs(driver.turn(CANCEL)) == ["reached"]
    assert driver.turn(done(1))["outcome"] == "cancelled"


def test_state_outside_the_workflow_stalls_it_until_that_is_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def careless(ctx: Context) -> None:
        await ctx.step(echo, os.environ["REGION"])

    driver = drive(careless, is_cached=False)
    monkeypatch.setenv("REGION", "north")
    driver.start()
    monkeypatch.setenv("REGION", "south")
    result = driver.turn(done(1))
    assert result["outcome"] == "diverged"
    assert result["error"]["message"].startswith(place(careless, "await"))
    monkeypatch.setenv("REGION", "north")
    assert driver.turn()["outcome"] == "returned"


def test_the_order_of_a_set_is_harmless_within_a_turn_and_reported_across_turns() -> None:
    # Another process iterates over a set of strings in another order.
    names = ["a", "b"]

    async def together(ctx: Context) -> Any:
        steps = {name: ctx.step(echo, name) for name in names}
        return [await steps["a"], await steps["b"]]

    async def in_turn(ctx: Context) -> None:
        for name in names:
            await ctx.step(echo, name)

    first, second = drive(together, is_cached=False), drive(in_turn, is_cached=False)
    first.start()
    second.start()
    names.reverse()
    assert first.turn(done(1, "A"), done(2, "B"))["value"] == '["A","B"]'
    assert second.turn(done(1))["error"]["message"].startswith(place(in_turn, "await"))


async def calls_step(ctx: Context) -> None:
    echo(1)  # here


async def skips_sleep(ctx: Context) -> None:
    ctx.sleep(60)  # here
    await ctx.step(echo, "too early")


async def loses_event(ctx: Context) -> None:
    ctx.publish("paid", 1)  # here


async def skips_approval(ctx: Context) -> None:
    is_approved = ctx.wait(go)
    if is_approved:  # here
        await ctx.step(echo, "pay")


async def passes_future(ctx: Context) -> None:
    await ctx.step(echo, ctx.step(echo, 1))  # here


@pytest.mark.parametrize(
    "function", [calls_step, skips_sleep, loses_event, skips_approval, passes_future]
)
def test_a_direct_call_or_a_forgotten_await_pauses(function: Any) -> None:
    result = drive(function).start()
    assert result["outcome"] == "raised"
    assert place(function, "# here") in result["error"]["message"]


def test_a_wait_that_is_kept_for_later_is_no_mistake() -> None:
    async def patient(ctx: Context) -> None:
        later = ctx.sleep(60)
        asyncio.ensure_future(ctx.sleep(60)).cancel()
        await asyncio.sleep(5)
        await later

    driver = drive(patient)
    assert [(one["type"], one["at"]) for one in driver.start()["commands"]] == [("sleep", 6000)]
    assert driver.turn(CANCEL)["outcome"] == "cancelled"


def test_logging_imports_and_models_are_no_mistakes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "imported_late.py").write_text("import time\nLOADED = time.time()\n")
    monkeypatch.syspath_prepend(tmp_path)
    logger = logging.getLogger("shop")
    handler = logging.FileHandler(tmp_path / "log", delay=True)
    monkeypatch.setattr(logger, "handlers", [handler])

    async def careful(ctx: Context) -> None:
        import imported_late  # noqa: F401

        class Line(pydantic.BaseModel):
            invoice: Invoice

        logger.warning("from the workflow", stack_info=True)
        ctx.log.warning("from the context")
        line = Line.model_validate({"invoice": {"id": ctx.uuid(), "due": "2030-01-01"}})
        await ctx.step(echo, [line, ctx.random.choice("abc"), ctx.now()])

    assert drive(careful).start()["outcome"] == "waiting"
    handler.close()
    del sys.modules["imported_late"]
    assert "from the workflow" in (tmp_path / "log").read_text()


def test_a_query_cannot_change_what_a_replay_would_not() -> None:
    async def asked(ctx: Context) -> None:
        ctx.on(Query[uuid.UUID]("id"))(ctx.uuid)
        await ctx.wait(go)

    driver = drive(asked)
    driver.start()
    assert "a query must only read" in driver.query("id")["error"]["message"]


def first_turn(token: str, name: str) -> Any:
    turn = {"time": 0, "events": [{"type": "start", "name": name}], "commands": []}
    return {"token": token, "instance": token, "run": token, "history": [], "next": turn}


def test_an_endless_loop_pauses_its_instance_and_no_other() -> None:
    is_looping = threading.Event()

    async def endless(ctx: Context) -> None:
        is_looping.set()
        while True:
            pass

    async def quick(ctx: Context) -> None:
        pass

    results: queue.Queue[Any] = queue.Queue()
    workflows = {one.__name__: Workflow(one, None, None) for one in (endless, quick)}
    turns = Turns(workflows, 1, results.put)
    blocked = turns._thread
    for name in workflows:
        turns.submit(first_turn(name, name), 100)
    assert is_looping.wait(WAIT_SECONDS)
    time.sleep(0.05)
    for _ in range(BLOCKED_LOOKS + 1):
        turns.look()
    by_token = {one["token"]: one for one in (results.get(timeout=WAIT_SECONDS) for _ in workflows)}
    turns.close()
    blocked.join(WAIT_SECONDS)
    assert by_token["endless"]["error"]["message"].startswith(__file__)
    assert (by_token["quick"]["outcome"], blocked.is_alive()) == ("returned", False)


@pytest.mark.filterwarnings("error")
def test_eviction_frees_an_instance_and_has_no_other_effect(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    class Held:
        pass

    async def failing() -> None:
        raise KeyError("taken later")

    async def branch(ctx: Context, other: Any) -> None:
        try:
            try:
                await ctx.race(ctx.wait(go), ctx.step(echo, 1))
            finally:
                await other
        finally:
            try:
                await asyncio.gather(other, return_exceptions=True)
            finally:
                await ctx.step(echo, "cleanup")

    async def waiting(ctx: Context) -> Any:
        kept = [Held(), ctx.sleep(1), asyncio.ensure_future(failing())]
        try:
            await branch(ctx, asyncio.ensure_future(asyncio.Queue().get()))
        finally:
            (tmp_path / "effect").touch()
        return kept

    def held() -> int:
        gc.collect()
        return sum(isinstance(one, Held) for one in gc.get_objects())

    results: queue.Queue[Any] = queue.Queue()
    gc.collect()
    caplog.clear()
    guard.install()
    turns = Turns({"waiting": Workflow(waiting, None, None)}, 2, results.put)
    for token in "abcde":
        turns.submit(first_turn(token, "waiting"), 100)
        assert results.get(timeout=WAIT_SECONDS)["outcome"] == "waiting"
    assert held() == 2
    turns.close()
    turns._thread.join(WAIT_SECONDS)
    assert held() == 0
    assert (capfd.readouterr(), caplog.text, list(tmp_path.iterdir())) == (("", ""), "", [])
