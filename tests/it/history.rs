//! The fate of every event, while the runtimes of an app are killed repeatedly.
//!
//! Two runtimes with one data folder serve instances of one app. Publishers resend unacknowledged events, and sometimes
//! acknowledged ones. The app changes its state in a transaction with the event's id, so each event must take effect
//! once, and the events of a key in order: a number that grows by one each time. `cargo xtask torture` runs the long
//! form.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Folder, Node, Start,
    app::{App, Incoming, Reply, subscriptions},
    http, wait,
};
use serde_json::json;
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
    thread,
    time::Duration,
};

const KEYS: [&str; 4] = ["ann", "bob", "cid", "dan"];
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// An instance of the app and its runtime.
struct Instance {
    app: App,
    node: Node,
}

/// The violations found.
type Violations = Arc<Mutex<Vec<String>>>;

impl Instance {
    fn start(data: &Folder, violations: &Violations) -> Result<Self> {
        let port = Arc::new(AtomicU16::new(0));
        let violations = Arc::clone(violations);
        let runtime = Arc::clone(&port);
        let listed = subscriptions("pubsub", &["history"]);
        let app = App::start(move |incoming| match incoming.path.as_str() {
            "/dapr/subscribe" => Reply::json(&listed),
            "/on/history" => {
                let handled = handle(incoming, runtime.load(Ordering::Acquire), &violations);
                Reply::verdict(if handled.is_ok() { "SUCCESS" } else { "RETRY" })
            }
            _ => Reply::status(404),
        })?;
        let node = sidecar(data, &app).launch()?;
        port.store(node.ports.http, Ordering::Release);
        Ok(Self { app, node })
    }
}

fn sidecar(data: &Folder, app: &App) -> Start {
    Start::sidecar("history").app_port(app.port).components().data(data.path())
}

/// Stores the event's number as the last one of its key, unless it is a duplicate.
fn handle(incoming: &Incoming, port: u16, violations: &Violations) -> Result<()> {
    let event = incoming.json();
    let key = event["data"]["key"].as_str().context("no key")?;
    let number = event["data"]["number"].as_u64().context("no number")?;
    let last = http::send(port, "GET", &format!("/v1.0/state/statestore/{key}"), &[], b"")?;
    ensure!(last.status == 200 || last.status == 204, "{last:?}");
    let mut set =
        json!({ "key": key, "value": number, "options": { "concurrency": "first-write" } });
    if let Some(etag) = last.header("etag") {
        set["etag"] = etag.into();
    }
    let body = json!({
        "operations": [{ "operation": "upsert", "request": set }],
        "metadata": { "inboxId": event["id"] },
    });
    let path = "/v1.0/state/statestore/transaction";
    let done = http::send(port, "POST", path, &JSON, body.to_string().as_bytes())?;
    ensure!(done.status == 204, "{done:?}");
    let expected = last.json().as_u64().map_or(0, |last| last + 1);
    if done.header("outrigger-already-done").is_none() && number != expected {
        let text = format!("{key}: {number} where {expected} was next");
        violations.lock().unwrap_or_else(PoisonError::into_inner).push(text);
    }
    Ok(())
}

/// Publishes events until `over` is set; returns their number.
fn publish(key: &str, ports: [u16; 2], over: &AtomicBool) -> u64 {
    let send = |number: u64, port| {
        let path = format!(
            "/v1.0/publish/pubsub/history?metadata.partitionKey={key}&metadata.messageId={key}-{number}"
        );
        let body = json!({ "key": key, "number": number }).to_string();
        let answer = http::send(port, "POST", &path, &JSON, body.as_bytes());
        answer.is_ok_and(|answer| answer.status == 204)
    };
    let mut number = 0;
    while !over.load(Ordering::Acquire) {
        let mut turn = usize::try_from(number % 2).unwrap_or(0);
        while !send(number, ports[turn]) {
            turn = 1 - turn;
            thread::sleep(Duration::from_millis(5));
        }
        if number % 5 == 4 {
            // Resend an earlier event. The response does not matter: the topic already has it.
            send(number - number % 4, ports[1 - turn]);
        }
        number += 1;
    }
    number
}

fn kill_repeatedly(rounds: usize) -> Result<()> {
    let data = Folder::new("history")?;
    let violations = Violations::default();
    let over = AtomicBool::new(false);
    let mut instances =
        [Instance::start(&data, &violations)?, Instance::start(&data, &violations)?];
    for instance in &mut instances {
        instance.node.wait_ready()?;
    }
    let ports = [0, 1].map(|number: usize| instances[number].node.ports.http);
    let published = thread::scope(|scope| {
        let over = &over;
        let publishers = KEYS.map(|key| scope.spawn(move || publish(key, ports, over)));
        let killed = (0..rounds).try_for_each(|round| {
            thread::sleep(Duration::from_millis(100 + (round as u64 * 137) % 500));
            let Instance { app, node } = &mut instances[round % 2];
            node.kill()?;
            *node = sidecar(&data, app).ports(node.ports).ready()?;
            Ok::<_, anyhow::Error>(())
        });
        over.store(true, Ordering::Release);
        killed.map(|()| publishers.map(|publisher| publisher.join().unwrap_or(0)))
    })?;
    for (key, count) in KEYS.iter().zip(published) {
        ensure!(count > 0, "nothing was published for {key}");
        let path = format!("/v1.0/state/statestore/{key}");
        let last = || instances[0].node.get(&path).ok()?.json().as_u64();
        wait::within(Duration::from_secs(60), &format!("{count} events of {key}"), || {
            (last() == Some(count - 1)).then_some(())
        });
    }
    let violations = violations.lock().unwrap_or_else(PoisonError::into_inner);
    ensure!(violations.is_empty(), "{violations:?}; the folder: {}", data.path().display());
    instances.iter().for_each(|instance| instance.node.assert_no_panic());
    Ok(())
}

#[test]
fn each_event_has_its_effect_once_and_in_order() -> Result<()> {
    kill_repeatedly(4)
}

#[test]
#[ignore = "a minute: `cargo xtask torture`"]
fn fifty_kills_change_no_history() -> Result<()> {
    let rounds = std::env::var("OUTRIGGER_ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
    kill_repeatedly(rounds.unwrap_or(50))
}
