//! Locks through the API and the command line: with one runtime, with two that share a folder, and with runtimes that
//! die.

use crate::commands::{command, run, stdout_of};
use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http, wait::Stopwatch};
use serde_json::{Value, json};
use std::{process::Stdio, thread, time::Duration};

/// Every app sees the same locks.
const COMPONENTS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: locks
spec:
  type: lock.outrigger
  version: v1
  metadata:
    - name: keyPrefix
      value: none
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: statestore
spec:
  type: state.outrigger
  version: v1
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: memory
spec:
  type: state.in-memory
  version: v1
";

fn sidecar(app_id: &str, data: &Folder) -> Result<Node> {
    Start::sidecar(app_id).resource("components.yaml", COMPONENTS).data(data.path()).ready()
}

fn take(node: &Node, owner: &str, more: &Value) -> Result<Value> {
    let mut asked = json!({ "resourceId": "job", "lockOwner": owner, "expiryInSeconds": 60 });
    if let (Some(asked), Some(more)) = (asked.as_object_mut(), more.as_object()) {
        asked.extend(more.clone());
    }
    let answer = node.post("/v1.0-alpha1/lock/locks", &asked)?;
    ensure!(answer.status == 200, "taking the lock answered {answer:?}");
    Ok(answer.json())
}

fn release(node: &Node, owner: &str) -> Result<Value> {
    let asked = json!({ "resourceId": "job", "lockOwner": owner });
    Ok(node.post("/v1.0-alpha1/unlock/locks", &asked)?.json()["status"].clone())
}

fn waiting(node: &Node) -> Vec<String> {
    let Ok(answer) = node.get("/v1.0-alpha1/lock/locks/job") else { return Vec::new() };
    let waiting = answer.json()["waiting"].clone();
    serde_json::from_value(waiting).unwrap_or_default()
}

fn holder(node: &Node) -> Result<Value> {
    Ok(node.get("/v1.0-alpha1/lock/locks/job")?.json()["holders"][0].clone())
}

#[test]
fn a_lock_passes_from_one_runtime_to_the_next_in_line() -> Result<()> {
    let data = Folder::new("locks-line")?;
    let one = sidecar("one", &data)?;
    let other = sidecar("other", &data)?;
    let first = take(&one, "a", &json!({}))?;
    ensure!(first["success"] == true && first["fencingToken"].is_u64(), "{first}");
    ensure!(take(&other, "b", &json!({}))?["success"] == false);

    let second = thread::scope(|scope| -> Result<Value> {
        let in_line = scope.spawn(|| take(&other, "b", &json!({ "waitInSeconds": 30 })));
        eventually("b in line", || (waiting(&one) == ["b"]).then_some(()));
        // No waiter jumps the queue.
        ensure!(take(&one, "c", &json!({ "waitInSeconds": 0.05 }))?["success"] == false);
        ensure!(release(&one, "a")? == 0);
        in_line.join().map_err(|_| anyhow::anyhow!("the one in line panicked"))?
    })?;
    ensure!(second["success"] == true, "{second}");
    ensure!(second["fencingToken"].as_u64() > first["fencingToken"].as_u64(), "{second}");

    // A client that watches it sees it change hands.
    let seen = |after: &Value| -> Result<Value> {
        let path = format!("/v1.0-alpha1/lock/locks/job?after={after}&waitInSeconds=20");
        Ok(other.get(&path)?.json()["holders"][0]["fencingToken"].clone())
    };
    ensure!(seen(&first["fencingToken"])? == second["fencingToken"]);
    let odd = other.get("/v1.0-alpha1/lock/locks/job?after=x")?;
    ensure!(odd.code() == "ERR_MALFORMED_REQUEST", "{odd:?}");

    let renew = json!({ "resourceId": "job", "lockOwner": "b", "expiryInSeconds": 120 });
    let renewed = one.post("/v1.0-alpha1/lock/locks/renew", &renew)?.json();
    ensure!(renewed["fencingToken"] == second["fencingToken"], "{renewed}");
    ensure!(renewed["expiresAt"].as_str() > second["expiresAt"].as_str(), "{renewed}");
    // An operator force-releases the lock, and its owner finds out.
    let forced = one.send("DELETE", "/v1.0-alpha1/lock/locks/job", &[], b"")?.json();
    ensure!(forced["released"] == 1, "{forced}");
    ensure!(release(&other, "b")? == 1);
    one.assert_no_panic();
    other.assert_no_panic();
    Ok(())
}

