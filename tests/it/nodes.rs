//! Processes that share a data folder track each other: a silent process gets no calls, one that announces a weight
//! gets that share, and every process sees the registry.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// An app that responds with its name.
fn named(name: &'static str) -> Result<App> {
    App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&json!([])),
        _ => Reply::json(&json!(name)),
    })
}

fn twin(data: &Folder, app: &App, zone: &str) -> Result<Node> {
    let start = Start::sidecar("twin").data(data.path()).app_port(app.port);
    start.flag("--app-zone", zone).flag("--app-version", "7").ready()
}

/// How many of `calls` calls through `node` each instance handles.
fn answers(node: &Node, calls: u32) -> Result<BTreeMap<String, u32>> {
    answers_to(node, calls, &[])
}

fn answers_to(node: &Node, calls: u32, headers: &[(&str, &str)]) -> Result<BTreeMap<String, u32>> {
    let mut answers = BTreeMap::new();
    for _ in 0..calls {
        let answer = node.send("GET", "/v1.0/invoke/twin/method/who", headers, b"")?;
        ensure!(answer.status == 200, "{answer:?}");
        *answers.entry(answer.json().as_str().unwrap_or_default().to_owned()).or_default() += 1;
    }
    Ok(answers)
}

/// The registry entry of the twin of process `of`, as `node` reads it.
fn registered(node: &Node, of: &Node) -> Value {
    let all = node.get("/v1.0-alpha1/registry/twin").map(|answer| answer.json());
    let all = all.unwrap_or_default()["instances"].take();
    let found = all.as_array().into_iter().flatten().find(|one| one["pid"] == of.pid());
    found.cloned().unwrap_or_default()
}

fn announce(node: &Node, entry: &str, value: &str) -> Result<u16> {
    Ok(node.send("PUT", &format!("/v1.0/metadata/{entry}"), &[], value.as_bytes())?.status)
}

#[test]
fn a_stopped_process_gets_no_calls_and_comes_back_by_itself() -> Result<()> {
    let data = Folder::new("nodes-stopped")?;
    let caller = Start::sidecar("caller").data(data.path()).ready()?;
    let left = named("left")?;
    let right = named("right")?;
    let one = twin(&data, &left, "")?;
    let other = twin(&data, &right, "")?;
    eventually("both to be called", || (answers(&caller, 4).ok()?.len() == 2).then_some(()));
    // Wait for a heartbeat, so that the failure detector has an interval to compare with.
    eventually("the twin to be heard", || {
        registered(&caller, &one)["clockSkewMs"].is_number().then_some(())
    });

    one.signal(Signal::SIGSTOP)?;
    eventually("silence to be noticed", || {
        (registered(&caller, &one)["health"] == "silent").then_some(())
    });
    ensure!(answers(&caller, 20)? == BTreeMap::from([("right".to_owned(), 20)]));
    ensure!(registered(&caller, &other)["health"] == "ready");

    one.signal(Signal::SIGCONT)?;
    eventually("it to be called again", || (answers(&caller, 4).ok()?.len() == 2).then_some(()));
    ensure!(registered(&caller, &one)["suspicions"] == 1);
    Ok(())
}

#[test]
fn weights_zones_and_readiness_hold() -> Result<()> {
    let data = Folder::new("nodes-weights")?;
    let caller = Start::sidecar("caller").data(data.path()).flag("--app-zone", "west").ready()?;
    let near = named("near")?;
    let far = named("far")?;
    let one = twin(&data, &near, "west")?;
    let other = twin(&data, &far, "east")?;
    eventually("both to be registered", || {
        [&one, &other]
            .into_iter()
            .all(|twin| registered(&caller, twin)["version"] == "7")
            .then_some(())
    });
    ensure!(answers(&caller, 10)? == BTreeMap::from([("near".to_owned(), 10)]));

    // A value that the instance announces itself holds from then on; waiting clients are notified.
    let before = caller.get("/v1.0-alpha1/registry")?.json()["revision"].clone();
    ensure!(announce(&one, "outrigger.ready", "false")? == 204);
    let change = caller.get(&format!("/v1.0-alpha1/registry?after={before}&waitInSeconds=10"))?;
    ensure!(change.json()["revision"] != before);
    eventually("the far one to take over", || {
        (answers(&caller, 4).ok()? == BTreeMap::from([("far".to_owned(), 4)])).then_some(())
    });
    ensure!(registered(&caller, &one)["health"] == "unready");
    ensure!(announce(&one, "outrigger.ready", "true")? == 204);
    ensure!(
        announce(&other, "outrigger.zone", "west")? == 204
            && announce(&other, "outrigger.weight", "4")? == 204
    );
    eventually("four of five calls to go to the heavier one", || {
        let answers = answers(&caller, 20).ok()?;
        (15..=17).contains(answers.get("far")?).then_some(())
    });

    // The instance announces that one capability is not ready: only calls that need it go elsewhere.
    ensure!(announce(&other, "outrigger.ready.pay", "false")? == 204);
    eventually("the other one to be paid", || {
        let paid = answers_to(&caller, 4, &[("outrigger-needs", "pay")]).ok()?;
        (paid == BTreeMap::from([("near".to_owned(), 4)])).then_some(())
    });
    ensure!(answers(&caller, 20)?.contains_key("far"));

    // A rejected announcement changes nothing.
    let before = registered(&other, &other);
    ensure!(announce(&other, "outrigger.weight", "heavy")? == 400);
    ensure!(announce(&other, "outrigger.colour", "red")? == 400);
    ensure!(announce(&other, "much", &"x".repeat(20_000))? == 413);
    ensure!(registered(&other, &other) == before);
    Ok(())
}
