//! `state.cached` in front of Redis, on real processes. What faults do to it is tested in the simulation.

use anyhow::Result;
use outrigger_tests::{
    Folder, Node, Start,
    components::component,
    eventually,
    servers::{Postgres, Redis},
    wait,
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
    let redis = Redis::start(&[])?;
    let data = Folder::new("cached")?;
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
    let mut redis = Redis::start(&[])?;
    let data = Folder::new("cached")?;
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

#[test]
fn a_full_cache_takes_writes_of_its_pending_keys_only() -> Result<()> {
    let mut redis = Redis::start(&[])?;
    let store = component("db", "state.redis", "v1", &[("redisHost", &redis.address())]);
    let entries = [("store", "db"), ("writes", "back"), ("maxPending", "300")];
    let cache = component("cache", "state.cached", "v1", &entries);
    let node =
        Start::sidecar("shop").resource("a.yaml", &cache).resource("b.yaml", &store).ready()?;
    redis.kill();
    let items: Vec<_> = (0..300).map(|at| json!({"key": format!("k{at}"), "value": 1})).collect();
    assert_eq!(node.post("/v1.0/state/cache", &json!(items))?.status, 204);
    let mut number = 0;
    let refusal = eventually("the refusal", || {
        number += 1;
        let item = json!([{"key": format!("new{number}"), "value": 1}]);
        node.post("/v1.0/state/cache", &item).ok().filter(|it| it.status == 507)
    });
    assert!(refusal.text().contains("wait for db, and maxPending"), "{}", refusal.text());
    assert_eq!(set(&node, "cache", json!({"key": "k7", "value": 2}))?, 204);
    redis.restart()?;
    wait::within(wait::SOON * 3, "the flush", || {
        (0..300)
            .all(|at| get(&node, &format!("db/k{at}")) == ["1", "2"][usize::from(at == 7)])
            .then_some(())
    });
    Ok(())
}

#[test]
fn a_write_through_comes_after_the_write_back_of_another_runtime() -> Result<()> {
    let redis = Redis::start(&[])?;
    let data = Folder::new("cached")?;
    let [old, new] =
        [shop(&redis.address(), &data, "back")?, shop(&redis.address(), &data, "through")?];
    for key in (0..10).map(|number| format!("k{number}")) {
        // A write just before makes the other runtime pause in reading the log.
        set(&new, "cache", json!({"key": "other", "value": 0}))?;
        assert_eq!(set(&old, "cache", json!({"key": key, "value": 1}))?, 204);
        assert_eq!(set(&new, "cache", json!({"key": key, "value": 2}))?, 204);
        assert_eq!(get(&old, &format!("cache/{key}?consistency=strong")), "2");
    }
    Ok(())
}

#[test]
fn a_write_through_replaces_a_pending_write_that_the_store_refuses() -> Result<()> {
    let url = Postgres::shared()?.database()?.1;
    let data = Folder::new("cached")?;
    let start = |writes| {
        let store = component("db", "state.postgresql", "v1", &[("connectionString", &url)]);
        let cache =
            component("cache", "state.cached", "v1", &[("store", "db"), ("writes", writes)]);
        Start::sidecar("shop")
            .data(data.path())
            .resource("a.yaml", &cache)
            .resource("b.yaml", &store)
            .ready()
    };
    let mut node = start("back")?;
    let refused = br#"[{"key": "k", "value": "\ud83d"}]"#;
    assert_eq!(node.send("POST", "/v1.0/state/cache", &[], refused)?.status, 204);
    node.stop()?;
    let node = start("through")?;
    assert_eq!(
        (set(&node, "cache", json!({"key": "k", "value": 1}))?, &*get(&node, "db/k")),
        (204, "1")
    );
    Ok(())
}

#[test]
fn a_delete_clears_a_pending_key_that_the_store_cannot_have() -> Result<()> {
    let url = Postgres::shared()?.database()?.1;
    let store = component("db", "state.postgresql", "v2", &[("connectionString", &url)]);
    let cache = component(
        "cache",
        "state.cached",
        "v1",
        &[("store", "db"), ("writes", "back"), ("maxPending", "1")],
    );
    let node =
        Start::sidecar("shop").resource("a.yaml", &cache).resource("b.yaml", &store).ready()?;
    let save = |key| set(&node, "cache", json!({"key": key, "value": 1})).ok();
    assert_eq!(save("bad\0"), Some(204));
    eventually("a full cache", || save("other").filter(|it| *it == 507));
    assert_eq!(node.send("DELETE", "/v1.0/state/cache/bad%00", &[], b"")?.status, 204);
    eventually("room", || save("last").filter(|it| *it == 204));
    Ok(())
}

#[test]
fn a_read_does_not_take_the_value_of_a_load_that_is_older_than_the_lifetime() -> Result<()> {
    let redis = Redis::start(&[])?;
    let tenth = std::time::Duration::from_millis(100);
    let distant = format!(
        "127.0.0.1:{}",
        outrigger_tests::proxy::start(&redis.address(), 6 * tenth, Default::default())?
    );
    let files = [
        component("near", "state.redis", "v1", &[("redisHost", &redis.address())]),
        component("db", "state.redis", "v1", &[("redisHost", &distant), ("dialTimeout", "30s")]),
        component("cache", "state.cached", "v1", &[("store", "db"), ("ttl", "100ms")]),
    ];
    let node = Start::sidecar("shop").resource("all.yaml", &files.join("\n---\n")).ready()?;
    set(&node, "near", json!({"key": "k", "value": 1}))?;
    eventually("the connection", || (get(&node, "db/k") == "1").then_some(()));
    std::thread::scope(|scope| {
        scope.spawn(|| get(&node, "cache/k"));
        wait::poll(7 * tenth, || None::<()>);
        set(&node, "near", json!({"key": "k", "value": 2}))?;
        wait::poll(2 * tenth, || None::<()>);
        assert_eq!(get(&node, "cache/k"), "2");
        Ok(())
    })
}
