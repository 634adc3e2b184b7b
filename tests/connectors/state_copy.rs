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
    copy_for("shop", node, words)
}

fn copy_for(app: &str, node: &Node, words: &[&str]) -> Result<Value> {
    state_command("copy", app, node, words)
}

fn state_command(name: &str, app: &str, node: &Node, words: &[&str]) -> Result<Value> {
    let mut command = Command::new(tools::binary()?);
    command.args(["state", name, "--json", "--app-id", app, "--resources-path"]);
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
fn no_app_takes_the_encryption_of_another_for_its_values() -> Result<()> {
    let redis = Redis::start(&[])?;
    let address = redis.address();
    let in_redis = |name: &str, more: &[(&str, &str)]| {
        component(name, "state.redis", "v1", &[&[("redisHost", &*address)], more].concat())
    };
    let key = "a1".repeat(16);
    let of_shop = in_redis("new", &[("primaryEncryptionKey", &key)]);
    let shop = Start::sidecar("shop").ready()?;
    let start = |app: &str, document: &str| {
        Start::sidecar(app).data(&shop.data).resource("new.yaml", document).ready()
    };
    let old = component("old", "state.outrigger", "v1", &[]);
    for app in ["shop", "cars", "plain"] {
        let node = start(app, &old)?;
        assert_eq!(node.post("/v1.0/state/old", &json!([{"key": "k", "value": app}]))?.status, 204);
        assert_eq!(node.post("/v1.0-alpha1/counters/old/c", &json!({"add": 5}))?.status, 204);
    }
    let copy_with = |app: &str, document: &str, flags: &[&str]| {
        let node = start(app, "")?;
        node.home.write("resources/new.yaml", document)?;
        copy_for(app, &node, &[&["embedded:old", "new"], flags].concat())
    };
    let read = |app: &str, document: &str| -> Result<Value> {
        let node = start(app, document)?;
        assert_eq!(node.get("/v1.0-alpha1/counters/new/c")?.json()["value"], 5);
        Ok(node.get("/v1.0/state/new/k")?.json())
    };

    // One run is enough for apps that share their key.
    assert_eq!(copy_with("shop", &of_shop, &[])?["written"], 6);
    assert_eq!(read("cars", &of_shop)?, "cars");
    for name in ["new", "another-name"] {
        let refusal = start("plain", &in_redis(name, &[])).err().map(|it| it.to_string());
        assert!(refusal.as_ref().is_some_and(|it| it.contains("for another app")), "{refusal:?}");
    }

    // The others get their own form back as after any change of keys.
    let key_of_cars = "b2".repeat(16);
    let of_cars = [("primaryEncryptionKey", &*key_of_cars)];
    let refusal = copy_with("cars", &in_redis("new", &of_cars), &["--only-app"]).unwrap_err();
    assert!(refusal.to_string().contains("for another app"), "{refusal}");
    for (app, own_keys) in [("cars", &of_cars[..]), ("plain", &[])] {
        let meanwhile = in_redis("new", &[own_keys, &[("secondaryEncryptionKey", &*key)]].concat());
        assert_eq!(read(app, &meanwhile)?, app);
        state_command("reencrypt", app, &start(app, &meanwhile)?, &["new"])?;
        assert_eq!(read(app, &in_redis("new", own_keys))?, app);
    }

    // A later run for the first app does not undo that.
    let of_plain = in_redis("new", &[]);
    assert!(copy_with("shop", &of_shop, &[]).unwrap_err().to_string().contains("--only-app"));
    assert_eq!(copy_with("plain", &of_plain, &["--only-app"])?["same"], 2);
    let shares_key = [("primaryEncryptionKey", &*key), ("secondaryEncryptionKey", &*key_of_cars)];
    state_command("reencrypt", "cars", &start("cars", &in_redis("new", &shares_key))?, &["new"])?;
    let refusal = copy_with("shop", &of_shop, &[]).unwrap_err().to_string();
    assert!(refusal.contains("an app without an encryption key"), "{refusal}");
    assert_eq!(read("plain", &of_plain)?, "plain");
    assert_eq!(read("shop", &of_shop)?, "shop");
    Ok(())
}

#[test]
fn a_run_with_a_key_encrypts_what_an_earlier_run_has_copied_without_one() -> Result<()> {
    let redis = Redis::start(&[])?;
    let address = redis.address();
    let old = component("old", "state.outrigger", "v1", &[]);
    let node = Start::sidecar("shop").resource("old.yaml", &old).ready()?;
    assert_eq!(node.post("/v1.0/state/old", &json!([{"key": "k", "value": 1}]))?.status, 204);
    assert_eq!(node.post("/v1.0-alpha1/counters/old/c", &json!({"add": 5}))?.status, 204);
    let key = "a1".repeat(16);
    let plain = [("redisHost", &*address)];
    let encrypted = [("redisHost", &*address), ("primaryEncryptionKey", &*key)];
    for (entries, written) in [(&plain[..], 2), (&encrypted, 2), (&encrypted, 0)] {
        node.home.write("resources/new.yaml", &component("new", "state.redis", "v1", entries))?;
        assert_eq!(copy(&node, &["embedded:old", "new"])?["written"], written);
    }
    Ok(())
}

#[test]
fn the_first_run_for_each_app_replaces_what_the_target_has() -> Result<()> {
    let redis = Redis::start(&[])?;
    let documents = [
        component("old", "state.outrigger", "v1", &[]),
        component("new", "state.redis", "v1", &[("redisHost", &redis.address())]),
    ]
    .join("\n---\n");
    let shop = Start::sidecar("shop").resource("c.yaml", &documents).ready()?;
    let cars = Start::sidecar("cars").data(&shop.data).resource("c.yaml", &documents).ready()?;
    for node in [&shop, &cars] {
        for store in ["old", "new"] {
            let entries = json!([{"key": "k", "value": store}]);
            assert_eq!(node.post(&format!("/v1.0/state/{store}"), &entries)?.status, 204);
        }
    }
    for (app, node) in [("shop", &shop), ("cars", &cars)] {
        assert_eq!(node.get("/v1.0/state/new/k")?.json(), "new");
        assert_eq!(copy_for(app, node, &["embedded:old", "new", "--only-app"])?["written"], 1);
        assert_eq!(node.get("/v1.0/state/new/k")?.json(), "old");
    }
    Ok(())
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