#[test]
fn a_former_holder_is_fenced() -> Result<()> {
    let data = Folder::new("locks-fenced")?;
    let node = sidecar("fenced", &data)?;
    let write = |store: &str, value: u32, fence: &str| {
        let body = serde_json::to_vec(&json!([{ "key": "k", "value": value }]))?;
        let path = format!("/v1.0/state/{store}");
        node.send("POST", &path, &[("if-fence", fence)], &body)
    };
    let fence = |held: &Value| format!("locks/job; token={}", held["fencingToken"]);
    let late = fence(&take(&node, "late", &json!({ "expiryInSeconds": 0.3 }))?);
    ensure!(write("statestore", 1, &late)?.status == 204);
    // The holder is paused past the expiry; another takes over.
    let next = take(&node, "next", &json!({ "waitInSeconds": 10 }))?;
    ensure!(next["success"] == true, "{next}");
    ensure!(write("statestore", 2, &fence(&next))?.status == 204);
    let refused = write("statestore", 3, &late)?;
    ensure!(refused.status == 412 && refused.code() == "ERR_STATE_FENCED", "{refused:?}");
    let deleted = node.send("DELETE", "/v1.0/state/statestore/k", &[("if-fence", &late)], b"")?;
    ensure!(deleted.status == 412, "{deleted:?}");
    ensure!(node.get("/v1.0/state/statestore/k")?.json() == 2);

    let elsewhere = write("memory", 1, &fence(&next))?;
    ensure!(elsewhere.status == 400 && elsewhere.code() == "ERR_STATE_SAVE", "{elsewhere:?}");
    for odd in
        ["", "job", "locks/job", "locks/job; token=", "locks/job; token=-1", "locks/; token=1"]
    {
        let answer = write("statestore", 4, odd)?;
        ensure!(answer.code() == "ERR_MALFORMED_REQUEST", "{odd:?}: {answer:?}");
    }
    let unknown = write("statestore", 4, "nowhere/job; token=1")?;
    ensure!(unknown.code() == "ERR_LOCK_STORE_NOT_FOUND", "{unknown:?}");
    ensure!(node.get("/v1.0/state/statestore/k")?.json() == 2);
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_session_kept_by_heartbeats_holds_many_locks() -> Result<()> {
    let data = Folder::new("locks-sessions")?;
    let one = sidecar("one", &data)?;
    let other = sidecar("other", &data)?;
    let sessions = "/v1.0-alpha1/sessions/locks";
    let opened = one.post(sessions, &json!({ "name": "worker", "expiryInSeconds": 4.5 }))?.json();
    let id = opened["session"].as_str().context("no session")?.to_owned();
    let path = format!("{sessions}/{id}");
    let take = |node: &Node, resource: &str, more: &Value| -> Result<Value> {
        let mut asked = json!({ "resourceId": resource, "lockOwner": "w" });
        asked
            .as_object_mut()
            .context("no object")?
            .extend(more.as_object().cloned().unwrap_or_default());
        let answer = node.post("/v1.0-alpha1/lock/locks", &asked)?;
        ensure!(answer.status == 200, "taking the lock answered {answer:?}");
        Ok(answer.json())
    };
    for resource in ["a", "b"] {
        ensure!(take(&one, resource, &json!({ "session": id }))?["success"] == true);
    }
    // Longer than its lifetime, and heartbeats through the other process.
    let clock = Stopwatch::start();
    while clock.elapsed() < Duration::from_secs(5) {
        let renewed = other.post(&path, &json!({}))?;
        ensure!(renewed.status == 200, "{renewed:?}");
        thread::sleep(Duration::from_millis(300));
    }
    ensure!(take(&other, "a", &json!({ "expiryInSeconds": 9 }))?["success"] == false);
    let shown = other.get(&path)?.json();
    ensure!(
        shown["name"] == "worker" && shown["fencingToken"] == opened["fencingToken"],
        "{shown}"
    );

    // No heartbeat any more: both are free, and the session does not come back.
    for resource in ["a", "b"] {
        let next = take(&other, resource, &json!({ "expiryInSeconds": 9, "waitInSeconds": 20 }))?;
        ensure!(next["success"] == true, "{next}");
    }
    let late = one.post(&path, &json!({}))?;
    ensure!(late.status == 410 && late.code() == "ERR_SESSION_GONE", "{late:?}");
    let held = json!({ "resourceId": "c", "lockOwner": "w", "session": id });
    ensure!(one.post("/v1.0-alpha1/lock/locks", &held)?.code() == "ERR_SESSION_GONE");
    for odd in [json!({}), json!({ "expiryInSeconds": 0.1 }), json!({ "expiryInSeconds": -1 })] {
        let refused = one.post(sessions, &odd)?;
        ensure!(refused.code() == "ERR_MALFORMED_REQUEST", "{odd}: {refused:?}");
    }
    let both = json!({ "resourceId": "c", "lockOwner": "w", "session": id, "expiryInSeconds": 1 });
    ensure!(one.post("/v1.0-alpha1/lock/locks", &both)?.code() == "ERR_MALFORMED_REQUEST");
    one.assert_no_panic();
    other.assert_no_panic();
    Ok(())
}

#[test]
fn a_barrier_opens_for_all_at_once() -> Result<()> {
    let data = Folder::new("locks-barrier")?;
    let one = sidecar("one", &data)?;
    let other = sidecar("other", &data)?;
    let arrive = |node: &Node, party: &str, wait: f64| -> Result<Value> {
        let asked =
            json!({ "barrierId": "b", "party": party, "parties": 3, "waitInSeconds": wait });
        Ok(node.post("/v1.0-alpha1/barrier/locks", &asked)?.json())
    };
    ensure!(arrive(&one, "early", 0.05)? == json!({ "success": false }));
    thread::scope(|scope| -> Result<()> {
        let waiting = [("a", &one), ("b", &other)]
            .map(|(party, node)| scope.spawn(move || arrive(node, party, 30.0)));
        eventually("two at the barrier", || {
            let shown = one.get("/v1.0-alpha1/barrier/locks/b").ok()?.json();
            (shown["arrived"].as_array()?.len() == 2 && shown["parties"] == 3).then_some(())
        });
        let last = arrive(&one, "c", 30.0)?;
        ensure!(last["success"] == true && last["place"] == 2, "{last}");
        for one in waiting {
            let passed = one.join().map_err(|_| anyhow::anyhow!("a party panicked"))??;
            ensure!(passed["generation"] == last["generation"], "{passed}");
        }
        Ok(())
    })?;
    one.assert_no_panic();
    other.assert_no_panic();
    Ok(())
}

#[test]
fn a_command_runs_under_a_lock_and_ends_with_it() -> Result<()> {
    let data = Folder::new("locks-commands")?;
    let node = sidecar("commands", &data)?;
    let which = ["locks", "job"];
    let printed =
        stdout_of(&node, &["lock", "take", "locks", "job", "--owner", "a", "--ttl", "60"])?;
    let first: u64 = printed.trim().parse().context(printed)?;
    let refused = run(&node, &["lock", "take", "locks", "job", "--owner", "b"])?;
    ensure!(refused.status.code() == Some(4), "ended with {}", refused.status);
    let status = stdout_of(&node, &["lock", "status", "locks", "job"])?;
    ensure!(status.contains("holds exclusive") && status.contains(&first.to_string()), "{status}");
    stdout_of(&node, &["lock", "release", "locks", "job", "--owner", "a"])?;

    // The command gets the fencing token, and its exit code is passed through.
    let script = "echo $OUTRIGGER_FENCING_TOKEN; exit 9";
    let ran = run(&node, &["lock", "run", "locks", "job", "--", "/bin/sh", "-c", script])?;
    let token: u64 = String::from_utf8_lossy(&ran.stdout).trim().parse()?;
    ensure!(ran.status.code() == Some(9) && token > first, "{ran:?}");
    ensure!(holder(&node)?.is_null(), "the lock is kept after its command");

    // Two candidates run an election; the leader's lock is force-released, and the other leads.
    let lead = |name: &str| {
        let script = format!("echo {name} $OUTRIGGER_FENCING_TOKEN >> led; exec sleep 60");
        let owner = ["--owner", name, "--ttl", "3"];
        let line = [&["elect"][..], &which[..], &owner[..], &["--", "/bin/sh", "-c", &script][..]]
            .concat();
        // After a failure, a candidate that held the output of the tests would keep their runner waiting.
        anyhow::Ok(command(&node, &line)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?)
    };
    let led = || -> Vec<String> {
        let text = std::fs::read_to_string(node.home.join("led")).unwrap_or_default();
        text.lines().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect()
    };
    let mut one = lead("one")?;
    eventually("the first leader", || (led() == ["one"]).then_some(()));
    let mut two = lead("two")?;
    eventually("the other one in line", || (waiting(&node) == ["two"]).then_some(()));
    stdout_of(&node, &["lock", "release", "locks", "job", "--force"])?;
    eventually("the second leader", || (led() == ["one", "two"]).then_some(()));
    eventually("the first one in line", || (waiting(&node) == ["one"]).then_some(()));
    // The second leader is stopped gracefully, and hands over at once.
    let stop = |child: &std::process::Child| -> Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM)?)
    };
    stop(&two)?;
    eventually("the first one again", || (led() == ["one", "two", "one"]).then_some(()));
    stop(&one)?;
    ensure!(one.wait()?.code() == Some(143) && two.wait()?.code() == Some(143));
    ensure!(holder(&node)?.is_null());
    node.assert_no_panic();
    Ok(())
}

