"""Workers and runtimes are killed at random while instances get signals and updates.

`KILLS_WORKFLOWS` sets the number of instances, which `cargo xtask test --long functions` raises.
"""

import json
import os
import random
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPException

import pytest

from harness import send
from workers import API, WORKERS, RealSite, unused_port

COUNT = int(os.environ.get("KILLS_WORKFLOWS", "40"))
CLIENTS = min(COUNT // 4, 200)
KILLS_MIN = 2
SECONDS_BETWEEN_KILLS = (0.05, 0.3) if COUNT < 1000 else (1, 8)
GIVE_UP_SECONDS = 180
ITEMS = ["tea", "milk", "rice", "salt"]
DEPOSITS = [1, 10]
ON_REDIS = """
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec:
  type: state.redis
  version: v1
  metadata:
    - {name: redisHost, value: "127.0.0.1:%d"}
    - {name: outboxPublishPubsub, value: pubsub}
    - {name: outboxPublishTopic, value: credited}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec: {type: pubsub.outrigger, version: v1}
"""


def redis_resources(folder, processes):
    if not shutil.which("redis-server"):
        pytest.skip("Redis is not installed")
    port = unused_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    redis = processes.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    processes.callback(redis.kill)
    (folder / "resources").mkdir()
    (folder / "resources/redis.yaml").write_text(ON_REDIS % port)
    return folder / "resources"


def persist(sites, method, path, body=None):
    """Repeats a request until a runtime has decided it."""
    deadline = time.monotonic() + GIVE_UP_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError, HTTPException):
            response = send(random.choice(sites).port, method, path, body)
            if response.status < 500 and response.status != 204:
                return response
        time.sleep(0.05)
    raise AssertionError(f"no runtime has answered {path}")


def shop(sites, id):
    """The instance continues as new on the way. Returns the answers to its updates, and its end."""
    start = f"{API}/cart/start?instanceID={id}&reuseId=false"
    assert persist(sites, "POST", start, {"items": [], "balance": 0}).status in (202, 409)

    def post(kind, name, data):
        return persist(sites, "POST", f"{API}/{id}/{kind}/{name}?requestID={data}", data).ok()

    answers = []
    for at, cents in enumerate(DEPOSITS):
        post("signals", "item", ITEMS[2 * at])
        answers.append(post("updates", "deposit", cents))
        post("signals", "item", ITEMS[2 * at + 1])
    post("signals", "item", "close")
    return answers, json.loads(persist(sites, "GET", f"{API}/{id}/result").ok()["output"])


def kill_at_random(sites, workers, is_done):
    chance = random.Random(1)
    kills = 0
    while kills < KILLS_MIN or not is_done.is_set():
        time.sleep(chance.uniform(*SECONDS_BETWEEN_KILLS))
        at = chance.randrange(len(sites))
        victim = sites[at].runtime if kills % 2 else workers[at]
        victim.kill()
        victim.wait()
        if kills % 2:
            sites[at].start_runtime()
        else:
            workers[at] = sites[at].start_worker()
        kills += 1
        if COUNT < 1000 and kills >= KILLS_MIN:
            break
    return kills


@pytest.mark.parametrize("store", ["embedded", "redis"])
@pytest.mark.parametrize("worker", list(WORKERS))
def test_each_effect_happens_once_through_kills(worker, store, tmp_path):
    with ExitStack() as processes:
        resources = redis_resources(tmp_path, processes) if store == "redis" else None
        first = RealSite(WORKERS[worker], tmp_path, processes, resources=resources)
        sites = [first, first.beside()]
        workers = [site.start_worker() for site in sites]
        shop(sites, "warm-up")

        ids = [f"cart-{number}" for number in range(COUNT)]
        is_done = threading.Event()
        with ThreadPoolExecutor(1) as killer, ThreadPoolExecutor(CLIENTS) as clients:
            kills = killer.submit(kill_at_random, sites, workers, is_done)
            try:
                outcomes = list(clients.map(lambda id: shop(sites, id), ids))
            finally:
                is_done.set()
        print(f"{COUNT} instances, {kills.result()} kills")

        expected = ([1, 11], {"items": ITEMS, "balance": 11})
        assert [(id, one) for id, one in zip(ids, outcomes, strict=True) if one != expected] == []
        assert [id for id in ids if first.get(id) != 11] == []
        # An external store's outbox may publish an event twice.
        if store == "embedded":
            topic = first.api("GET", "/v1.0-alpha1/topics/pubsub/credited")
            assert topic["published"] == len(DEPOSITS) * (COUNT + 1), topic
