//! Groups with real workers: the example's, one killed and one paused; and the calls around them.

use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{Folder, Node, Start, eventually, tools};
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};

const GROUP: &str = "/v1.0-alpha1/groups/lockstore/orders";

/// A worker of the example, ended with the test.
struct Worker(Child);

impl Worker {
    fn start(node: &Node, name: &str) -> Result<Self> {
        let program = tools::root().join("examples/07-shared-work/worker.py");
        let mut command = Command::new("python3");
        command.arg(program).arg(name).env("DAPR_HTTP_PORT", node.ports.http.to_string());
        Ok(Self(command.stderr(Stdio::null()).spawn()?))
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.0.id())?), signal)?)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// How many slots each member has, by name.
fn shares(node: &Node) -> Vec<(String, u64)> {
    let reply = node.get(GROUP).map(|answer| answer.json()).unwrap_or_default();
    let members = reply["members"].as_array().cloned().unwrap_or_default();
    let share = |member: &Value| {
        (
            member["member"].as_str().unwrap_or_default().to_owned(),
            member["slots"].as_u64().unwrap_or(0),
        )
    };
    members.iter().map(share).collect()
}

fn wait_for(node: &Node, expected: &[(&str, u64)]) {
    let expected: Vec<_> =
        expected.iter().map(|(name, slots)| ((*name).to_owned(), *slots)).collect();
    eventually(&format!("{expected:?}"), || (shares(node) == expected).then_some(()));
}

/// The first slot of `member`.
fn slot_of(node: &Node, member: &str) -> Result<Value> {
    let reply = node.get(GROUP)?.json();
    let slots = reply["slots"].as_array().cloned().unwrap_or_default();
    let own = slots.into_iter().find(|slot| slot["member"] == member);
    own.ok_or_else(|| anyhow::anyhow!("{member} has nothing: {reply}"))
}

#[test]
fn killed_and_paused_workers_lose_their_slots_and_are_fenced() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let ann = Worker::start(&node, "ann")?;
    let bob = Worker::start(&node, "bob")?;
    let _cid = Worker::start(&node, "cid")?;
    wait_for(&node, &[("ann", 4), ("bob", 4), ("cid", 4)]);

    ann.signal(Signal::SIGKILL)?;
    wait_for(&node, &[("bob", 6), ("cid", 6)]);

    let write = |slot: &Value, value: &str| {
        let body = serde_json::to_vec(&json!([{ "key": "k", "value": value }]))?;
        let fence = slot["fence"].as_str().unwrap_or_default();
        node.send("POST", "/v1.0/state/statestore", &[("if-fence", fence)], &body)
    };
    let before = slot_of(&node, "bob")?;
    ensure!(write(&before, "in time")?.status == 204);
    bob.signal(Signal::SIGSTOP)?;
    wait_for(&node, &[("cid", 12)]);
    let late = write(&before, "late")?;
    ensure!(late.status == 412 && late.code() == "ERR_STATE_FENCED", "{late:?}");
    ensure!(node.get("/v1.0/state/statestore/k")?.json() == "in time");

    // The worker resumes, learns of its loss, and joins again with a new epoch.
    bob.signal(Signal::SIGCONT)?;
    wait_for(&node, &[("bob", 6), ("cid", 6)]);
    let after = slot_of(&node, "bob")?;
    ensure!(after["epoch"].as_u64() > before["epoch"].as_u64(), "{after}");
    ensure!(write(&before, "late")?.status == 412);
    ensure!(write(&after, "again")?.status == 204);
    node.assert_no_panic();
    Ok(())
}

