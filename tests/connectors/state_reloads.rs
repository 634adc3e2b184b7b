//! Changes of the configuration while acknowledged work waits.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Node, Start, components::component, eventually, mutate::fingerprint, ports,
    servers::Redis, wait,
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
    time::Duration,
};

pub(crate) fn redis_component(
    name: &str,
    kind: &str,
    address: &str,
    more: &[(&str, &str)],
) -> String {
    component(name, kind, "v1", &[&[("redisHost", address)], more].concat())
}

fn until_logged(node: &Node, text: &str, times: usize) {
    wait::within(wait::SOON * 4, text, || {
        (node.log().matches(text).count() >= times).then_some(())
    });
}

pub(crate) fn transact(node: &Node, store: &str, number: u32) -> bool {
    let operations =
        json!([{"operation": "upsert", "request": {"key": "k", "value": format!("<{number}>")}}]);
    node.post(&format!("/v1.0/state/{store}/transaction"), &json!({"operations": operations}))
        .is_ok_and(|it| it.status == 204)
}

/// A store with an outbox, in the database of Redis with this number, or else embedded.
fn with_outbox(name: &str, redis: &Redis, database: Option<&str>) -> String {
    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "saved")];
    match database {
        Some(number) => redis_component(
            name,
            "state.redis",
            &redis.address(),
            &[outbox[0], outbox[1], ("redisDB", number)],
        ),
        None => component(name, "state.outrigger", "v1", &outbox),
    }
}

pub(crate) fn published(broker: &Redis) -> BTreeSet<u32> {
    let events = broker.cli(&["XRANGE", "saved", "-", "+"]).unwrap_or_default();
    events.split('<').filter_map(|rest| rest.split_once('>')?.0.parse().ok()).collect()
}

#[test]
fn a_wrong_address_does_not_replace_one_that_works() -> Result<()> {
    let mut redis = Redis::start(&[])?;
    let store = |address: &str| redis_component("db", "state.redis", address, &[]);
    let node = Start::sidecar("shop").resource("db.yaml", &store(&redis.address())).ready()?;
    node.home.write("resources/db.yaml", &store(&format!("127.0.0.1:{}", ports::free())))?;
    until_logged(&node, "would not with its new settings", 1);
    ensure!(transact(&node, "db", 1));
    redis.kill();
    until_logged(&node, "resources reloaded", 1);
    Ok(())
}

#[test]
fn an_outbox_is_switched_off_only_when_it_is_empty() -> Result<()> {
    let redis = Redis::start(&[])?;
    for database in [None, Some("0")] {
        let mut broker = Redis::start(&[])?;
        let bus = redis_component("bus", "pubsub.redis", &broker.address(), &[]);
        let node = Start::sidecar("shop")
            .resource("bus.yaml", &bus)
            .resource("db.yaml", &with_outbox("db", &redis, database))
            .ready()?;
        broker.kill();
        ensure!(transact(&node, "db", 7));
        node.home.write("resources/db.yaml", &component("db", "state.outrigger", "v1", &[]))?;
        until_logged(&node, "events of the outbox wait in db", 1);
        broker.restart()?;
        until_logged(&node, "resources reloaded", 1);
        assert_eq!(published(&broker), [7].into());
    }
    Ok(())
}

#[test]
fn the_delayed_events_of_a_renamed_broker_are_still_published() -> Result<()> {
    let broker = Redis::start(&[])?;
    let bus = |name| redis_component(name, "pubsub.redis", &broker.address(), &[]);
    let node = Start::sidecar("shop").resource("bus.yaml", &bus("old")).ready()?;
    node.post("/v1.0/publish/old/saved?metadata.deliverAfter=1h", &json!("<1>"))?;
    node.post("/v1.0/publish/old/saved?metadata.deliverAfter=3s", &json!("<2>"))?;
    node.home.write("resources/bus.yaml", &bus("new"))?;
    until_logged(&node, "resources reloaded", 1);
    until_logged(&node, "but not after a restart", 1);
    eventually("the event", || (published(&broker) == [2].into()).then_some(()));
    Ok(())
}

