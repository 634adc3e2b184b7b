"""Sagas, whose steps are the app's own `once` handlers."""

from harness import APP_TOKEN, BIG, ODD, Shop, meanwhile, send


def start(shop: Shop, id: str, customer: str) -> None:
    order = {"customer": customer, "cents": 30}
    assert shop.post("/saga/start", name="order", id=id, input=order).ok() == {"id": id}


def test_a_saga_runs_once_and_returns_its_output(shop: Shop, name: str) -> None:
    id = name + ODD
    shop.put(f"account/{name}", {"cents": 100})
    start(shop, id, name)
    with meanwhile(lambda: shop.post("/saga/result", id=id)) as waiting:
        start(shop, id, name)
        shop.post("/saga/signal", id=id, signal="approval", data={"by": BIG}).ok()
    assert waiting.result().ok() == {"output": {"left": 70, "approval": {"by": BIG}}}
    start(shop, id, name)
    assert len(shop.charges(name)) == 1


def test_a_refusal_fails_the_saga_without_a_refund(shop: Shop, name: str) -> None:
    start(shop, name, name)
    assert shop.post("/saga/result", id=name).error() == "saga-failed"
    assert shop.get(f"account/{name}") is None


def test_a_timeout_refunds_what_was_charged(shop: Shop, name: str) -> None:
    shop.put(f"account/{name}", {"cents": 100})
    shop.fault("lose-response", "transaction")
    start(shop, name, name)
    shop.control("advance", by="71h")
    assert shop.get(f"account/{name}") == {"cents": 70}
    shop.finish()
    assert shop.post("/saga/result", id=name).error() == "saga-failed"
    assert shop.get(f"account/{name}") == {"cents": 100}


def test_unknown_names_are_errors(shop: Shop, name: str) -> None:
    failure = shop.post("/saga/start", name="missing", id=name, input={})
    assert (failure.error(), failure.body["code"]) == ("runtime", "ERR_SAGA_NOT_FOUND")
    failure = shop.post("/saga/result", id=name)
    assert (failure.error(), failure.body["code"]) == ("runtime", "ERR_INSTANCE_ID_NOT_FOUND")


def test_a_step_without_an_inbox_id_is_no_refusal(secured: Shop, name: str) -> None:
    assert secured.app_port
    headers = {"dapr-api-token": APP_TOKEN, "outrigger-saga-id": f"shop/{name}"}
    body = {"customer": name, "cents": 1}
    assert send(secured.app_port, "POST", "/deposit", body, headers).status == 500
    assert secured.get(f"account/{name}") is None
