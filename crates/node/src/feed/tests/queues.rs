//! New pods that learn of a change before the running ones do.
#![cfg(feature = "redis")]

use super::{ALLOW_LEFTOVERS, NO_RELOAD, Pod, TIMEOUT, component};
use crate::other_runtimes::Others;
use http::Method;
use outrigger_changes::{
    ledger::{Ledger, queue_id},
    review::{self, Outside},
};
use outrigger_command::client::Client;
use outrigger_kernel::Deadline;
use outrigger_server::Components;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::net::TcpSocket;

const OUTBOX: [(&str, &str); 2] =
    [("outboxPublishPubsub", "events"), ("outboxPublishTopic", "orders")];

/// A Redis that is down: its port refuses connections.
pub(super) struct Redis(TcpSocket);

impl Redis {
    pub(super) fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    pub(super) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }

    pub(super) fn spec(&self, type_name: &str, settings: &[(&str, &str)]) -> Value {
        let host = self.address();
        spec(type_name, &[settings, &[("redisHost", host.as_str())]].concat())
    }
}

pub(super) fn spec(type_name: &str, settings: &[(&str, &str)]) -> Value {
    let entries = settings.iter().map(|(name, value)| json!({ "name": name, "value": value }));
    json!({ "type": type_name, "metadata": Vec::from_iter(entries) })
}

impl Pod {
    pub(super) async fn post(&self, path: &str, body: Value) {
        let port = self.node.sidecars()[0].ports().http;
        let client = Client::new(port, None, TIMEOUT, Arc::clone(&self.node.world));
        let headers = [("content-type", "application/json")];
        let response = client.send(Method::POST, path, &headers, body.to_string()).await;
        response.unwrap().success(path).unwrap();
    }

    /// Does what the first pod of a rollout does once the queues of this one are empty.
    async fn release_queues(&self) {
        let app = self.app();
        let components = self.node.local_hosts()[0].components.load_full();
        let queues = app.open_queues(&components);
        let ids = Vec::from_iter(queues.iter().filter_map(|it| queue_id(app.name, &it.queue)));
        assert!(!ids.is_empty());
        Ledger(&app).release(&ids).await.unwrap();
    }