fn cli(node: &Node, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(tools::binary()?);
    command.args(arguments).env_clear().env("HOME", node.home.path());
    let output = command.env("DAPR_HTTP_PORT", node.ports.http.to_string()).output()?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?} ended with {}: {complaint}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn members_of_two_runtimes_share_and_hand_over() -> Result<()> {
    let data = Folder::new("groups")?;
    let [one, other] = [(); 2].map(|()| Start::sidecar("shop").data(data.path()).ready());
    let one = one?;
    let other = other?;
    let join = |node: &Node, more: Value| {
        let mut asked = json!({ "slots": 2, "lifetimeInSeconds": 60, "waitInSeconds": 20 });
        if let (Some(asked), Value::Object(more)) = (asked.as_object_mut(), more) {
            asked.extend(more);
        }
        node.post(&format!("{GROUP}/join"), &asked)
    };
    let a = join(&one, json!({ "member": "a" }))?.json();
    ensure!(a["start"].as_array().map(Vec::len) == Some(2) && a["slots"] == 2, "{a}");
    // A second member joins; the first finishes one slot, and releases it by no longer listing it.
    let second = std::thread::scope(|scope| -> Result<Value> {
        let coming = scope.spawn(|| join(&other, json!({ "member": "b" })));
        let asked = json!({ "member": "a", "session": a["session"], "running": a["start"] });
        let reply = join(&one, asked)?.json();
        ensure!(reply["drain"].as_array().map(Vec::len) == Some(1), "{reply}");
        let release = json!({ "session": a["session"], "slot": reply["drain"][0]["slot"] });
        let released = one.post(&format!("{GROUP}/release"), &release)?.json();
        ensure!(released["released"] == true, "{released}");
        let b = coming.join().map_err(|_| anyhow::anyhow!("the second one panicked"))??.json();
        ensure!(b["start"][0]["slot"] == reply["drain"][0]["slot"], "{b}");
        ensure!(b["start"][0]["epoch"].as_u64() > reply["drain"][0]["epoch"].as_u64(), "{b}");
        Ok(b)
    })?;

    let owner = cli(&one, &["group", "status", "orders", "--key", "order-17", "-o", "json"])?;
    let owner: Value = serde_json::from_str(&owner)?;
    // zlib.crc32(b"order-17") * 2 >> 32
    ensure!(owner[0]["slot"] == 0, "{owner}");
    ensure!(cli(&one, &["group", "resize", "orders", "4", "-o", "name"])?.lines().count() == 4);
    ensure!(cli(&one, &["group", "members", "orders", "-o", "name"])? == "a\nb\n");

    // A name belongs to one worker: a new worker takes it over, and the previous one is notified.
    ensure!(join(&other, json!({ "member": "a" }))?.json()["start"].is_array());
    let replaced = join(&one, json!({ "member": "a", "session": a["session"] }))?;
    ensure!(
        replaced.status == 409 && replaced.code() == "ERR_GROUP_MEMBER_REPLACED",
        "{replaced:?}"
    );

    let session = json!({ "session": second["session"] });
    ensure!(one.post(&format!("{GROUP}/leave"), &session)?.json()["left"] == true);
    let over = one.post(&format!("{GROUP}/release"), &json!({ "session": "x", "slot": 0 }))?;
    ensure!(over.code() == "ERR_GROUP_SESSION_OVER", "{over:?}");
    let nowhere = one.get("/v1.0-alpha1/groups/lockstore/nobody")?;
    ensure!(nowhere.status == 404 && nowhere.code() == "ERR_GROUP_NOT_FOUND", "{nowhere:?}");
    for odd in [
        json!({}),
        json!({ "member": "" }),
        json!({ "member": "m", "slots": 0 }),
        json!({ "member": "m", "slots": -1 }),
        json!({ "member": "m", "capacity": 0 }),
        json!({ "member": "m", "lifetimeInSeconds": -1 }),
        json!({ "member": "m", "lifetimeInSeconds": 0.01 }),
        json!({ "member": "m", "running": [{ "slot": 1 }] }),
    ] {
        let answer = one.post("/v1.0-alpha1/groups/lockstore/nobody/join", &odd)?;
        ensure!(answer.code() == "ERR_MALFORMED_REQUEST", "{odd}: {answer:?}");
    }
    ensure!(one.get("/v1.0-alpha1/groups/lockstore/nobody")?.status == 404);
    one.assert_no_panic();
    other.assert_no_panic();
    Ok(())
}
