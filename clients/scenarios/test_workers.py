"""Workers on a real runtime: their cache, deploys, and lost connections."""

import json
import re
import signal
from contextlib import ExitStack

import pytest

from harness import send, until
from workers import API, WORKERS, RealSite, stop

A_LINE = r"worker\.\w+:\d+"


@pytest.fixture(params=list(WORKERS))
def site(request, tmp_path):
    with ExitStack() as processes:
        yield RealSite(WORKERS[request.param], tmp_path, processes)


def waiting(site, id):
    instance = site.instance(id).start("changing")
    until(lambda: instance.waits() == [("event", "go")])
    return instance


def test_an_instance_runs_with_and_without_the_cache(site):
    site.start_worker(CACHE_SIZE="2")
    instances = [site.instance(f"sum-{number}").start("sequence", 12) for number in range(8)]
    assert [instance.result() for instance in instances] == [66] * 8

    cart = site.instance("cart").start("cart", {"items": [], "balance": 0})
    for cents in (1, 2):
        cart.signal("item", "tea")
        cart.request("POST", "/updates/deposit", cents).ok()
        assert site.command("query", "cart", "items").stdout.count("tea") == cents
    assert site.command("update", "cart", "deposit", "--input", "4").stdout == "7\n"
    assert site.command("cancel", "cart").returncode == 0
    assert cart.end()["output"] == '"cancelled"'


def test_changed_code_is_found_before_a_deploy_and_harms_nothing_after_one(site):
    worker = site.start_worker()
    instance = waiting(site, "order")
    stop(worker)

    for version in ("added-step", "other-input", "early-return"):
        check = site.command("check", "WORKER", VERSION=version)
        assert check.returncode != 0
        assert "at step 1 (the activity echo)" in check.stdout + check.stderr
    for version in ("added-field", "patched"):
        assert site.command("check", "WORKER", VERSION=version).returncode == 0

    worker = site.start_worker(VERSION="added-step")
    instance.signal("go")
    reason = instance.stall()
    assert re.search(f"{A_LINE} asks for the step mark.*number 1 .* the step echo", reason), reason
    stop(worker)

    worker = site.start_worker(VERSION="bug")
    until(lambda: re.search(f"oops.*{A_LINE}", instance.stall()))
    stop(worker)

    worker = site.start_worker(VERSION="patched")
    assert (instance.result(), instance.notes()) == ("patched", [])
    newer = waiting(site, "newer")
    stop(worker)
    site.start_worker(VERSION="patched")
    newer.signal("go")
    assert (newer.result(), newer.notes()) == ("patched", ["greeting"])


def test_a_worker_that_stops_finishes_its_step_and_takes_no_other(site):
    old = site.start_worker()
    trip = site.instance("trip").steer("hold hotel").start("trip")
    trip.until_noted("hotel")
    old.send_signal(signal.SIGTERM)
    until(
        lambda: not site.api("GET", "/v1.0/metadata").get("workflows", {}).get("connectedWorkers")
    )
    site.start_worker()
    assert site.instance("other").start("sequence", 2).result() == 1
    assert old.poll() is None

    trip.steer("release hotel").signal("go")
    assert (trip.result(), old.wait()) == ("travelled", 0)
    assert trip.notes() == ["hotel", "flight", "car", "cleanup"]


def test_a_worker_reconnects_and_keeps_the_step_that_it_runs(site):
    site.start_worker()
    trip = site.instance("trip").steer("hold flight").start("trip")
    trip.until_noted("flight")
    site.runtime.kill()
    site.runtime.wait()
    site.start_runtime()
    until(lambda: any(wait.get("attempt") == 2 for wait in trip.show()["waitsFor"]))
    assert site.instance("other").start("sequence", 2).result() == 1

    trip.steer("release flight").signal("go")
    assert trip.result() == "travelled"
    assert trip.notes() == ["hotel", "flight", "car", "cleanup"]
    stop(site.runtime)


def test_another_app_without_a_worker_talks_to_an_instance(site):
    site.start_worker()
    site.instance("cart").start("cart", {"items": ["tea"], "balance": 0})
    web = site.beside("web")
    assert send(web.port, "POST", f"{API}/cart/queries/items?appID=shop").ok() == ["tea"]
    assert send(web.port, "POST", f"{API}/cart/updates/deposit?appID=shop", 3).ok() == 3


def test_an_operator_reruns_an_instance_and_retries_from_a_step(site):
    site.start_worker()
    assert site.instance("sum").start("sequence", 3).result() == 3
    assert (
        site.command("rerun", "sum", "--from", "2", "--input", "10", "--new-id", "copy").returncode
        == 0
    )
    assert site.instance("copy").result() == 12

    trip = site.instance("trip").steer("refuse car").start("trip")
    assert trip.end()["rejected"]
    site.notes.write_text("")
    retried = site.command("retry", trip.id, "--from", "1")
    assert "are discarded, compensations too" in retried.stderr
    trip.signal("go")
    assert (trip.result(), trip.notes()) == ("travelled", ["hotel", "flight", "car", "cleanup"])
    exported = [json.loads(line) for line in site.command("export").stdout.splitlines()]
    assert [len(line["turns"]["history"]) > 3 for line in exported] == [True] * 3


def test_an_instance_that_has_not_begun_is_cancelled_without_a_worker(site):
    trip = site.instance("trip").start("trip")
    trip.cancel()
    assert trip.end()["output"] == '"cancelled"'


def test_an_id_starts_one_instance_unless_it_is_to_be_reused(site):
    site.start_worker()
    assert site.instance("sum").start("sequence", 2).result() == 1
    again = ("start", "sequence", "--id", "sum", "--input", "3")
    assert "already exists" in site.command(*again).stderr
    assert site.command(*again, "--reuse-id").returncode == 0
    assert site.instance("sum").result() == 3


def test_an_update_that_times_out_says_that_it_still_waits(site):
    cart = site.instance("cart").start("cart", {"items": [], "balance": 0})
    update = ("update", "cart", "deposit", "--input", "4", "--request-id", "a")
    assert "request id a" in site.command(*update, "--timeout", "1s").stderr
    site.start_worker()
    assert (site.command(*update).stdout, site.get(cart.id)) == ("4\n", 4)
