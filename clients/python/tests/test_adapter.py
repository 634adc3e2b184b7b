"""What is particular to FastAPI."""

from collections.abc import Iterator
from io import BytesIO
from typing import Annotated

import pytest
from fastapi import BackgroundTasks, Depends, FastAPI, HTTPException, Request, Response, UploadFile
from fastapi.testclient import TestClient
from starlette.datastructures import FormData

from outrigger import AsyncTransaction, Event, Rejected, Transaction
from outrigger.fastapi import Outrigger
from outrigger.testing import Runtime

pytestmark = pytest.mark.outrigger(stubs=["shop"])

INBOX_ID = {"outrigger-inbox-id": "1"}


@pytest.fixture
def app() -> FastAPI:
    return FastAPI()


@pytest.fixture
def outrigger(app: FastAPI, runtime: Runtime) -> Iterator[Outrigger]:
    adapter = Outrigger(app, endpoint=runtime.endpoint)
    with adapter.client:
        yield adapter


def test_each_attempt_gets_the_original_body(app: FastAPI, outrigger: Outrigger) -> None:
    seen: list[int] = []

    @app.post("/")
    @outrigger.once
    def add_fee(
        order: dict[str, int], log: Annotated[list[int], Depends(lambda: seen)], tx: Transaction
    ) -> None:
        order["cents"] += 1
        log.append(order["cents"])
        if tx.get("order") is None:
            outrigger.client.state.put("order", "a conflict")
        tx.put("order", order)

    assert TestClient(app).post("/", json={"cents": 5}, headers=INBOX_ID).status_code == 200
    assert seen == [6, 6]


def test_each_attempt_reads_the_whole_upload(app: FastAPI, outrigger: Outrigger) -> None:
    def parsed(request: Request) -> UploadFile:
        # As FastAPI would, which needs a further package to parse a form.
        upload = UploadFile(BytesIO(b"1990 cents"))
        request._form = FormData(invoice=upload)
        return upload

    @app.post("/attach")
    @outrigger.once
    def attach(upload: Annotated[UploadFile, Depends(parsed)], tx: Transaction) -> None:
        if tx.get("invoice") is None:
            outrigger.client.state.put("invoice", "a conflict")
        tx.put("invoice", upload.file.read().decode())

    TestClient(app).post("/attach", headers=INBOX_ID)
    assert outrigger.client.state.get("invoice") == "1990 cents"


@pytest.mark.parametrize("path", ["/sync", "/async"])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_only_the_committed_attempt_leaves_tasks_and_cookies(
    app: FastAPI, outrigger: Outrigger, path: str, is_overtaken: bool
) -> None:
    mails: list[str] = []

    class Mailer:
        def __init__(self, background: BackgroundTasks, response: Response) -> None:
            self.background = background
            self.response = response
            self.send("dependency")

        def send(self, mail: str) -> None:
            self.background.add_task(mails.append, mail)
            self.response.set_cookie(mail)

    def attempt(mailer: Mailer, found: object) -> None:
        mailer.send("second" if found else "first")
        if not found:
            mailer.response.status_code = 201
            outrigger.client.state.put("order", "a conflict")
        elif is_overtaken:
            outrigger.client.once("1", lambda _: None)

    @app.post("/sync")
    @outrigger.once
    def order(mailer: Annotated[Mailer, Depends()], tx: Transaction) -> None:
        attempt(mailer, tx.get("order"))
        tx.put("order", 1)

    @app.post("/async")
    @outrigger.once
    async def async_order(mailer: Annotated[Mailer, Depends()], tx: AsyncTransaction) -> None:
        attempt(mailer, await tx.get("order"))
        tx.put("order", 1)

    response = TestClient(app).post(path, headers=INBOX_ID)
    assert response.status_code == 200
    assert mails == (["dependency"] if is_overtaken else ["dependency", "second"])
    assert sorted(response.cookies) == mails


def test_only_a_final_http_exception_is_recorded(app: FastAPI, outrigger: Outrigger) -> None:
    statuses = iter([503, 429, 402, 400])

    @app.post("/")
    @outrigger.once
    def refuse(tx: Transaction) -> None:
        raise HTTPException(next(statuses))

    responses = [TestClient(app).post("/", headers=INBOX_ID) for _ in range(4)]
    assert [it.status_code for it in responses] == [503, 429, 402, 402]


def test_an_error_of_the_library_is_never_a_4xx(app: FastAPI, outrigger: Outrigger) -> None:
    app.get("/")(lambda: outrigger.client.using("missing").state.get("key"))
    response = TestClient(app).get("/")
    assert (response.status_code, response.json()["code"]) == (500, "ERR_STATE_STORE_NOT_FOUND")


def test_only_rejected_drops_an_event(app: FastAPI, outrigger: Outrigger) -> None:
    app.post("/{anything:path}")(lambda: "a catch-all route")

    @outrigger.subscribe("orders/{odd}")
    def handle(cents: int, tx: Transaction, event: Event) -> None:
        raise Rejected("no") if event.id == "rejected" else HTTPException(404)

    http = TestClient(app)
    [subscription] = http.get("/dapr/subscribe").json()
    for id, status in [("rejected", "DROP"), ("failed", "RETRY")]:
        assert (
            http.post(subscription["route"], json={"id": id, "data": 5}).json()["status"] == status
        )


def test_a_rejected_event_is_handled_after_a_redrive(app: FastAPI, outrigger: Outrigger) -> None:
    @outrigger.subscribe("orders")
    def handle(cents: int, tx: Transaction) -> None:
        if not tx.get("open"):
            raise Rejected("closed")

    http = TestClient(app)
    [subscription] = http.get("/dapr/subscribe").json()
    for status in ["DROP", "SUCCESS"]:
        response = http.post(subscription["route"], json={"id": "1", "data": 5})
        assert response.json()["status"] == status
        outrigger.client.state.put("open", True)


def test_each_handler_applies_an_event_of_each_topic_once(
    app: FastAPI, outrigger: Outrigger
) -> None:
    def count(name: str, topic: str, consumer_id: str | None = None) -> None:
        @outrigger.subscribe(topic, consumer_id=consumer_id)
        def handle(cents: int, tx: Transaction, event: Event) -> None:
            key = f"{name} {event.topic}"
            tx.put(key, (tx.get(key) or 0) + cents)

    count("invoice", "orders.eu")
    count("mail", "orders.eu", "mail")
    count("audit", "orders.*")

    http = TestClient(app)
    invoice, mail, audit = http.get("/dapr/subscribe").json()
    assert mail["metadata"] == {"consumerID": "mail", "requireConsumerID": "true"}
    for subscription, topic in [(invoice, "eu"), (mail, "eu"), (audit, "eu"), (audit, "us")] * 2:
        http.post(subscription["route"], json={"id": "1", "topic": f"orders.{topic}", "data": 5})
    for key in ["invoice orders.eu", "mail orders.eu", "audit orders.eu", "audit orders.us"]:
        assert outrigger.client.state.get(key) == 5


def test_the_wrong_kind_of_transaction_is_refused_at_once(outrigger: Outrigger) -> None:
    async def handle(tx: Transaction) -> None:
        tx.delete("key")

    with pytest.raises(TypeError, match="tx: AsyncTransaction"):
        outrigger.once(handle)