#[test]
fn pending_writes_hold_back_a_store_that_gets_another_name_and_then_another_address() -> Result<()>
{
    let redis = Redis::start(&[])?;
    let nowhere = format!("127.0.0.1:{}", ports::free());
    let resources = |store: &str, address: &str| {
        let settings = [("store", store), ("writes", "back"), ("flushInterval", "50ms")];
        let cache = component("cache", "state.cached", "v1", &settings);
        [redis_component(store, "state.redis", address, &[]), cache].join("\n---\n")
    };
    let node = Start::sidecar("shop").resource("all.yaml", &resources("a", &nowhere)).ready()?;
    ensure!(node.post("/v1.0/state/cache", &json!([{"key": "k", "value": 1}]))?.status == 204);
    node.home.write("resources/all.yaml", &resources("b", &nowhere))?;
    until_logged(&node, "resources reloaded", 1);

    node.home.write("resources/all.yaml", &resources("b", &redis.address()))?;
    until_logged(&node, "pending writes wait in cache", 1);

    node.home.write("resources/all.yaml", &resources("a", &nowhere))?;
    until_logged(&node, "resources reloaded", 2);
    node.home.write("resources/all.yaml", &resources("a", &redis.address()))?;
    eventually("the flush", || redis.cli(&["KEYS", "*"]).ok()?.find("shop||k"));
    Ok(())
}

#[test]
fn pending_writes_keep_their_store_through_a_reload_and_a_restart() -> Result<()> {
    let mut redis = Redis::start(&[])?;
    let data = Folder::new("pending")?;
    let stores = [
        redis_component("db", "state.redis", &redis.address(), &[]),
        component("other", "state.outrigger", "v1", &[]),
    ]
    .join("\n---\n");
    let cache = |store| {
        component(
            "cache",
            "state.cached",
            "v1",
            &[("store", store), ("writes", "back"), ("flushInterval", "50ms")],
        )
    };
    let start = |store| {
        Start::sidecar("shop")
            .data(data.path())
            .resource("stores.yaml", &stores)
            .switch("--allow-leftovers")
            .resource("cache.yaml", &cache(store))
            .ready()
    };
    let mut node = start("db")?;
    redis.kill();
    node.post("/v1.0/state/cache", &json!([{"key": "k", "value": 1}]))?;
    node.home.write("resources/cache.yaml", &cache("other"))?;
    until_logged(&node, "pending writes wait in cache", 1);
    node.stop()?;
    redis.restart()?;
    let node = start("other")?;
    until_logged(&node, "it was written for the store db", 1);
    node.home.write("resources/cache.yaml", &cache("db"))?;
    wait::within(wait::SOON * 3, "the flush", || {
        (node.get("/v1.0/state/db/k").ok()?.json() == 1).then_some(())
    });
    assert_eq!(node.get("/v1.0/state/other/k")?.status, 204);
    Ok(())
}

#[test]
fn every_acknowledged_event_arrives_through_random_changes() -> Result<()> {
    const NAMES: [&str; 2] = ["one", "two"];
    let redis = Redis::start(&[])?;
    // A distant broker, so that events always wait.
    let distant =
        outrigger_tests::proxy::start(&redis.address(), Duration::from_millis(50), Duration::ZERO)?;
    let bus = redis_component("bus", "pubsub.redis", &format!("127.0.0.1:{distant}"), &[]);
    let mut stores = Vec::from_iter(
        NAMES
            .iter()
            .flat_map(|name| [None, Some("1"), Some("2")].map(|it| with_outbox(name, &redis, it))),
    );
    const SEED: u8 = 62;
    let mut next = || {
        (!stores.is_empty()).then(|| {
            stores.swap_remove(fingerprint(&[SEED, stores.len() as u8]) as usize % stores.len())
        })
    };
    let node = Start::sidecar("shop")
        .resource("bus.yaml", &bus)
        .resource("db.yaml", &next().unwrap())
        .ready()?;
    let is_done = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let numbers = (0..)
                .take_while(|_| !is_done.load(SeqCst))
                .inspect(|_| thread::sleep(Duration::from_millis(5)));
            BTreeSet::from_iter(
                numbers.filter(|number| NAMES.iter().any(|name| transact(&node, name, *number))),
            )
        });
        let is_applied = std::iter::from_fn(next).zip(1..).all(|(store, count)| {
            node.home.write("resources/db.yaml", &store).is_ok()
                && wait::poll(wait::SOON * 4, || {
                    (node.log().matches("resources reloaded").count() >= count).then_some(())
                })
                .is_some()
        });
        is_done.store(true, SeqCst);
        assert!(is_applied, "{}", node.log());
        load.join().unwrap()
    });
    ensure!(!acknowledged.is_empty());
    eventually("all events", || (published(&redis) == acknowledged).then_some(()));
    Ok(())
}