    pub(super) async fn until_queue_is_stored(&self) {
        let app = self.app();
        let world = &*self.node.world;
        let deadline = Deadline::after(world, TIMEOUT);
        let none = Components::default();
        let others = Others { node: &self.node, app: app.name };
        let removal = || review::from_outside(&app, Outside::new(&none, &others));
        while removal().await.unwrap().steps.iter().all(|it| it.backlog().is_none()) {
            assert!(!deadline.expired(world.mono()));
            world.sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test]
async fn a_new_pod_keeps_an_outbox_that_has_events() {
    let folder = tempfile::tempdir().unwrap();
    let redis = Redis::new();
    let broker = component("events", &[(1, &redis.spec("pubsub.redis", &[]))]);
    let old = spec("state.outrigger", &OUTBOX);
    let mut first = Pod::among(folder.path(), "first", NO_RELOAD);
    first.send(&[&broker, &component("a", &[(1, &old)])]).await;
    first.register().await;
    let save = json!({ "operation": "upsert", "request": { "key": "k", "value": 1 } });
    first.post("/v1.0/state/a/transaction", json!({ "operations": [save] })).await;
    first.until_queue_is_stored().await;

    let mut new = Pod::among(folder.path(), "new", &[]);
    assert!(new.send(&[&broker]).await.waits.unwrap().contains("outbox may wait in a"));
    let changed = component("a", &[(2, &spec("state.outrigger", &[])), (1, &old)]);
    let report = new.send(&[&broker, &changed]).await;
    assert!(report.refusals["Component/a"].contains("would leave them behind"), "{report:?}");
    assert_eq!(new.generation("a"), 1);
}

#[tokio::test]
async fn an_aborted_rollout_does_not_let_the_next_one_leave_events_behind() {
    for is_undone in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let redis = Redis::new();
        let broker = component("events", &[(1, &redis.spec("pubsub.redis", &[]))]);
        let store = component("a", &[(1, &spec("state.outrigger", &OUTBOX))]);
        let mut first = Pod::among(folder.path(), "first", NO_RELOAD);
        first.send(&[&broker, &store]).await;
        first.send(&[&broker]).await;
        first.release_queues().await;

        // Either the record or the running pod stops the next rollout.
        if is_undone {
            first.send(&[&broker, &store]).await;
        } else {
            first.register().await;
        }
        let save = json!({ "operation": "upsert", "request": { "key": "k", "value": 1 } });
        first.post("/v1.0/state/a/transaction", json!({ "operations": [save] })).await;
        first.until_queue_is_stored().await;

        let mut new = Pod::among(folder.path(), "new", NO_RELOAD);
        assert!(new.send(&[&broker]).await.waits.unwrap().contains("outbox may wait in a"));
    }
}

#[tokio::test]
async fn pending_writes_follow_their_store_to_another_address_and_nowhere_else() {
    let folder = tempfile::tempdir().unwrap();
    let servers = [Redis::new(), Redis::new()];
    let [old, moved] =
        servers.each_ref().map(|it| component("db", &[(1, &it.spec("state.redis", &[]))]));
    let cache = spec("state.cached", &[("store", "db"), ("writes", "back")]);
    let cache = component("cache", &[(1, &cache)]);
    let mut first = Pod::among(folder.path(), "first", &[]);
    first.send(&[&old, &cache]).await;
    first.post("/v1.0/state/cache", json!([{ "key": "k", "value": 1 }])).await;

    let mut new = Pod::among(folder.path(), "new", &[]);
    let embedded = component("db", &[(2, &spec("state.outrigger", &[]))]);
    assert!(new.send(&[&old]).await.waits.unwrap().contains("pending writes"));
    assert!(new.send(&[&embedded, &cache]).await.waits.unwrap().contains("pending writes"));
    assert_eq!(new.send(&[&moved, &cache]).await.waits, None);

    let mut asked = Pod::among(folder.path(), "asked", ALLOW_LEFTOVERS);
    assert_eq!(asked.send(&[&old]).await.waits, None);
    asked.register().await;
    assert_eq!(Pod::among(folder.path(), "later", &[]).send(&[&old]).await.waits, None);
}

#[tokio::test]
async fn only_a_pod_that_has_an_external_outbox_moves_it() {
    let folder = tempfile::tempdir().unwrap();
    let servers = [Redis::new(), Redis::new()];
    let [old, moved] = servers.each_ref().map(|it| it.spec("state.redis", &OUTBOX));
    let broker = component("events", &[(1, &spec("pubsub.outrigger", &[]))]);
    let mut first = Pod::among(folder.path(), "first", &[]);
    first.send(&[&broker, &component("a", &[(1, &old)])]).await;
    first.until_queue_is_stored().await;

    let rotated = servers[0].spec("state.redis", &[OUTBOX[0], OUTBOX[1], ("redisPassword", "new")]);
    let mut second = Pod::among(folder.path(), "second", &[]);
    assert_eq!(second.send(&[&broker, &component("a", &[(1, &rotated)])]).await.waits, None);

    let mut waiting = Pod::among(folder.path(), "waiting", &[]);
    assert!(waiting.send(&[&broker, &component("a", &[(2, &moved)])]).await.waits.is_some());
    // It starts with the former version, and hands over although it does not follow changes.
    let mut third = Pod::among(folder.path(), "third", NO_RELOAD);
    assert!(!third.node.settings.reload);
    third.send(&[&broker, &component("a", &[(2, &moved), (1, &old)])]).await;
    assert_eq!(third.generation("a"), 2);
    waiting.until(|| !waiting.components().is_empty()).await;
}

#[tokio::test]
async fn an_outbox_that_is_left_out_or_taken_from_pods_without_hot_reload_stalls_no_rollout() {
    let folder = tempfile::tempdir().unwrap();
    let redis = Redis::new();
    let broker = component("events", &[(1, &spec("pubsub.outrigger", &[]))]);
    let mut first = Pod::among(folder.path(), "first", NO_RELOAD);
    first.send(&[&broker, &component("a", &[(1, &redis.spec("state.redis", &OUTBOX))])]).await;
    first.until_queue_is_stored().await;

    let mut lacks_secret = component("a", &[]);
    lacks_secret.item.is_optional = true;
    let mut second = Pod::among(folder.path(), "second", NO_RELOAD);
    assert_eq!(second.send(&[&broker, &lacks_secret]).await.waits, None);

    let mut new = Pod::among(folder.path(), "new", NO_RELOAD);
    assert!(new.send(&[&broker]).await.waits.is_some(), "no pod can be asked yet");
    first.register().await;
    assert_eq!(new.send(&[&broker]).await.waits, None);
}
