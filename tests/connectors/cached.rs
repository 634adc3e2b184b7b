//! `state.cached` in front of Redis, on real processes. What faults do to it is tested in the simulation.

use anyhow::Result;
use outrigger_tests::{
    Folder, Node, Start, components::component, eventually, servers::Redis, wait,
};
use serde_json::{Value, json};

fn shop(redis: &str, data: &Folder, writes: &str) -> Result<Node> {
    let store = component("db", "state.redis", "v1", &[("redisHost", redis)]);
    let cache = component(
        "cache",
        "state.cached",
        "v1",
        &[("store", "db"), ("ttl", "1h"), ("writes", writes), ("flushInterval", "50ms")],
    );
    Start::sidecar("shop")
        .data(data.path())
        .resource("a.yaml", &cache)
        .resource("b.yaml", &store)
        .ready()
}

fn set(node: &Node, store: &str, item: Value) -> Result<u16> {
    Ok(node.post(&format!("/v1.0/state/{store}"), &json!([item]))?.status)
}

fn get(node: &Node, path: &str) -> String {
    node.get(&format!("/v1.0/state/{path}")).map(|it| it.text()).unwrap_or_default()
}

#[test]
fn a_write_through_one_cache_evicts_the_key_in_all() -> Result<()> {
    let (redis, data) = (Redis::start(&[])?, Folder::new("cached")?);
    let [one, other] =
        [shop(&redis.address(), &data, "through")?, shop(&redis.address(), &data, "through")?];
    // A write past the cache shows that it is in use.
    let mut number = 0;
    set(&one, "db", json!({"key": "k", "value": number}))?;
    let stale = eventually("a hit", || {
        let cached = other.get("/v1.0/state/cache/k").ok()?;
        number += 1;
        set(&one, "db", json!({"key": "k", "value": number})).ok()?;
        (get(&other, "cache/k") == cached.text()).then_some(cached)
    });
    assert_eq!(get(&other, "cache/k?consistency=strong"), number.to_string());
    assert_eq!(
        set(&other, "cache", json!({"key": "k", "value": 0, "etag": stale.header("etag")}))?,
        409
    );
    assert_eq!(get(&other, "cache/k"), number.to_string());
    assert_eq!(set(&one, "cache", json!({"key": "k", "value": true}))?, 204);
    assert_eq!([get(&one, "cache/k"), get(&one, "db/k")], ["true", "true"]);
    eventually("the eviction", || (get(&other, "cache/k") == "true").then_some(()));
    Ok(())
}

#[test]
fn writes_back_outlast_an_outage_a_kill_and_a_change_to_write_through() -> Result<()> {
    let (mut redis, data) = (Redis::start(&[])?, Folder::new("cached")?);
    let mut node = shop(&redis.address(), &data, "back")?;
    assert_eq!(set(&node, "cache", json!({"key": "k", "value": 1, "etag": "1"}))?, 400);
    set(&node, "cache", json!({"key": "k", "value": 1}))?;
    eventually("the flush", || (get(&node, "db/k") == "1").then_some(()));
    redis.kill();
    for key in ["k", "other"] {
        assert_eq!(
            (
                set(&node, "cache", json!({"key": key, "value": 2}))?,
                get(&node, &format!("cache/{key}"))
            ),
            (204, "2".to_owned())
        );
    }
    let is_listed = || {
        node.get("/v1.0-alpha1/problems").ok()?.text().contains("writes-not-flushed").then_some(())
    };
    wait::within(wait::SOON * 3, "the problem", is_listed);
    node.kill()?;
    redis.restart()?;
    let node = shop(&redis.address(), &data, "through")?;
    assert_eq!(get(&node, "cache/other"), "2");
    assert_eq!(set(&node, "cache", json!({"key": "k", "value": 3}))?, 204);
    wait::within(wait::SOON * 3, "the flush", || (get(&node, "db/other") == "2").then_some(()));
    assert_eq!(get(&node, "db/k"), "3");
    Ok(())
}
