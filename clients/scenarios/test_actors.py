"""Actors: their state, refusals, idempotency keys, reminders and timers."""

from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import pytest

from harness import (
    APP_TOKEN,
    BIG,
    App,
    Response,
    Shop,
    meanwhile,
    running,
    segment,
    send,
    together,
    until,
)

SAVE = "transaction"
HOUR = 3600


class Wallet:
    """One actor of the type that every scenario app hosts."""

    def __init__(self, app: App, shop: Shop, id: str) -> None:
        self.shop = shop
        self.id = id
        self.path = f"/actors/Wallet/{segment(id)}"
        # A method has the same name on the wire as in its language.
        self.spell = str.capitalize if app.folder.name == "go" else str.lower

    def apply(self, key: str | None = None, /, **order: Any) -> Response:
        """Calls through the library's proxy."""
        return self.shop.post("/wallet", id=self.id, order=order, **({"key": key} if key else {}))

    def call(self, method: str, body: Any = None) -> Response:
        """Calls as any of Dapr's SDKs does."""
        return send(self.shop.port, "POST", f"/v1.0{self.path}/method/{self.spell(method)}", body)

    def balance(self) -> int:
        return self.call("balance").ok()

    def runs(self) -> int:
        key = segment(f"runs/{self.id}")
        return self.shop.api("GET", f"/v1.0-alpha1/counters/statestore/{key}")["value"]

    def set_broken(self, is_broken: bool) -> None:
        self.shop.put(f"broken/{self.id}", is_broken)

    def after(self, seconds: int) -> int:
        self.shop.control("advance", by=seconds)
        return self.balance()

    def reminders(self) -> list[Any]:
        path = f"/v1.0-alpha1/actors/Wallet/reminders?id={segment(self.id)}"
        return self.shop.api("GET", path)["reminders"]

    def saves(self) -> int:
        interactions = self.shop.recorded("interactions")
        return sum(it["operation"] == SAVE for it in interactions)


