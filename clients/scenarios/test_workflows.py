"""What a workflow can do. The test runtime replays the history in each turn."""

import pytest

from harness import BIG, ODD, send, together, until
from workers import API, WORKERS, on_test_runtime


@pytest.fixture(scope="module", params=list(WORKERS))
def site(request, tmp_path_factory):
    with on_test_runtime(WORKERS[request.param], tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture
def it(site, name):
    instance = site.instance(name)
    yield instance
    assert not site.api("DELETE", "/v1.0-alpha1/test/faults")["pending"]
    instance.request("POST", "/terminate")


def test_steps_run_in_sequence(it):
    assert it.start("sequence", 20).result() == 190


@pytest.mark.parametrize("value", [BIG, ODD, None, False, {"a": [1.5, "\n\u2028"]}])
def test_a_value_stays_what_it_is(it, value):
    assert it.start("passing", value).result() == value


def test_timers_and_the_time_follow_the_clock(site, it):
    it.start("timed")
    site.control("advance", by="30d1h")
    assert it.waits() == [("event", "go")]
    site.finish()
    assert it.result() == {"days": 31, "signalled": False}


def test_a_step_that_uses_up_its_attempts_pauses_until_it_is_retried(site, it):
    it.start("mailing")
    site.control("advance", by="10m")
    assert "the mail server is down" in it.stall()
    assert it.show()["error"]["step"] == "flaky"
    it.steer("repaired").retry()
    assert it.result() == "sent"
    before, *attempts = it.notes()
    assert (before, len(attempts), len(set(attempts))) == ("before", 4, 1)


def test_a_paused_instance_gets_a_result_by_hand(site, it):
    it.start("mailing")
    site.control("advance", by="10m")
    it.stall()
    it.retry(result="by hand")
    assert it.result() == "by hand"


def test_a_paused_instance_is_undone_when_it_is_cancelled(site, it):
    it.start("mailing")
    site.control("advance", by="10m")
    it.stall()
    it.cancel()
    assert it.end()["output"] == '"cancelled"'
    assert it.notes()[-1] == "undo"


@pytest.mark.parametrize("fault", ["lose-response", "kill-after", "kill-before", "fail"])
def test_a_step_commits_its_state_and_its_event_once(site, it, fault):
    site.fault(fault, "transaction")
    it.start("paying", {"account": it.id, "cents": 5})
    site.finish()
    assert (it.result(), site.get(it.id)) == (5, 5)
    events = site.recorded("events", topic="credited")
    assert [event["data"]["account"] for event in events].count(it.id) == 1


def test_an_attempt_that_has_timed_out_cannot_commit(site, it):
    assert it.start("giving_up").result() == "ActivityTimeout"
    transactions = lambda: [
        one["status"]
        for one in site.api("GET", "/v1.0-alpha1/test/interactions")["interactions"]
        if (one["operation"], one["subject"]) == ("transaction", it.id) and one.get("status")
    ]
    it.steer("release late")
    until(transactions)
    assert (transactions(), site.get(it.id)) == ([410], None)


def test_a_refusal_undoes_the_steps_before_it_in_reverse(it):
    end = it.steer("refuse car").start("trip").end()
    assert (end["runtimeStatus"], end["rejected"], end["error"]) == ("FAILED", True, "no car")
    assert it.notes() == ["hotel", "flight", "car", "cleanup", "undo flight", "undo hotel"]


def test_a_compensation_that_fails_pauses_and_is_not_skipped(site, it):
    it.steer("refuse car", "refuse undo flight").start("trip")
    assert "no undo flight" in it.stall()
    it.cancel()
    site.control("settle")
    assert "undo hotel" not in it.notes()
    it.retry(result="by hand")
    assert it.end()["error"] == "no car"
    assert it.notes()[-2:] == ["undo flight", "undo hotel"]


def test_a_cancellation_waits_for_the_running_step_and_undoes_it(it):
    it.steer("hold flight").start("trip").until_noted("flight")
    it.cancel()
    it.cancel()
    until(lambda: "cancel requested" in str(it.request("GET", "/history").ok()))
    it.steer("release flight")
    assert it.end()["runtimeStatus"] == "TERMINATED"
    assert it.notes() == ["hotel", "flight", "cleanup", "undo flight", "undo hotel"]


def test_a_refusal_waits_for_the_other_branch_and_undoes_it(it):
    it.steer("refuse car", "hold hotel").start("branches")
    until(lambda: "activity failed" in str(it.request("GET", "/history").ok()))
    it.steer("release hotel")
    assert it.end()["rejected"]
    assert sorted(it.notes()) == ["car", "hotel", "undo hotel"]


def test_children_get_signals_and_are_joined(it):
    it.start("family").signal("go")
    assert it.result() == ["travelled", "travelled"]


def test_children_are_undone_before_their_parent(site, it):
    it.start("family")
    site.control("settle")
    it.cancel()
    assert it.end()["output"] == '"cancelled"'
    undone = [
        line for line in site.notes.read_text().splitlines() if it.id in line and "undo" in line
    ]
    assert (len(undone), undone[-1]) == (7, f"{it.id} undo family")


def test_the_losers_of_a_race_take_no_signal_and_leave_no_wait(site, it):
    it.start("racing").signal("go")
    site.control("settle")
    assert it.waits() == [("event", "item")]
    it.signal("item", "tea")
    assert it.result() == [1, "tea"]


def test_a_timer_wins_a_race(site, it):
    it.start("racing")
    site.finish()
    assert it.result() == [2, None]


def test_signals_keep_their_order_across_new_runs(it):
    it.start("cart", {"items": [], "balance": 0}).request("POST", "/pause").ok()
    names = [f"item {number}" for number in range(10)]
    for name in [*names[:5], {"not": "a name"}, *names[5:]]:
        it.signal("item", name)
    it.request("POST", "/resume").ok()
    assert it.request("POST", "/queries/items").ok() == names
    it.signal("item", "close")
    assert it.result()["items"] == names
    assert it.request("POST", "/queries/items").ok() == names
    assert it.request("POST", "/signals/item", "late").body["errorCode"] == "ERR_WORKFLOW_ENDED"


def test_an_update_is_applied_once_and_answers(site, it):
    it.start("cart", {"items": [], "balance": 0})
    update = lambda: it.request("POST", "/updates/deposit?requestID=a", 5)
    assert [response.ok() for response in together(4, update)] == [5] * 4
    for name in "abcd":
        it.signal("item", name)
    assert it.request("POST", "/updates/deposit", 2).ok() == 7
    it.signal("item", "close")
    assert (it.result()["balance"], update().ok(), site.get(it.id)) == (7, 5, 7)
    assert it.request("POST", "/updates/deposit", 2).status == 409


def test_a_request_that_is_wrong_is_refused_and_harms_nothing(it):
    it.start("cart", {"items": [], "balance": 0})
    refused = it.request("POST", "/updates/deposit", -1)
    assert (refused.status, refused.body["message"]) == (422, "the amount must be positive")
    assert it.request("POST", "/updates/deposit", "five").status == 400
    assert it.request("POST", "/updates/other", 1).status == 400
    assert it.request("POST", "/queries/other").status == 400
    assert it.request("POST", "/updates/deposit", 1).ok() == 1


def test_a_step_without_heartbeats_is_tried_again_from_its_progress(it):
    it.start("copying").until_noted("copy from 0")
    it.steer("hang")
    assert it.result() == 3


def test_a_heartbeat_tells_a_step_of_the_cancellation(it):
    it.start("copying").until_noted("copy from 0")
    it.cancel()
    assert it.end()["output"] == '"cancelled"'
    assert it.notes() == ["copy from 0", "copy cancelled"]


def test_a_value_that_cannot_be_stored_fails_at_its_call(it):
    assert it.start("oversized").result() == ["InvalidValue"] * 3
    assert it.notes() == ["huge"]


def test_a_call_has_one_key_and_an_event_is_published_once(site, it):
    site.control("stubs", target="bank", status=503, times=1)
    site.control("stubs", target="bank", body={"paid": True})
    site.fault("lose-response", "transaction")
    it.start("calling")
    site.finish()
    assert it.result() == {"paid": True}
    keys = [call["headers"]["idempotency-key"] for call in site.recorded("calls", target="bank")]
    assert (len(keys), len(set(keys))) == (2, 1)
    events = site.recorded("events", topic="credited")
    assert [event["data"] for event in events].count({"account": it.id}) == 1


def test_a_call_that_is_refused_is_not_tried_again(site, it):
    site.control("stubs", target="bank", status=402, body={"message": "declined"}, times=1)
    end = it.start("calling").end()
    assert end["rejected"]
    assert "declined" in end["error"]


def test_a_workflow_that_no_worker_has_fails(it):
    assert "nothing" in it.start("nothing").end()["error"]


def test_the_client_starts_instances_and_talks_to_them(it):
    assert it.start("touring").result() == [
        *(True, False, ["tea", "milk"]),
        *(5, 5, "the amount must be positive"),
        *("RUNNING", 2, 5, "ended"),
        *("WorkflowFailed", "WorkflowFailed"),
    ]


def test_a_terminated_instance_takes_its_running_transaction_with_it(site, it):
    it.start("giving_up")
    it.request("POST", "/purge?force=true").ok()
    it.steer("release late").until_noted("committing")
    site.control("settle", quiet="200ms")
    assert site.get(it.id) is None


def test_a_wait_for_the_result_responds_before_its_client_gives_up(site, it):
    it.start("racing")
    path = f"{API}/{it.id}/result"
    assert send(site.port, "GET", path, None, {"outrigger-timeout-ms": "200"}).status == 204
