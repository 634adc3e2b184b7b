//! Random changes of an app that has work in all its queues get the same verdict at a start, at a reload and in a new pod.
//!
//! The three find the work in different ways, so this runs the real blocks. Every server is down, so that no work leaves its queue.
#![cfg(feature = "redis")]

use super::{
    NO_RELOAD, Pod, component,
    queues::{Redis, spec},
    servers::working_redis,
    store,
};
use crate::{
    components,
    feed::Selection,
    pod_resources::{self, Staged},
    reload::change::Change,
};
use futures_util::future::{join, join_all};
use outrigger_changes::{
    Occasion, OtherRuntimes, Plan, Rule, Verdict,
    review::{self, Outside},
};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::Write;
use outrigger_kubernetes::feed::Offer;
use outrigger_server::Components;
use outrigger_sim::SimWorld;
use outrigger_state::api::marks;
use serde_json::json;
use std::{collections::BTreeSet, future::ready, sync::Arc};

const SEEDS: std::ops::Range<u64> = 0..48;
/// How many apps run at once.
const CONCURRENCY: usize = 16;

/// Whether the runtime that has the components before the change counts as running.
struct Former(bool);

impl OtherRuntimes for Former {
    fn any_runs(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(self.0))
    }
}

/// A broker, a store with an outbox for it, and a write-back cache of a database. The first of each choice is the one before.
fn resources(servers: &[Redis; 2], mut choose: impl FnMut(usize) -> usize) -> Vec<Offer> {
    let at = |name: &str, spec| component(name, &[(1, &spec)]);
    let mut all = Vec::new();

    let broker = ["bus", "bus", "other-bus"][choose(3)];
    let adopts = [("adopts", "bus")];
    let entries = if broker != "bus" && choose(2) == 1 { &adopts[..] } else { &[] };
    all.push(at(broker, servers[choose(2)].spec("pubsub.redis", entries)));

    // The outbox may go on naming a broker that is gone.
    let to = ("outboxPublishPubsub", [broker, broker, "bus"][choose(3)]);
    let topic = ("outboxPublishTopic", ["placed", "other"][choose(2)]);
    let adopts = ("adopts", "embedded:orders");
    all.extend(match choose(7) {
        0 | 1 => Some(at("orders", spec("state.outrigger", &[to, topic]))),
        2 => Some(at("orders", spec("state.outrigger", &[]))),
        3 => Some(at("renamed", spec("state.outrigger", &[to, topic]))),
        4 => Some(at("renamed", spec("state.outrigger", &[to, topic, adopts]))),
        5 => Some(at("orders", servers[0].spec("state.redis", &[to, topic, adopts]))),
        _ => None,
    });

    let database = ["db", "db", "other-db"][choose(3)];
    all.push(match choose(4) {
        0 | 1 => at(database, servers[0].spec("state.redis", &[])),
        2 => at(database, servers[1].spec("state.redis", &[])),
        _ => at(database, spec("state.outrigger", &[])),
    });
    let cache = [("store", database), ("writes", ["back", "through"][choose(2)])];
    let name = [Some("cache"), Some("cache"), Some("other-cache"), None][choose(4)];
    all.extend(name.map(|name| at(name, spec("state.cached", &cache))));
    all
}

/// The rules that hold the change back, each with the queue that it is about.
///
/// A silent server is left out. A start has no former server to compare it with, and a pod asks the others: see [`check_with_pods`].
fn obstacles(plan: &Plan) -> BTreeSet<(Rule, Option<&str>)> {
    let holding = plan.steps.iter().filter(|step| step.rule.verdict() != Verdict::Apply);
    let holding = holding.filter(|step| step.rule != Rule::ServerSilent);
    holding.map(|step| (step.rule, step.backlog().map(|it| it.queue.name.as_str()))).collect()
}

/// Does what a saga does to lock a key.
async fn lock_key(pod: &Pod, store: &str) {
    let host = Arc::clone(&pod.node.local_hosts()[0]);
    let (mut keys, value) = marks(&host, (store, "shop"), &["locked".to_owned()], "saga").unwrap();
    let put = Write::Put { key: keys.remove(0), value, expires_at: None };
    pod.node.store().unwrap().write(vec![put]).await.unwrap();
}

