"""The apps of a shop with planted trouble: slow stock, failing payments, events that are given up, failing workflows."""
import asyncio
import json
import os
import sys
import threading
import time
import urllib.error
import urllib.request
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

API = f"http://127.0.0.1:{os.environ['DAPR_HTTP_PORT']}/v1.0/"


class App(BaseHTTPRequestHandler):
    def post(self, path, body):
        headers = {"content-type": "application/json", "traceparent": self.headers.get("traceparent", "")}
        try:
            return urllib.request.urlopen(urllib.request.Request(API + path, json.dumps(body).encode(), headers), timeout=10).status
        except urllib.error.HTTPError as error:
            return error.code

    def serve(self, body):
        if self.path == "/buy":
            return self.post("invoke/orders/method/checkout", body), {}
        if self.path == "/checkout":
            self.post("invoke/stock/method/reserve", body)
            if self.post("invoke/payments/method/charge", body) != 200:
                return 502, {}
            self.post("state/orders-db", [{"key": str(body["order"]), "value": body}])
            self.post("publish/pubsub/placed?metadata.cloudevent.type=order.placed", body)
        if self.path == "/reserve":
            time.sleep(0.25)
        if self.path == "/charge" and body["order"] % 6 == 5:
            return 503, {}
        if self.path.startswith("/job/remind"):
            print("called the job", flush=True)
        if self.path == "/ship":
            order = body["data"]
            if order["street"] == "":
                return 200, {"status": "DROP"}
            print("shipped", order["account"], "to", order["street"], flush=True)
        return 200, {"status": "SUCCESS"}

    def do_POST(self):
        status, answer = self.serve(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        content = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_GET(self):
        if self.path != "/dapr/config":
            return self.send_error(404)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"entities": ["Cart"] if os.environ["APP_ID"] == "orders" else []}).encode())

    def do_PUT(self):
        actor = self.path.split("/method/")[0]
        note = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.post(f"{actor[1:]}/state", [{"operation": "upsert", "request": {"key": "note", "value": note}}])
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def start_workflows():
    import dapr.ext.workflow as wf

    runtime = wf.WorkflowRuntime()

    @runtime.activity
    def find_order(_, order):
        return order

    @runtime.activity
    def pay_back(_, order):
        raise ValueError(f"the bank refused {order['note']}")

    @runtime.workflow
    def refund(ctx, order):
        yield ctx.call_activity(find_order, input=order)
        yield ctx.wait_for_external_event("approved")
        thrice = wf.RetryPolicy(first_retry_interval=timedelta(milliseconds=200), max_number_of_attempts=3)
        yield ctx.call_activity(pay_back, input=order, retry_policy=thrice)

    runtime.start()


def start_billing():
    import dapr.ext.workflow as wf

    runtime = wf.WorkflowRuntime()

    @runtime.activity
    def book(_, bill):
        return bill

    @runtime.activity
    def mail(_, bill):
        address = bill["email"]
        if not os.path.exists("mail-works"):
            raise ConnectionError("the mail server says <img src=x onerror=alert(1)>")
        return address

    @runtime.workflow
    def invoice(ctx, bill):
        yield ctx.call_activity(book, input=bill)
        return (yield ctx.call_activity(mail, input=bill))

    @runtime.workflow
    def dunning(ctx, bill):
        yield ctx.call_activity(mail, input=bill)

    @runtime.workflow
    def audit(ctx, _):
        return (yield ctx.wait_for_external_event("signed"))

    runtime.start()


def start_functions():
    sys.path.insert(0, str(Path(__file__).parents[2] / "clients/python"))
    from outrigger import Context, Signal, Worker, step, workflow

    @step
    def release_deposit() -> None:
        print("released the deposit", flush=True)

    @workflow
    async def rental(ctx: Context) -> None:
        ctx.compensate(release_deposit)
        await ctx.wait(Signal("returned"))

    async def work():
        async with Worker(rental, release_deposit):
            await asyncio.Event().wait()

    threading.Thread(target=lambda: asyncio.run(work()), daemon=True).start()


if os.environ["APP_ID"] == "orders":
    start_workflows()
if os.environ["APP_ID"] == "billing":
    start_billing()
    start_functions()
ThreadingHTTPServer.request_queue_size = 64
ThreadingHTTPServer(("127.0.0.1", int(os.environ["APP_PORT"])), App).serve_forever()
