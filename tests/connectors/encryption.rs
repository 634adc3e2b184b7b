//! Encrypted state in Redis and PostgreSQL, shared with Dapr's own components.

use crate::state::dapr;
use anyhow::{Result, anyhow, ensure};
use outrigger_tests::{
    Start,
    orders::post,
    servers::{Postgres, Redis},
    tools,
    wait::SOON,
};
use serde_json::json;
use std::process::Command;

const KEY: &str = "000102030405060708090a0b0c0d0e0f";
/// `{"paid":true}`, encrypted with [`KEY`] by Go's `crypto/cipher`.
const THEIRS: &str = "8+bKc0aFjgBlC/jiffdAt4DbQ4UWVLplDr7QwePfKVGclii4Oe+zPas=||key-1";

#[test]
fn encrypted_values_are_shared_with_dapr() -> Result<()> {
    let redis = Redis::shared()?.address();
    let v1 = Postgres::shared()?.database()?.1;
    let v2 = Postgres::shared()?.database()?.1;
    for (kind, setting, address, host) in [
        ("state.redis, version: v1", "redisHost", &redis, redis.clone()),
        ("state.postgresql, version: v1", "connectionString", &v1, format!("v1={v1}")),
        ("state.postgresql, version: v2", "connectionString", &v2, format!("v2={v2}")),
    ] {
        let component = |name: &str, more: &str| {
            format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
                 spec: {{type: {kind}, metadata: [{{name: {setting}, value: '{address}'}}, {more}]}}\n"
            )
        };
        let node = Start::sidecar("sealed")
            .environment("STATE_KEY", KEY)
            .resource("a.yaml", &component("a", "{name: primaryEncryptionKey, envRef: STATE_KEY}"))
            .resource("b.yaml", &component("raw", ""))
            .ready()?;
        let theirs = |words: &[&str]| dapr(&host, words).map_err(|why| anyhow!(why));
        node.post("/v1.0/state/a", &json!([{ "key": "ours", "value": { "card": 1 } }]))?;
        assert_eq!(node.get("/v1.0/state/a/ours")?.json(), json!({ "card": 1 }), "{kind}");
        let raw = node.get("/v1.0/state/raw/ours")?.text();
        ensure!(raw.ends_with("||STATE_KEY") && !raw.contains("card"), "{kind}: {raw}");
        assert_eq!(theirs(&["get", "sealed||ours"])?.lines().nth(1), Some(&*raw), "{kind}");
        theirs(&["set", "sealed||theirs", THEIRS])?;
        assert_eq!(node.get("/v1.0/state/a/theirs")?.json(), json!({ "paid": true }), "{kind}");
    }
    Ok(())
}

#[test]
fn reencrypt_fails_while_an_event_of_the_outbox_needs_the_old_key() -> Result<()> {
    let server = Redis::start(&[])?;
    let component = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: a}}\n\
         spec: {{type: state.redis, version: v1, metadata: [{{name: redisHost, value: '{}'}},\
         {{name: primaryEncryptionKey, envRef: NEW}}, {{name: secondaryEncryptionKey, envRef: OLD}}]}}\n",
        server.address()
    );
    let keys = [("OLD", KEY), ("NEW", &KEY.replace('0', "f"))];
    let start =
        keys.iter().fold(Start::sidecar("sealed"), |it, (name, key)| it.environment(name, key));
    let node = start.resource("a.yaml", &component).ready()?;
    let reencrypt = || {
        let mut command = Command::new(tools::binary()?);
        command.args(["state", "reencrypt", "a", "--app-id", "sealed", "--resources-path"]);
        command.arg(node.home.join("resources")).arg("--data-dir").arg(&node.data);
        anyhow::Ok(command.envs(keys).output()?)
    };
    for key in ["sealed||order", "outbox||sealed||1"] {
        server.cli(&["HSET", key, "data", THEIRS, "version", "1"])?;
    }
    server.cli(&["XADD", "sealed||topic", "*", "data", "no state"])?;
    let refused = reencrypt()?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && said.contains("outbox"), "{said}");
    server.cli(&["DEL", "outbox||sealed||1"])?;
    ensure!(reencrypt()?.status.success());
    let saved = node.post("/v1.0/state/a", &json!([{ "key": "order", "value": 2 }]))?;
    ensure!(saved.status == 204, "a rewritten key needs no etag: {saved:?}");

    let etag = server.cli(&["HGET", "sealed||order", "version"])?;
    let mut edit = Command::new(tools::binary()?);
    edit.args(["state", "set", "a", "order", "3", "--etag", &etag]);
    ensure!(edit.env("DAPR_HTTP_PORT", node.ports.http.to_string()).status()?.success());
    let saved = node.post("/v1.0/state/a", &json!([{ "key": "order", "value": 4 }]))?;
    ensure!(saved.status == 204, "nor does a key that an operator has edited: {saved:?}");
    Ok(())
}