/// Builds the components of `offers` in `pod`, and plans its reload with them.
async fn plan_reload(pod: &Pod, offers: &[Offer]) -> (Components, Plan) {
    let newest = |offer: &Offer| (offer.item.key.clone(), Arc::clone(&offer.versions[0]));
    let selection: Selection = offers.iter().map(newest).collect();
    let node = &*pod.node;
    let sidecar = Arc::clone(&node.sidecars()[0]);
    let settings = sidecar.settings();
    let Staged { loaded, configuration, .. } =
        pod_resources::read(&pod.feed, node, settings, &selection).unwrap();
    let building = components::build(node, settings, &configuration, &loaded, None);
    let wanted = Box::pin(building).await.unwrap().components;
    let change = Change { node, host: sidecar.host(), loaded: &loaded };
    let (plan, _) = Box::pin(change.plan(&wanted)).await.unwrap();
    (wanted, plan)
}

/// Returns the rules that have held the change back.
async fn check(seed: u64) -> Vec<Rule> {
    let folder = tempfile::tempdir().unwrap();
    let servers = [Redis::new(), Redis::new()];
    let mut pod = Pod::among(folder.path(), "pod", &[]);
    let before = resources(&servers, |_| 0);
    assert_eq!(pod.send(&Vec::from_iter(&before)).await.waits, None);
    let save = json!({ "operation": "upsert", "request": { "key": "k", "value": 1 } });
    pod.post("/v1.0/state/orders/transaction", json!({ "operations": [save] })).await;
    pod.post("/v1.0/state/cache", json!([{ "key": "k", "value": 1 }])).await;
    pod.post("/v1.0/publish/bus/later?metadata.deliverAfter=1h", json!(1)).await;

    let dice = SimWorld::new(seed);
    if dice.random().is_multiple_of(2) {
        lock_key(&pod, ["orders", "db"][dice.random() as usize % 2]).await;
    }

    let after = resources(&servers, |count| dice.random() as usize % count);
    let (wanted, at_reload) = plan_reload(&pod, &after).await;
    let app = pod.app();
    let (at_start, in_new_pod) = join(
        review::at_start(&app, &wanted, &Former(true)),
        review::from_outside(&app, Outside::new(&wanted, &Former(true))),
    )
    .await;
    let in_new_pod = in_new_pod.unwrap();
    for other in [&at_start, &in_new_pod] {
        assert_eq!(obstacles(other), obstacles(&at_reload), "seed {seed}: {other:#?}");
    }

    // No reload happens without a runtime.
    let (start_alone, pod_alone) = join(
        review::at_start(&app, &wanted, &Former(false)),
        review::from_outside(&app, Outside::new(&wanted, &Former(false))),
    )
    .await;
    assert_eq!(obstacles(&start_alone), obstacles(&pod_alone.unwrap()), "seed {seed}");
    obstacles(&at_reload).into_iter().chain(obstacles(&start_alone)).map(|(rule, _)| rule).collect()
}

#[tokio::test]
async fn a_change_gets_the_same_verdict_at_a_start_at_a_reload_and_in_a_new_pod() {
    let mut outcomes = Vec::new();
    for seeds in Vec::from_iter(SEEDS).chunks(CONCURRENCY) {
        outcomes.extend(join_all(seeds.iter().map(|seed| Box::pin(check(*seed)))).await);
    }
    assert!(outcomes.iter().any(Vec::is_empty), "no change has applied");
    for rule in [Rule::WorkWaits, Rule::BrokerMissing, Rule::Stranded] {
        assert!(outcomes.iter().flatten().any(|it| *it == rule), "{rule:?} has not occurred");
    }
}

/// What a change does to a store without work, to an external outbox and to the store of actors. The first of each is no change.
#[derive(Clone, Copy, Debug)]
struct Edits {
    server: usize,
    outbox: usize,
    actors: usize,
}

