//! The companion is killed under load.

use super::{post, sidecar};
use anyhow::{Context, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{
    App, Node, eventually,
    servers::System,
    wait::{self, Stopwatch, WaitLimit},
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

const KILLS: usize = 3;
const CLIENTS: usize = 4;
const ORDERS_BETWEEN_KILLS: usize = 40;

/// Clients save and publish numbered orders, and note which requests were acknowledged.
#[derive(Default)]
struct Load {
    next: AtomicU64,
    is_over: AtomicBool,
    saved: Mutex<BTreeSet<u64>>,
    published: Mutex<BTreeSet<u64>>,
}

impl Load {
    fn run(&self, node: &Node) {
        let limit = WaitLimit::of(wait::SOON * 10);
        while !self.is_over.load(Ordering::Relaxed) && !limit.is_over() {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if post(node, "/v1.0/state/db", &json!([{"key": number.to_string(), "value": number}]))
                .is_ok()
            {
                self.saved.lock().unwrap().insert(number);
            }
            if post(node, "/v1.0/publish/pubsub/orders", &json!({"number": number})).is_ok() {
                self.published.lock().unwrap().insert(number);
            }
            limit.pause();
        }
    }

    /// Waits until `count` orders that start from now on are saved and delivered.
    fn wait_for_progress(&self, app: &App, count: usize) -> Result<()> {
        let first = self.next.load(Ordering::Relaxed);
        let progress = wait::poll(wait::SOON * 2, || {
            let saved = self.saved.lock().unwrap().range(first..).count();
            (saved.min(delivered(app).range(first..).count()) >= count).then_some(())
        });
        progress.context("work does not go on")
    }
}

fn delivered(app: &App) -> BTreeSet<u64> {
    app.bodies("/on/orders").iter().filter_map(|event| event["data"]["number"].as_u64()).collect()
}

/// The companion is the only child of a sidecar.
fn kill_companion(node: &Node) -> Result<()> {
    let children = Command::new("pgrep").args(["-P", &node.pid().to_string()]).output()?;
    let pid =
        String::from_utf8(children.stdout)?.trim().parse().context("not exactly one child")?;
    Ok(kill(Pid::from_raw(pid), Signal::SIGKILL)?)
}

fn loses_nothing(files: &[String]) -> Result<()> {
    let app = App::subscriber("pubsub", &["orders"])?;
    let node = sidecar(files)?.app_port(app.port).ready()?;
    // These brokers keep messages only for subscriptions that exist.
    eventually("the subscription", || {
        post(&node, "/v1.0/publish/pubsub/orders", &json!({})).ok()?;
        app.bodies("/on/orders").pop()
    });
    let load = Load::default();
    let pauses = thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| load.run(&node));
        }
        let pause = |_| {
            load.wait_for_progress(&app, ORDERS_BETWEEN_KILLS)?;
            kill_companion(&node)?;
            let killed = Stopwatch::start();
            load.wait_for_progress(&app, 1)?;
            Ok(killed.elapsed())
        };
        let pauses: Result<Vec<_>> = (0..KILLS).map(pause).collect();
        load.is_over.store(true, Ordering::Relaxed);
        pauses.with_context(|| node.log())
    })?;
    let saved = load.saved.into_inner().unwrap();
    for number in &saved {
        assert_eq!(node.get(&format!("/v1.0/state/db/{number}"))?.json(), *number);
    }
    let published = load.published.into_inner().unwrap();
    wait::within(wait::SOON * 3, "every acknowledged event", || {
        published.is_subset(&delivered(&app)).then_some(())
    });
    eprintln!(
        "{} saves and {} events, none lost; pauses after a kill: {pauses:.2?}",
        saved.len(),
        published.len()
    );
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn with_mariadb_and_mosquitto() -> Result<()> {
    let store = System::mariadb()?;
    let broker = System::mosquitto()?;
    loses_nothing(&[
        store.component("db", "state.mysql", &[]),
        broker.component("pubsub", "pubsub.mqtt3", &[]),
    ])
}

#[test]
#[ignore = "needs the companion"]
fn with_mongodb_and_sqs() -> Result<()> {
    let store = System::mongodb()?;
    let broker = System::moto()?;
    loses_nothing(&[
        store.component("db", "state.mongodb", &[]),
        broker.component("pubsub", "pubsub.aws.snssqs", &[]),
    ])
}
