//! An app has work in all its queues, and may have some from an earlier change. Every server is down, so that no work leaves its queue.

use super::{Dice, Plans, Scenario, for_billing, has, obstacles, start};
use crate::feed::tests::{
    ALLOW_LEFTOVERS, Pod, component,
    queues::{Redis, spec},
};
use futures_util::future::join;
use outrigger_changes::{
    OtherRuntimes, Plan, Rule,
    review::{self, Outside},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Write;
use outrigger_kubernetes::feed::Offer;
use outrigger_state::api::marks;
use serde_json::json;
use std::{future::ready, sync::Arc};

const SEEDS: std::ops::Range<u64> = 0..48;

/// No runtime of the app counts as running.
struct Alone;

impl OtherRuntimes for Alone {
    fn any_runs(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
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
    all.extend(match choose(8) {
        0 | 1 => Some(at("orders", spec("state.outrigger", &[to, topic]))),
        2 => Some(at("orders", spec("state.outrigger", &[]))),
        3 => Some(at("renamed", spec("state.outrigger", &[to, topic]))),
        4 => Some(at("renamed", spec("state.outrigger", &[to, topic, adopts]))),
        5 => Some(at("orders", servers[0].spec("state.redis", &[to, topic, adopts]))),
        6 => Some(for_billing(at("orders", spec("state.outrigger", &[to, topic])))),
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

/// Does what a saga does to lock a key.
async fn lock_key(pod: &Pod, store: &str) {
    let host = Arc::clone(&pod.node.local_hosts()[0]);
    let (mut keys, value) = marks(&host, (store, "shop"), &["locked".to_owned()], "saga").unwrap();
    let put = Write::Put { key: keys.remove(0), value, expires_at: None };
    pod.node.store().unwrap().write(vec![put]).await.unwrap();
}

async fn add_to_outbox(pod: &Pod, store: &str) {
    let save = json!({ "operation": "upsert", "request": { "key": "k", "value": 1 } });
    pod.post(&format!("/v1.0/state/{store}/transaction"), json!({ "operations": [save] })).await;
}

async fn check(seed: u64) -> Vec<Plan> {
    let dice = Dice::new(seed);
    let folder = tempfile::tempdir().unwrap();
    let servers = [Redis::new(), Redis::new()];
    let before = resources(&servers, |_| 0);

    // This pod never registers, so its work is that of a runtime which is gone.
    let mut earlier = None;
    if dice.below(3) == 0 {
        let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "placed")];
        let store = component("earlier", &[(1, &spec("state.outrigger", &outbox))]);
        let mut pod = Pod::among(folder.path(), "earlier", &[]);
        start(&mut pod, &[before[0].clone(), store]).await;
        earlier = Some(pod);
    }

    let variables = if dice.below(4) == 0 { ALLOW_LEFTOVERS } else { &[] };
    let mut pod = Pod::among(folder.path(), "pod", variables);
    start(&mut pod, &before).await;
    pod.register().await;
    if let Some(earlier) = &earlier {
        add_to_outbox(earlier, "earlier").await;
    }
    add_to_outbox(&pod, "orders").await;
    pod.post("/v1.0/state/cache", json!([{ "key": "k", "value": 1 }])).await;
    pod.post("/v1.0/publish/bus/later?metadata.deliverAfter=1h", json!(1)).await;
    for store in ["orders", "db"] {
        if dice.flip() {
            lock_key(&pod, store).await;
        }
    }

    let after = resources(&servers, |count| dice.below(count));
    let (wanted, plans) = Plans::of(&pod, &after).await;
    plans.assert_agree(seed);
    for plan in [&plans.start, &plans.new_pod, &plans.check] {
        assert_eq!(has(plan, Rule::Released), earlier.is_some(), "seed {seed}: {plan:#?}");
    }

    // No reload happens without a runtime.
    let app = pod.app();
    let (start_alone, pod_alone) = join(
        review::at_start(&app, &wanted, &Alone),
        review::from_outside(&app, Outside::new(&wanted, &Alone)),
    )
    .await;
    let pod_alone = pod_alone.unwrap();
    assert_eq!(obstacles(&start_alone), obstacles(&pod_alone), "seed {seed}");
    assert!(!has(&start_alone, Rule::Released), "seed {seed}");
    [plans.into_vec(), vec![start_alone, pod_alone]].concat()
}

#[tokio::test]
async fn a_change_of_queues_with_work_gets_one_verdict() {
    Scenario::Work.run(SEEDS.map(check)).await;
}