#[test]
fn the_children_of_a_command_end_when_the_holder_of_its_lock_is_killed() -> Result<()> {
    let data = Folder::new("locks-children")?;
    let node = sidecar("commands", &data)?;
    // The first pause lets `lock run` finish starting the command.
    let script = "sleep 1; (trap ': >ended' TERM; sleep 60 & : >began; wait) & wait";
    let mut line = command(&node, &["lock", "run", "locks", "job", "--", "/bin/sh", "-c", script])?;
    let mut holder = line.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    eventually("the child", || node.home.join("began").exists().then_some(()));
    holder.kill()?;
    holder.wait()?;
    eventually("the end of the child", || node.home.join("ended").exists().then_some(()));
    Ok(())
}

/// A candidate of an election. Once it leads, it writes its worker's process id into the file `NAME`, and creates `overlap` if the
/// worker of `first` still runs. Its health check fails while the file `NAME.sick` exists.
struct Candidate(std::process::Child);

impl Candidate {
    fn start(node: &Node, name: &str, ttl: &str) -> Result<Self> {
        // The worker needs a moment to end, and its wrapper does not wait for it.
        let script = format!(
            "ps -o state= -p \"$(cat first)\" | grep -qv Z && : >overlap; \
             (trap 'sleep 0.3; exit' TERM; sleep 60 & wait) & echo $! >{name}.new; mv {name}.new {name}; wait"
        );
        let check = format!("test ! -e {name}.sick && : >{name}.checked");
        let flags = ["--owner", name, "--ttl", ttl, "--hang-timeout", "2s", "--health-cmd", &check];
        let line =
            [&["elect", "locks", "job"][..], &flags[..], &["--", "/bin/sh", "-c", &script][..]];
        let mut command = command(node, &line.concat())?;
        command.env("PATH", "/usr/bin:/bin").stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn()?))
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.0.id())?), signal)?)
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn until_file(node: &Node, name: &str) {
    eventually(name, || node.home.join(name).exists().then_some(()));
}

