"""A workflow gives the same commands whether it is cached or replayed, whatever it uses of asyncio."""

import asyncio
import json
import random
from contextlib import suppress
from decimal import Decimal
from typing import Any, get_args
from uuid import UUID

import pytest
from driver import CANCEL, Driver, Json, done, failed, inputs, signal, update

from outrigger import Context, Rejected, Retry, Signal, Step, StepFailed, Update, Workflow
from outrigger._workflows.definitions import StepOptions

SEEDS = 300
TURNS_MAX = 12
DEPTH = 3
LEAVES = ["step", "step", "child", "sleep", "asyncio_sleep", "signal", "put", "get", "compensate"]
BRANCHES = ["sequence", "gather", "wait", "as_completed", "wait_for", "race", "lock", "cleanup"]
BRANCHES += ["catch", "shield", "timeout", "group"]

echo: Any = Step(lambda value: value, StepOptions(name="echo", retry=Retry(attempts=2)))
other: Any = Workflow(lambda ctx, value: value, "other", None)
item = Signal[int]("item")
add = Update[int, int]("add")


def random_plan(dice: random.Random, depth: int) -> list[Any]:
    if depth == 0 or dice.random() < 0.15:
        return [dice.choice(LEAVES)]
    return [
        dice.choice(BRANCHES),
        *(random_plan(dice, depth - 1) for _ in range(dice.randint(2, 3))),
    ]