#[test]
fn the_state_of_actors_in_a_namespace_is_copied_and_encrypted_anew() -> Result<()> {
    let server = Redis::start(&[])?;
    let key = "sealed||Cart||counter||n";
    let components = |keys: &str| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: a}}\n\
             spec: {{type: state.redis, version: v1, metadata: [{{name: redisHost, value: '{}'}}]}}\n---\n\
             apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: statestore}}\n\
             spec: {{type: state.outrigger, version: v1, metadata: [{{name: keyPrefix, value: name}}, {keys}]}}\n",
            server.address()
        )
    };
    let variables = [("OLD", KEY), ("NEW", &KEY.replace('0', "f")), ("NAMESPACE", "shop-eu")];
    let start = variables
        .iter()
        .fold(Start::sidecar("sealed"), |it, (name, value)| it.environment(name, value));
    let node = start
        .resource("a.yaml", &components("{name: primaryEncryptionKey, envRef: OLD}"))
        .ready()?;
    let both =
        "{name: primaryEncryptionKey, envRef: NEW}, {name: secondaryEncryptionKey, envRef: OLD}";
    node.home.write("next/a.yaml", &components(both))?;
    let run_in = |namespace: &str, words: &str, folder: &str| {
        let mut command = Command::new(tools::binary()?);
        command.arg("state").args(words.split(' ')).args([
            "--app-id",
            "sealed",
            "--resources-path",
        ]);
        command.arg(node.home.join(folder)).arg("--data-dir").arg(&node.data);
        let done = command.envs(variables).env("NAMESPACE", namespace).output()?;
        // Within the embedded store, the actors of every namespace keep their keys.
        let copied = if words.ends_with("embedded:second") { "2 of 2" } else { "1 of 1" };
        ensure!(String::from_utf8_lossy(&done.stdout).contains(copied), "{words}: {done:?}");
        Ok(())
    };
    let run = |words, folder| run_in("shop-eu", words, folder);
    // It is not counted, since the namespace of its app is not known.
    server.cli(&["HSET", "other||Cart||7||n", "data", "1", "version", "1"])?;
    // The actor of that name in the default namespace, whose state must not take the place of the other's.
    server.cli(&["HSET", key, "data", "99", "version", "1"])?;
    run_in("default", "copy a statestore", "resources")?;
    server.cli(&["HSET", key, "data", "12", "version", "1"])?;
    run("copy a statestore", "resources")?;
    assert_eq!(node.get("/v1.0/actors/Cart/counter/state/n")?.text(), "12");
    run("reencrypt statestore", "next")?;
    server.cli(&["DEL", key])?;
    run("copy statestore a", "next")?;
    assert_eq!(server.cli(&["HGET", key, "data"])?, "12");
    run("copy statestore embedded:second", "next")?;
    node.home.write(
        "next/b.yaml",
        &outrigger_tests::components::component("m", "state.in-memory", "v1", &[]),
    )?;
    ensure!(
        run("copy statestore m", "next").is_err_and(|it| it.to_string().contains("cannot reach"))
    );
    Ok(())
}