/// `addresses` are those of two servers that work, and of one that is down. The databases of the outbox are down.
fn edited_resources(edits: Edits, addresses: &[String; 3], databases: &[Redis; 2]) -> Vec<Offer> {
    // A running pod tells versions apart by their generations.
    let at = |name: &str, edit: usize, spec| component(name, &[(1 + i64::from(edit > 0), &spec)]);
    let host = ("redisHost", addresses[edits.server].as_str());
    let mut offers = vec![
        at("bus", 0, spec("pubsub.outrigger", &[])),
        at("plain", edits.server, spec("state.redis", &[host])),
    ];

    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "placed")];
    let adopting = [outbox[0], outbox[1], ("adopts", "orders")];
    match edits.outbox {
        0 => offers.push(at("orders", 0, databases[0].spec("state.redis", &outbox))),
        1 => offers.push(at("orders", 1, databases[1].spec("state.redis", &outbox))),
        2 => offers.push(at("renamed", 1, databases[0].spec("state.redis", &adopting))),
        _ => {}
    }

    match edits.actors {
        0 => offers.push(at("old", 0, store("true"))),
        1 => offers.extend([at("old", 1, store("false")), at("new", 1, store("true"))]),
        _ => {}
    }
    offers
}

/// Starts a real pod beside the former one, since only that can say whether its servers respond, and let go of its outbox.
async fn check_with_pods(edits: Edits) {
    let folder = tempfile::tempdir().unwrap();
    let down = Redis::new();
    let addresses = [working_redis().await, working_redis().await, down.address()];
    let databases = [Redis::new(), Redis::new()];
    let before =
        edited_resources(Edits { server: 0, outbox: 0, actors: 0 }, &addresses, &databases);
    let former = Pod::hosting_actors(folder.path(), NO_RELOAD, &Vec::from_iter(&before)).await;
    former.register().await;
    former.until_queue_is_stored().await;

    let after = edited_resources(edits, &addresses, &databases);
    let (wanted, at_reload) = plan_reload(&former, &after).await;
    let has = |plan: &Plan, rule| plan.steps.iter().any(|step| step.rule == rule);
    assert_eq!(has(&at_reload, Rule::ServerSilent), edits.server == 2, "{edits:?}");
    assert_eq!(has(&at_reload, Rule::ActorsMove), edits.actors == 1, "{edits:?}");
    assert_eq!(has(&at_reload, Rule::ActorsLoseStore), edits.actors == 2, "{edits:?}");

    // A start cannot look into a former outbox. It reports that where the reload has looked, and found the database down.
    let at_start = review::at_start(&former.app(), &wanted, &Former(true)).await;
    let mut of_start = obstacles(&at_start);
    let is_unseen = of_start.remove(&(Rule::WorkUnseen, Some("orders")));
    assert_eq!(is_unseen, matches!(edits.outbox, 1 | 3), "{edits:?}");
    assert_eq!(is_unseen, has(&at_reload, Rule::Unreachable), "{edits:?}");
    assert_eq!(of_start, obstacles(&at_reload), "{edits:?}");

    let occasion = Occasion::NewPod { is_confirmed: false };
    let expected = at_reload.admit("shop", occasion).err();
    let waits = Pod::among(folder.path(), "new", &[]).send(&Vec::from_iter(&after)).await.waits;
    assert_eq!(waits.is_some(), expected.is_some(), "{edits:?}: {waits:?}");
    if let Some((reason, step)) = waits.zip(expected) {
        assert!(reason.contains(step.failure(occasion).what()), "{edits:?}: {reason}");
    }
}

#[tokio::test]
async fn so_does_a_change_of_a_server_of_an_external_outbox_or_of_the_store_of_actors() {
    for server in 0..3 {
        let mut checks = Vec::new();
        for outbox in 0..4 {
            for actors in 0..3 {
                checks.push(Box::pin(check_with_pods(Edits { server, outbox, actors })));
            }
        }
        join_all(checks).await;
    }
}