#[test]
fn a_hung_leader_is_gone_before_the_next_one_starts() -> Result<()> {
    let data = Folder::new("locks-hung")?;
    let node = sidecar("commands", &data)?;
    let _first = Candidate::start(&node, "first", "15")?;
    until_file(&node, "first.checked");
    let _second = Candidate::start(&node, "second", "15")?;
    eventually("the other one in line", || (waiting(&node) == ["second"]).then_some(()));

    std::fs::write(node.home.join("first.sick"), "")?;
    until_file(&node, "second");
    ensure!(!node.home.join("overlap").exists(), "two leaders have run at once");
    eventually("the first one in line", || (waiting(&node) == ["first"]).then_some(()));
    Ok(())
}

#[test]
fn the_command_of_a_paused_candidate_is_killed_before_its_lock_expires() -> Result<()> {
    let data = Folder::new("locks-paused")?;
    let node = sidecar("commands", &data)?;
    let first = Candidate::start(&node, "first", "4")?;
    until_file(&node, "first.checked");
    let _second = Candidate::start(&node, "second", "15")?;
    eventually("the other one in line", || (waiting(&node) == ["second"]).then_some(()));

    first.signal(Signal::SIGSTOP)?;
    until_file(&node, "second");
    ensure!(!node.home.join("overlap").exists(), "two leaders have run at once");
    first.signal(Signal::SIGCONT)?;
    eventually("the first one in line", || (waiting(&node) == ["first"]).then_some(()));
    Ok(())
}