class Interpreter:
    """Runs a plan. All that it does goes into a trace, and the trace into its commands."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.trace: list[Any] = []
        self.mutex = asyncio.Lock()
        self.queue: asyncio.Queue[int] = asyncio.Queue(1)

    async def run(self, plan: list[Any]) -> int:
        kind, *parts = plan
        number = self.ctx.random.randrange(1000)
        try:
            self.trace.append([number, await getattr(self, kind)(*parts)])
        except BaseException as error:
            self.trace.append([number, type(error).__name__])
            raise
        return number

    async def step(self) -> Any:
        return await self.ctx.step(echo, str(self.trace))

    async def child(self) -> Any:
        return await self.ctx.child(other, str(self.trace))

    async def sleep(self) -> None:
        await self.ctx.sleep(self.ctx.random.randint(1, 9))

    async def asyncio_sleep(self) -> None:
        await asyncio.sleep(self.ctx.random.randint(0, 2))

    async def signal(self) -> Any:
        return await self.ctx.wait(item, timeout=self.ctx.random.choice([None, 5]))

    async def put(self) -> None:
        await self.queue.put(len(self.trace))

    async def get(self) -> int:
        return await self.queue.get()

    async def compensate(self) -> None:
        self.ctx.compensate(echo, str(self.trace))

    async def sequence(self, *parts: Any) -> Any:
        return [await self.run(part) for part in parts]

    async def gather(self, *parts: Any) -> Any:
        return await asyncio.gather(*map(self.run, parts))

    async def wait(self, *parts: Any) -> Any:
        tasks = [asyncio.create_task(self.run(part)) for part in parts]
        ended, left = await asyncio.wait(tasks, timeout=5, return_when=asyncio.FIRST_COMPLETED)
        for task in left:
            task.cancel()
        return [task.result() for task in ended]

    async def as_completed(self, *parts: Any) -> Any:
        return [await one for one in asyncio.as_completed([self.run(part) for part in parts])]

    async def wait_for(self, *parts: Any) -> Any:
        with suppress(TimeoutError):
            return await asyncio.wait_for(self.sequence(*parts), 5)

    async def timeout(self, *parts: Any) -> Any:
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                return await self.sequence(*parts)

    async def group(self, *parts: Any) -> None:
        async with asyncio.TaskGroup() as group:
            for part in parts:
                group.create_task(self.run(part))

    async def race(self, *parts: Any) -> Any:
        return await self.ctx.race(*map(self.run, parts))

    async def lock(self, *parts: Any) -> Any:
        async def locked() -> Any:
            async with self.mutex:
                return await self.step()

        return await asyncio.gather(locked(), locked(), self.sequence(*parts))

    async def shield(self, *parts: Any) -> Any:
        return await asyncio.shield(self.sequence(*parts))

    async def cleanup(self, first: Any, *others: Any) -> Any:
        try:
            return await self.run(first)
        finally:
            await self.sequence(*others)

    async def catch(self, first: Any, *others: Any) -> Any:
        try:
            return await self.run(first)
        except Rejected, StepFailed:
            return await self.sequence(*others)


async def planned(ctx: Context, plan: list[Any]) -> str:
    interpreter = Interpreter(ctx)

    @ctx.on(add)
    async def _(number: int) -> int:
        await interpreter.step()
        return number

    await interpreter.run(plan)
    return str(interpreter.trace)


def random_event(dice: random.Random, open_commands: dict[int, Json]) -> Json:
    chance = dice.random()
    if chance < 0.06:
        return CANCEL
    if chance < 0.16:
        return update(dice.choice(["add", "unknown"]), str(dice.random()), 1)
    if chance < 0.3 or not open_commands:
        return signal("item", dice.randrange(100))
    number = dice.choice(list(open_commands))
    command = open_commands.pop(number)
    if command["type"] in ("step", "child") and dice.random() < 0.3:
        kind = dice.choice(["OSError", "OSError", "Rejected"])
        return failed(number, command.get("id") or f"key-{number}", kind)
    return done(number, number)


def comparable(result: Json) -> Json:
    """Without the stack of an error."""
    result.get("error", {}).pop("stack", None)
    return result


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_random_workflows_give_the_same_turns_cached_and_replayed() -> None:
    workflow: Any = Workflow(planned, None, None)
    outcomes = set()
    for seed in range(SEEDS):
        dice = random.Random(seed)
        plan = random_plan(dice, DEPTH)
        cached, replayed = Driver(workflow), Driver(workflow, is_cached=False)
        events = [{"type": "start", "name": "planned", "value": json.dumps(plan)}]
        open_commands: dict[int, Json] = {}
        for _ in range(TURNS_MAX):
            result = comparable(cached.turn(*events))
            assert comparable(replayed.turn(*events)) == result, f"seed {seed}"
            outcomes.add(result["outcome"])
            if result["outcome"] == "raised":
                assert result["error"]["type"] in ("StepFailed", "CompensationFailed"), seed
                events = [CANCEL]
                continue
            if result["outcome"] != "waiting":
                break
            for command in result["commands"]:
                if command["type"] in ("step", "child") or "at" in command:
                    open_commands[command["number"]] = command
            events = [random_event(dice, open_commands) for _ in range(dice.randint(1, 3))]
        cached.evict()
    assert outcomes == {"waiting", "returned", "rejected", "cancelled", "raised"}


def test_a_retry_that_was_given_up_within_its_turn_is_no_failure_in_a_replay() -> None:
    async def impatient(ctx: Context) -> None:
        await ctx.race(ctx.step(echo, "slow"), ctx.wait(item))
        await ctx.step(echo, "next")

    driver = Driver(Workflow(impatient, None, None), is_cached=False)
    driver.start()
    result = driver.turn(failed(1, "key-1"), signal("item", 1))
    assert inputs(result) == ["next"]
    assert driver.turn(done(result["commands"][-1]["number"]))["outcome"] == "returned"


def test_as_completed_starts_a_list_in_its_order_and_refuses_what_has_none() -> None:
    async def booking(ctx: Context) -> None:
        async def book(number: int) -> None:
            await ctx.step(echo, number)

        for booked in asyncio.as_completed([book(number) for number in range(20)]):
            await booked

    async def unordered(ctx: Context) -> None:
        for slept in asyncio.as_completed({ctx.sleep(1), ctx.sleep(2)}):
            await slept

    driver = Driver(Workflow(booking, None, None))
    assert inputs(driver.start()) == list(range(20))
    driver.evict()
    assert "no fixed order" in Driver(Workflow(unordered, None, None)).start()["error"]["message"]


def test_each_signal_keeps_the_order_of_its_own_union() -> None:
    for kind in (Decimal | UUID, UUID | Decimal):
        assert get_args(Signal[kind]("id").types[0]) == get_args(kind)


def test_a_branch_of_a_race_can_continue_as_new() -> None:
    async def again(ctx: Context) -> None:
        async def branch() -> None:
            ctx.continue_as_new(workflow)

        await ctx.race(branch(), ctx.wait(item))

    workflow: Any = Workflow(again, None, None)
    assert Driver(workflow).start()["outcome"] == "continued"


def test_children_with_one_input_are_told_apart_by_their_stored_ids() -> None:
    ids = ["a", "b"]

    async def parent(ctx: Context) -> Any:
        children = {id: ctx.child(other, 1, id=id) for id in ids}
        return [await children["a"], await children["b"]]

    driver = Driver(Workflow(parent, None, None), is_cached=False)
    driver.start()
    for command, id in zip(driver.history[0]["commands"], ids, strict=True):
        command["id"] = id
    ids.reverse()
    assert driver.turn(done(1, "A"), done(2, "B"))["value"] == '["A","B"]'
