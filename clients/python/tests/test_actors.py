"""What is particular to actors in Python. mypy checks this file, and reports a needless `ignore`."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

from outrigger import Actor, AsyncActor, AsyncClient, Client
from outrigger.fastapi import Outrigger


class Seat(Actor[str]):
    def hold(self, buyer: str) -> int:
        return len(buyer)


class TwoArguments(Actor[int]):
    def move(self, row: int, column: int) -> None: ...


class Mixed(AsyncActor[int]):
    def hold(self) -> None: ...


class Shadowing(Actor[int]):
    def cancel(self, name: str) -> None: ...


class NoStateType(Actor):  # type: ignore[type-arg]
    pass


@dataclass
class Price:
    cents: int


class NoDefaults(Actor[Price]):
    pass


def wrong_calls(client: Client, async_client: AsyncClient) -> str:
    """Only type-checked."""
    async_client.actor(Seat, "1")  # type: ignore[type-var]
    client.actor(Seat, "1").hold(1)  # type: ignore[arg-type]
    return client.actor(Seat, "1").hold("ada")  # type: ignore[return-value]


@pytest.fixture
def web() -> Iterator[TestClient]:
    app = FastAPI()
    Outrigger(app).actor(Seat)
    with TestClient(app) as client:
        yield client


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (TwoArguments, "one positional argument"),
        (Mixed, "async def"),
        (Shadowing, "another name"),
        (NoStateType, "type of its state"),
        (NoDefaults, "cents"),
    ],
)
def test_a_class_that_cannot_work_is_refused(kind: type[Actor[Any]], reason: str) -> None:
    with pytest.raises(TypeError, match=reason):
        Outrigger(FastAPI()).actor(kind)


def test_a_wrong_reminder_fails_when_it_is_set() -> None:
    seat, other = Seat("1", "", Client()), Seat("2", "", Client())
    seat.remind("expiry", seat.hold, "ada", after=1)
    with pytest.raises(TypeError):
        seat.remind("expiry", seat.hold, 1, after=1)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        seat.start_timer("expiry", seat.hold, after=1)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        seat.remind("expiry", other.hold, "ada", after=1)


@pytest.mark.parametrize("body", ["1", "", "{"])
def test_a_wrong_argument_is_rejected(web: TestClient, body: str) -> None:
    response = web.put("/actors/Seat/1/method/hold", content=body)
    assert response.json()["rejected"]["status"] == 400


def test_a_reminder_of_another_library_is_not_acknowledged(web: TestClient) -> None:
    assert web.put("/actors/Seat/1/method/remind/old", json={"data": "e30="}).status_code == 500