#[test]
fn a_command_stops_its_own_workers_and_the_rest_gets_sigterm_after_it() -> Result<()> {
    let data = Folder::new("locks-workers")?;
    let node = sidecar("commands", &data)?;
    // With `set -m`, the worker has a process group of its own.
    let script = "set -m; (trap 'echo worker >>order; exit' TERM; : >started; sleep 60 & wait) & \
                  trap 'sleep 0.5; echo command >>order; exit' TERM; : >ready; wait";
    let line = ["lock", "run", "locks", "job", "--", "/bin/bash", "-c", script];
    let mut holder = command(&node, &line)?.env("PATH", "/usr/bin:/bin").spawn()?;
    until_file(&node, "started");
    until_file(&node, "ready");

    kill(Pid::from_raw(i32::try_from(holder.id())?), Signal::SIGTERM)?;
    holder.wait()?;
    let order = std::fs::read_to_string(node.home.join("order"))?;
    ensure!(order == "command\nworker\n", "{order}");
    Ok(())
}

#[test]
fn a_command_that_never_gets_healthy_fails_and_frees_its_lock() -> Result<()> {
    let data = Folder::new("locks-unhealthy")?;
    let node = sidecar("commands", &data)?;
    let app = App::start(|_| Reply::status(503))?;
    let url = format!("127.0.0.1:{}/healthz", app.port);
    let flags = ["--health-url", &url, "--start-timeout", "1s"];
    let line = [&["lock", "run", "locks", "job"][..], &flags[..], &["--", "/bin/sleep", "60"][..]];
    let ran = run(&node, &line.concat())?;
    let complaint = String::from_utf8_lossy(&ran.stderr);
    ensure!(ran.status.code() == Some(7) && complaint.contains("OUTR-0065"), "{ran:?}");
    ensure!(holder(&node)?.is_null(), "the lock is kept after its command");
    Ok(())
}

#[test]
fn dead_processes_lose_their_locks_and_queue_positions() -> Result<()> {
    let data = Folder::new("locks-dead")?;
    let one = sidecar("one", &data)?;
    // The process that holds the folder, a lock holder and a waiter die; the rest continues.
    let dies = sidecar("dies", &data)?;
    ensure!(take(&dies, "a", &json!({ "expiryInSeconds": 2 }))?["success"] == true);
    let clock = Stopwatch::start();
    let port = dies.ports.http;
    thread::scope(|scope| -> Result<()> {
        let lost = scope.spawn(|| wait_at_dying_runtime(port));
        eventually("the first in line", || (waiting(&one) == ["lost"]).then_some(()));
        let in_line = scope.spawn(|| take(&one, "b", &json!({ "waitInSeconds": 60 })));
        eventually("the second in line", || (waiting(&one).len() == 2).then_some(()));
        dies.signal(nix::sys::signal::Signal::SIGKILL)?;
        drop(lost.join());
        let held = in_line.join().map_err(|_| anyhow::anyhow!("the one in line panicked"))??;
        ensure!(held["success"] == true, "{held}");
        Ok(())
    })?;
    ensure!(holder(&one)?["lockOwner"] == "b", "{}", holder(&one)?);
    // The holder's lifetime, plus that of the lock granted to the dead waiter.
    ensure!(clock.elapsed() < Duration::from_secs(20), "took {:?}", clock.elapsed());
    one.assert_no_panic();
    Ok(())
}

/// Waits for the lock at a runtime that is about to die.
fn wait_at_dying_runtime(port: u16) -> Result<()> {
    let asked = json!({
        "resourceId": "job", "lockOwner": "lost", "expiryInSeconds": 2, "waitInSeconds": 10,
    });
    let body = serde_json::to_vec(&asked)?;
    drop(http::send(port, "POST", "/v1.0-alpha1/lock/locks", &[], &body));
    Ok(())
}
