//! `outrigger state copy` when it is run again, and the data that an app brings from Dapr.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Node, Start,
    components::component,
    servers::{Postgres, Redis},
    tools,
};
use serde_json::{Value, json};
use std::process::Command;

fn copy(node: &Node, words: &[&str]) -> Result<Value> {
    let mut command = Command::new(tools::binary()?);
    command.args(["state", "copy", "--json", "--app-id", "shop", "--resources-path"]);
    let output = command
        .arg(node.home.join("resources"))
        .arg("--data-dir")
        .arg(&node.data)
        .args(words)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn follows_the_source_but_keeps_newer_writes(source: String, target: String) -> Result<()> {
    let node = Start::sidecar("shop")
        .resource("old.yaml", &source)
        .resource("new.yaml", &target)
        .ready()?;
    let save = |store, key, value: &str| {
        node.send(
            "POST",
            &format!("/v1.0/state/{store}"),
            &[],
            format!(r#"[{{"key": "{key}", "value": {value}}}]"#).as_bytes(),
        )
    };
    let read = |key| node.get(&format!("/v1.0/state/new/{key}")).unwrap().text();
    let count = |key| {
        node.get(&format!("/v1.0-alpha1/counters/new/{key}")).unwrap().json()["value"].clone()
    };
    for key in ["gone", "changed", "newer", "removed"] {
        save("old", key, "1")?;
        node.post(&format!("/v1.0-alpha1/counters/old/{key}"), &json!({"add": 5}))?;
    }
    node.post("/v1.0-alpha1/counters/old/quota?metadata.ttlInSeconds=600", &json!({"add": 7}))?;
    save("old", "respelt", "[1e3, 1.50]")?;
    save("new", "own", "1")?;
    assert_eq!(copy(&node, &["old", "new"])?["extra"], 1);

    node.send("DELETE", "/v1.0/state/old/gone", &[], b"")?;
    node.send("DELETE", "/v1.0-alpha1/counters/old/gone", &[], b"")?;
    save("old", "changed", "2")?;
    assert_eq!(copy(&node, &["old", "new"])?["extra"], 3);
    ensure!(copy(&node, &["embedded:empty", "new", "--prune"]).is_err());
    assert_eq!(copy(&node, &["old", "new", "--prune", "--dry-run"])?["deleted"], 3);
    assert_eq!(copy(&node, &["old", "new", "--prune"])?["deleted"], 3);
    assert_eq!(["gone", "changed", "own"].map(read), ["", "2", ""]);
    assert_eq!(["gone", "changed", "quota"].map(count), [0, 5, 7]);

    // The app has switched to the new store.
    save("new", "newer", "3")?;
    save("old", "in both", "1")?;
    save("new", "in both", "3")?;
    node.send("DELETE", "/v1.0/state/new/removed", &[], b"")?;
    node.post("/v1.0-alpha1/counters/new/newer", &json!({"add": 1}))?;
    let refusal = copy(&node, &["old", "new"]).unwrap_err().to_string();
    assert!(refusal.contains("4 entries of new have changed"), "{refusal}");
    copy(&node, &["old", "new", "--keep-existing"])?;
    assert_eq!(["newer", "removed"].map(read), ["3", "1"]);
    assert_eq!(count("newer"), 6);
    copy(&node, &["old", "new", "--overwrite", "--prune"])?;
    assert_eq!(["newer", "removed", "own"].map(read), ["1", "1", ""]);
    assert_eq!(count("newer"), 5);
    Ok(())
}

#[test]
fn from_the_embedded_store_to_postgres() -> Result<()> {
    let (_, url) = Postgres::shared()?.database()?;
    follows_the_source_but_keeps_newer_writes(
        component("old", "state.outrigger", "v1", &[]),
        component("new", "state.postgresql", "v1", &[("connectionString", &url)]),
    )
}

#[test]
fn from_redis_to_encrypted_shards() -> Result<()> {
    let redis = Redis::start(&[])?;
    let entries = [
        ("shards", "embedded:a, embedded:b"),
        ("primaryEncryptionKey", "000102030405060708090a0b0c0d0e0f"),
    ];
    follows_the_source_but_keeps_newer_writes(
        component("old", "state.redis", "v1", &[("redisHost", &redis.address())]),
        component("new", "state.sharded", "v1", &entries),
    )
}

#[test]
fn from_a_site_unless_that_has_sets() -> Result<()> {
    let site = component(
        "old",
        "state.replicated",
        "v1",
        &[("site", "eu"), ("secret", "sixteen characters")],
    );
    let node = Start::sidecar("shop").resource("old.yaml", &site).ready()?;
    copy(&node, &["old", "embedded:new"])?;
    node.send("PUT", "/v1.0-alpha1/sets/old/tags/red", &[], b"")?;
    assert!(
        copy(&node, &["old", "embedded:new"]).unwrap_err().to_string().contains("has sets or maps")
    );
    copy(&node, &["old", "embedded:new", "--partial"]).map(drop)
}

#[test]
fn a_store_that_would_hide_the_data_of_dapr_is_reported() -> Result<()> {
    let is_reported = |kind, entries: &[(&str, &str)], text| -> Result<bool> {
        let mut node = Start::sidecar("shop")
            .resource("data.db", "SQLite format 3")
            .resource("db.yaml", &component("db", kind, "v1", entries))
            .ready()?;
        node.stop()?;
        Ok(node.log().contains(text))
    };
    let file = ("connectionString", "file:data.db?_busy_timeout=1");
    let unread = "does not read SQLite";
    ensure!(is_reported("state.sqlite", &[file], unread)?);
    ensure!(!is_reported("state.sqlite", &[file, ("embedded", "true")], unread)?);
    let redis = Redis::start(&[])?;
    let entries = [("redisHost", &*redis.address()), ("keyPrefix", "Shop")];
    let hidden = "has keys with the prefix shop";
    redis.cli(&["HSET", "shop||k", "data", "1", "version", "1"])?;
    ensure!(is_reported("state.redis", &entries, hidden)?);
    redis.cli(&["HSET", "Shop||k", "data", "1", "version", "1"])?;
    ensure!(!is_reported("state.redis", &entries, hidden)?);
    Ok(())
}