#[test]
fn every_acknowledged_write_arrives_through_random_changes_and_a_kill() -> Result<()> {
    const SEED: u8 = 62;
    const NAMES: [&str; 3] = ["one", "two", "three"];
    let redis = Redis::start(&[])?;
    let data = Folder::new("changes")?;
    let store = redis_component("db", "state.redis", &redis.address(), &[]);
    let start = |cache: &str| {
        Start::sidecar("shop")
            .data(data.path())
            .resource("db.yaml", &store)
            .resource("cache.yaml", cache)
            .ready()
    };
    let cache = |name, writes, step: u8| {
        let ttl = format!("{}s", 60 + step);
        let settings = [
            ("store", "db"),
            ("writes", writes),
            ("flushInterval", "200ms"),
            ("adopts", "first"),
            ("ttl", &ttl),
        ];
        component(name, "state.cached", "v1", &settings)
    };
    let mut node = start(&cache("first", "back", 0))?;
    let mut newest = [0; 8];
    let mut number = 0;
    for step in 1..=8 {
        let pick = |what, count| fingerprint(&[SEED, step, what]) as usize / 7 % count;
        let next =
            cache(NAMES[pick(0, NAMES.len())], ["back", "back", "through"][pick(1, 3)], step);
        let reloads = node.log().matches("resources reloaded").count();
        node.home.write("resources/cache.yaml", &next)?;
        wait::within(wait::SOON * 4, "the reload", || {
            number += 1;
            let key = number % newest.len();
            let save = |name| {
                node.post(
                    &format!("/v1.0/state/{name}"),
                    &json!([{"key": key.to_string(), "value": number}]),
                )
            };
            if NAMES
                .into_iter()
                .chain(["first"])
                .any(|name| save(name).is_ok_and(|it| it.status == 204))
            {
                newest[key] = number;
            }
            (node.log().matches("resources reloaded").count() > reloads).then_some(())
        });
        if step == 7 {
            node.kill()?;
            node = start(&cache(NAMES[pick(2, NAMES.len())], "back", step))?;
        }
    }
    for (key, value) in newest.into_iter().enumerate() {
        wait::within(wait::SOON * 6, "the newest write", || {
            (node.get(&format!("/v1.0/state/db/{key}")).ok()?.json() == value).then_some(())
        });
    }
    Ok(())
}

#[test]
fn a_store_is_not_renamed_while_sagas_hold_locks_in_it() -> Result<()> {
    let redis = Redis::start(&[])?;
    let files = |name| {
        let cache = component("statestore", "state.cached", "v1", &[("store", name)]);
        [redis_component(name, "state.redis", &redis.address(), &[]), cache].join("\n---\n")
    };
    let node = Start::sidecar("shop")
        .resource("saga.yaml", crate::state_stacks::SAGA)
        .resource("db.yaml", &files("old"))
        .ready()?;
    let change = json!([{"key": "held", "value": 1, "metadata": {"onPending": "fail"}}]);
    let is_locked = || {
        node.post("/v1.0/state/statestore", &change)
            .is_ok_and(|it| it.code() == "ERR_STATE_PENDING")
    };
    node.post("/v1.0-alpha1/sagas/hold/start", &json!({}))?;
    eventually("the lock", || is_locked().then_some(()));
    node.home.write("resources/db.yaml", &files("new"))?;
    until_logged(&node, "locks of sagas", 1);
    ensure!(is_locked());
    Ok(())
}