#[test]
fn an_embedded_counter_from_before_the_key_is_encrypted() -> Result<()> {
    const COUNTER: &str = "/v1.0-alpha1/counters/db/visits";
    let data = outrigger_tests::Folder::new("counter")?;
    let start = |entries: &[(&str, &str)]| {
        let store = outrigger_tests::components::component("db", "state.outrigger", "v1", entries);
        Start::sidecar("shop").data(data.path()).resource("db.yaml", &store).ready()
    };
    start(&[])?.send("POST", COUNTER, &[], br#"{"add": 5}"#)?;
    let node = start(&[("primaryEncryptionKey", KEY)])?;
    for expected in ["1 of 1", "0 of 1"] {
        let mut command = Command::new(tools::binary()?);
        command.args(["state", "reencrypt", "db", "--app-id", "shop", "--resources-path"]);
        let done =
            command.arg(node.home.join("resources")).arg("--data-dir").arg(data.path()).output()?;
        ensure!(done.stdout.starts_with(expected.as_bytes()), "{done:?}");
        assert_eq!(node.get(COUNTER)?.json()["value"], 5);
    }
    Ok(())
}

#[test]
fn reencrypt_leaves_the_values_of_other_apps_and_components_alone() -> Result<()> {
    let server = Redis::start(&[])?;
    let address = server.address();
    let new_key = KEY.replace('0', "f");
    let keys = [("primaryEncryptionKey", &*new_key), ("secondaryEncryptionKey", KEY)];
    let folder = outrigger_tests::Folder::new("neighbours")?;
    for (name, prefix, more) in [
        ("statestore", "appid", &[][..]),
        ("cards", "appid", &keys[..]),
        ("bare", "none", &keys[..]),
    ] {
        let entries = [&[("redisHost", &*address), ("keyPrefix", prefix)], more].concat();
        let store = outrigger_tests::components::component(name, "state.redis", "v1", &entries);
        folder.write(&format!("resources/{name}.yaml"), &store)?;
    }
    let entries = [
        ("billing||invoice", "1", false),
        ("billing||Account||7||card", THEIRS, true),
        ("shop||session", "1", false),
        ("shop||Cart||7||items", "1", false),
        ("shop||card", THEIRS, true),
        ("token", "1", true),
    ];
    for (key, value, _) in entries {
        server.cli(&["HSET", key, "data", value, "version", "1"])?;
    }
    for name in ["bare", "cards"] {
        let mut command = Command::new(tools::binary()?);
        command.args(["state", "reencrypt", name, "--app-id", "shop", "--resources-path"]);
        command.arg(folder.join("resources")).arg("--data-dir").arg(folder.join("data"));
        let done = command.args(["--output", "json"]).output()?;
        let has_twin = name == "cards";
        ensure!(done.status.success() != has_twin, "{done:?}");
        let counts: serde_json::Value = serde_json::from_slice(&done.stdout)?;
        assert_eq!(counts["skipped"], u64::from(has_twin));
    }
    for (key, value, is_rewritten) in entries {
        assert_eq!(server.cli(&["HGET", key, "data"])? != value, is_rewritten, "{key}");
    }
    Ok(())
}

#[test]
fn a_renamed_store_does_not_start_without_its_key() -> Result<()> {
    let server = Redis::start(&[])?;
    let address = server.address();
    let start = |name: &str, more: &[(&str, &str)]| {
        let entries = [&[("redisHost", &*address)], more].concat();
        let store = outrigger_tests::components::component(name, "state.redis", "v1", &entries);
        Start::sidecar("sealed").resource("store.yaml", &store)
    };
    let key = [("primaryEncryptionKey", KEY)];
    let mut first = start("cards", &key).ready()?;
    post(&first, "/v1.0/state/cards", &json!([{ "key": "card", "value": 4111 }]))?;
    first.stop()?;

    let mut refused = start("wallet", &[]).launch()?;
    assert!(!refused.wait(SOON)?.success());
    assert!(refused.log().contains("store wallet is encrypted"), "{}", refused.log());

    assert_eq!(start("wallet", &key).ready()?.get("/v1.0/state/wallet/card")?.json(), 4111);
    let plain = start("wallet", &[("allowUnencrypted", "true")]).ready()?;
    post(&plain, "/v1.0/state/wallet", &json!([{ "key": "note", "value": 1 }]))
}