@pytest.fixture(scope="module")
def shared_shop(app: App, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    """A runtime for this file alone, since a test runtime restarts its app only four times."""
    with running(app, tmp_path_factory.mktemp("actors")) as shop:
        yield shop


@pytest.fixture
def wallet(app: App, shop: Shop, name: str) -> Wallet:
    return Wallet(app, shop, name)


both_kinds = pytest.mark.parametrize("timer", [False, True], ids=["reminder", "timer"])


def test_state_is_saved_only_if_it_has_changed(wallet: Wallet) -> None:
    saves = wallet.saves()
    assert wallet.balance() == 0
    assert wallet.apply(cents=BIG).ok() == {"cents": BIG}
    assert wallet.apply(cents=0).ok() == {"cents": BIG}
    assert wallet.shop.api("GET", f"/v1.0{wallet.path}/state/state") == {"cents": BIG}
    assert wallet.saves() == saves + 1


def test_an_id_may_need_escapes(app: App, shop: Shop, name: str) -> None:
    wallet = Wallet(app, shop, f"{name} %2F+&\u00fc")
    wallet.apply(cents=1, name="a/b?", later=2, after=HOUR).ok()
    assert wallet.after(HOUR) == 3
    assert wallet.runs() == 2


def test_concurrent_calls_lose_no_update(wallet: Wallet) -> None:
    responses = together(12, lambda: wallet.apply(cents=1))
    assert sorted(it.ok()["cents"] for it in responses) == list(range(1, 13))
    assert wallet.runs() == 12


def test_only_the_methods_of_the_class_can_be_called(wallet: Wallet) -> None:
    for method in ["missing", "cancel", "remind", "constructor", "__init__", "state"]:
        assert "method not found" in wallet.call(method).body["message"]


@pytest.mark.parametrize("status", [404, 422, 429])
def test_a_refusal_reaches_the_caller_and_changes_nothing(wallet: Wallet, status: int) -> None:
    response = wallet.apply(cents=5, name="bonus", later=1, after=HOUR, status=status)
    assert response.ok() == {"rejected": "refused", "status": status}
    assert wallet.after(HOUR) == 0
    # A caller without our library must not take it for a result.
    assert wallet.call("apply", {"status": status}).status == 500


def test_an_error_changes_nothing(wallet: Wallet) -> None:
    wallet.set_broken(True)
    assert wallet.apply(cents=5).error() == "call-failed"
    wallet.set_broken(False)
    assert wallet.apply(cents=1).ok() == {"cents": 1}


def test_a_failed_read_is_not_a_new_actor(wallet: Wallet) -> None:
    wallet.apply(cents=5).ok()
    wallet.shop.fault("fail", "GetActorState")
    assert wallet.apply(cents=1).error() == "call-failed"
    assert (wallet.balance(), wallet.runs()) == (5, 1)


@pytest.mark.parametrize(("fault", "stored"), [("fail", 0), ("lose-response", 5)])
def test_after_a_failed_save_the_store_decides(wallet: Wallet, fault: str, stored: int) -> None:
    wallet.shop.fault(fault, SAVE)
    assert wallet.apply(cents=5).error() == "call-failed"
    assert wallet.balance() == stored


def test_a_write_from_elsewhere_is_seen_at_once(wallet: Wallet) -> None:
    wallet.apply(cents=5).ok()
    change = {"operation": "upsert", "request": {"key": "state", "value": {"cents": 70}}}
    wallet.shop.api("POST", f"/v1.0{wallet.path}/state", [change])
    assert wallet.apply(cents=1).ok() == {"cents": 71}


def test_a_turn_that_was_cut_off_saves_nothing(app: App, secured: Shop, name: str) -> None:
    wallet = Wallet(app, secured, name)
    wallet.apply(cents=1).ok()
    secured.put(f"hold/{name}", True)
    # At the app's own port, this is a turn that the runtime no longer knows of.
    port, token = secured.app_port or 0, {"dapr-api-token": APP_TOKEN}
    path = f"{wallet.path}/method/{wallet.spell('apply')}"
    with meanwhile(lambda: send(port, "PUT", path, {"cents": 100, "holds": True}, token)) as old:
        until(lambda: wallet.runs() == 2)
        wallet.apply(cents=2).ok()
        secured.put(f"hold/{name}", False)
    assert old.result().status == 500
    assert wallet.balance() == 3


@pytest.mark.parametrize(
    ("fault", "operation", "runs"),
    [
        ("lose-response", "invoke", 1),
        ("lose-response", SAVE, 1),
        ("kill-after", SAVE, 1),
        ("fail", SAVE, 2),
    ],
)
def test_a_key_has_one_effect(wallet: Wallet, fault: str, operation: str, runs: int) -> None:
    key = uuid4().hex
    wallet.shop.fault(fault, operation, **{"from": "shop"})
    assert wallet.apply(key, cents=5).status >= 500
    until(lambda: wallet.apply(key, cents=5) == (200, {"cents": 5}))
    assert (wallet.balance(), wallet.runs()) == (5, runs)
    assert wallet.apply(uuid4().hex, cents=5).ok() == {"cents": 10}


@pytest.mark.parametrize(("status", "runs"), [(422, 1), (429, 2)])
def test_a_key_keeps_only_a_final_refusal(wallet: Wallet, status: int, runs: int) -> None:
    for _ in range(2):
        assert wallet.apply("key", status=status).ok() == {"rejected": "refused", "status": status}
    assert wallet.runs() == runs


@both_kinds
def test_a_scheduled_call_runs_once_when_it_is_due(wallet: Wallet, timer: bool) -> None:
    wallet.apply(name="bonus", later=BIG, after=HOUR, timer=timer).ok()
    assert wallet.after(HOUR // 2) == 0
    assert wallet.after(3 * HOUR) == BIG
    assert (wallet.runs(), wallet.reminders()) == (2, [])


@both_kinds
def test_a_scheduled_call_repeats_until_it_is_cancelled(wallet: Wallet, timer: bool) -> None:
    wallet.apply(name="bonus", later=1, after=HOUR, every=HOUR, timer=timer).ok()
    assert wallet.after(3 * HOUR) == 3
    wallet.apply(name="bonus").ok()
    assert wallet.reminders() == []
    assert wallet.after(3 * HOUR) == 3


@both_kinds
@pytest.mark.parametrize(("fault", "cents"), [("fail", 1), ("lose-response", 20)])
def test_a_replacement_counts_only_with_its_save(
    wallet: Wallet, timer: bool, fault: str, cents: int
) -> None:
    wallet.apply(name="bonus", later=1, after=HOUR, timer=timer).ok()
    wallet.shop.fault(fault, SAVE)
    assert wallet.apply(name="bonus", later=20, after=HOUR, timer=timer).error() == "call-failed"
    assert wallet.after(2 * HOUR) == cents
    assert wallet.reminders() == []


def test_state_is_not_saved_without_its_reminder(wallet: Wallet) -> None:
    wallet.shop.fault("lose-response", "RegisterActorReminder")
    assert wallet.apply(cents=5, name="bonus", later=1, after=HOUR, every=HOUR).status == 500
    assert (wallet.after(2 * HOUR), wallet.reminders()) == (0, [])


def test_a_cancellation_counts_only_with_its_save(wallet: Wallet) -> None:
    wallet.apply(name="bonus", later=1, after=HOUR).ok()
    wallet.shop.fault("fail", SAVE)
    assert wallet.apply(name="bonus").error() == "call-failed"
    assert wallet.after(HOUR) == 1


@pytest.mark.parametrize("fault", ["lose-response", "kill-after"])
def test_a_reminder_that_fires_twice_runs_once(wallet: Wallet, fault: str) -> None:
    wallet.apply(name="bonus", later=1, after=HOUR).ok()
    wallet.shop.fault(fault, SAVE)
    wallet.shop.control("advance", by=2 * HOUR)
    until(lambda: wallet.after(HOUR) and not wallet.reminders())
    assert (wallet.balance(), wallet.runs()) == (1, 2)


def test_a_reminder_is_retried_until_it_succeeds(wallet: Wallet) -> None:
    wallet.apply(name="bonus", later=1, after=HOUR).ok()
    wallet.set_broken(True)
    assert wallet.after(HOUR + 90) == 0
    wallet.set_broken(False)
    assert wallet.after(HOUR) == 1


def test_state_and_reminders_survive_a_restart(wallet: Wallet) -> None:
    wallet.shop.fault("kill-after", SAVE)
    assert wallet.apply(cents=5, name="bonus", later=1, after=HOUR).status >= 500
    until(lambda: wallet.call("balance") == (200, 5))
    assert (wallet.after(HOUR), wallet.runs()) == (6, 2)
