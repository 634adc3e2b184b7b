//! Pluggable components: a program on a Unix socket that is a state store, a broker, a binding and a secret store.

pub(crate) mod program;

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, app::subscriptions, eventually, wait::poll,
};
use program::Program;
use serde_json::{Value, json};
use std::{io::Write, os::unix::net::UnixListener, sync::mpsc, thread::Builder, time::Duration};

fn component(kind: &str, name: &str, rest: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: {name}\n{rest}spec:\n  \
         type: {kind}\n  version: v1\n  metadata:\n  - name: place\n    value: here\n"
    )
}

fn start(sockets: &Folder) -> Start {
    let folder = sockets.path().as_os_str();
    Start::sidecar("plugged").environment("DAPR_COMPONENTS_SOCKETS_FOLDER", folder)
}

fn value(node: &Node, path: &str) -> Result<Value> {
    let answer = node.get(path)?;
    ensure!(answer.status == 200, "{path} answered {}: {}", answer.status, answer.text());
    Ok(answer.json())
}

#[test]
fn state() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let node = start(&sockets).resource("c.yaml", &component("state.mine", "store", "")).ready()?;
    let saved = node.post(
        "/v1.0/state/store",
        &json!([{ "key": "a", "value": 1 }, { "key": "b", "value": { "c": 2 } }]),
    )?;
    ensure!(saved.status == 204, "{}", saved.text());
    let read = node.get("/v1.0/state/store/a")?;
    ensure!((read.status, read.text().as_str()) == (200, "1"), "{}", read.text());
    let etag = read.header("etag").context("it has no etag")?.to_owned();
    let again = |etag: &str| {
        node.post("/v1.0/state/store", &json!([{ "key": "a", "value": 2, "etag": etag }]))
    };
    ensure!(again(&etag)?.status == 204, "the etag is the right one");
    ensure!(again(&etag)?.status == 409, "the etag is an old one");
    let all = node.post("/v1.0/state/store/bulk", &json!({ "keys": ["b", "none", "a"] }))?.json();
    ensure!(
        all[0]["data"]["c"] == 2 && all[1].get("data").is_none() && all[2]["data"] == 2,
        "{all}"
    );
    let steps = json!({ "operations": [
        { "operation": "delete", "request": { "key": "b" } },
        { "operation": "upsert", "request": { "key": "a", "value": 3, "etag": "0" } },
    ] });
    let refused = node.post("/v1.0/state/store/transaction", &steps)?;
    ensure!(refused.status == 409, "{} {}", refused.status, refused.text());
    let both =
        json!([{ "key": "b", "value": 3, "etag": "2" }, { "key": "a", "value": 3, "etag": "0" }]);
    let refused = node.post("/v1.0/state/store", &both)?;
    let text = refused.text();
    ensure!(refused.status == 409 && text.contains("does not say which"), "{text}");
    ensure!(node.get("/v1.0/state/store/b")?.status == 200, "a transaction happened by half");
    let removed = node.send("DELETE", "/v1.0/state/store/b", &[], b"")?;
    ensure!(removed.status == 204 && node.get("/v1.0/state/store/b")?.status == 204);
    let text = value(&node, "/v1.0/metadata")?["components"][0]["capabilities"].to_string();
    ensure!(text == r#"["ETAG","TRANSACTIONAL","TTL","QUERY_API"]"#, "{text}");
    ensure!(program.count("StateStore store place=here") == 1, "{:?}", program.calls());
    Ok(())
}

#[test]
fn apps_with_different_settings_get_different_instances() -> Result<()> {
    let folder = Folder::new("plugged")?;
    let program = Program::start(&folder.join("mine.sock"))?;
    let mut apps = Vec::new();
    for (id, place) in [("a", "here"), ("b", "there"), ("c", "here")] {
        folder.write(
            &format!("{id}/c.yaml"),
            &component("state.mine", "store", "").replace("here", place),
        )?;
        apps.push(json!({"appID": id, "appDirPath": ".", "resourcesPath": id, "command": ["sleep", "600"]}));
    }
    folder.write("dapr.yaml", &json!({"version": 1, "apps": apps}).to_string())?;
    let _node = Start::run_file(&folder.join("dapr.yaml"))
        .environment("DAPR_COMPONENTS_SOCKETS_FOLDER", folder.path())
        .switch("--enable-console=false")
        .switch("--enable-metrics=false")
        .launch()?;
    eventually("the second instance", || {
        (program.count("StateStore store~2 place=there") == 1).then_some(())
    });
    ensure!(program.count("StateStore store place=here") == 1, "{:?}", program.calls());
    Ok(())
}

#[test]
fn a_store_gets_the_metadata_of_requests() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let node = start(&sockets).resource("c.yaml", &component("state.mine", "store", "")).ready()?;
    let before = program.calls().len();
    let store = "/v1.0/state/store";
    let item = |key, ttl| json!({ "key": key, "value": 1, "metadata": { "TtlInSeconds": ttl } });
    node.post(&format!("{store}?metadata.p=1"), &json!([item("a", "60"), item("b", "-1")]))?;
    node.get(&format!("{store}/a?metadata.p=2&consistency=strong"))?;
    node.post(&format!("{store}/bulk"), &json!({ "keys": ["a", "b"], "metadata": { "p": "3" } }))?;
    node.send("DELETE", &format!("{store}/a?metadata.p=4"), &[], b"")?;
    let delete = json!({ "operation": "delete", "request": { "key": "b" } });
    let steps = json!({ "operations": [delete, delete], "metadata": { "p": "5" } });
    node.post(&format!("{store}/transaction"), &steps)?;
    // Metadata is copied for each key, so its total is bounded.
    let large = json!({ "p": "x".repeat(1 << 20) });
    for (path, body) in [
        ("bulk", json!({ "keys": vec!["a"; 40], "metadata": large })),
        ("transaction", json!({ "operations": vec![delete; 40], "metadata": large })),
    ] {
        let refused = node.post(&format!("{store}/{path}"), &body)?;
        ensure!(refused.status == 400 && refused.text().contains("less metadata"), "{refused:?}");
    }
    assert_eq!(
        program.calls()[before..].join(", "),
        "set p=1 ttlInSeconds=60, set p=1 ttlInSeconds=-1, strong get p=2, get p=3, get p=3, delete p=4, \
         transact p=5, delete p=5, delete p=5"
    );
    Ok(())
}

#[test]
fn a_save_is_a_transaction_if_the_store_has_them_and_errors_keep_their_statuses() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let policy = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {name: r}\nspec:\n  policies:\n    \
        retries: {some: {duration: 1ms, maxRetries: 3, matching: {httpStatusCodes: '429,500-599'}}}\n  \
        targets: {components: {bus: {outbound: {retry: some}}}}\n";
    let node = start(&sockets)
        .resource("a.yaml", &component("state.mine", "store", ""))
        .resource("b.yaml", &component("pubsub.mine", "bus", ""))
        .resource("c.yaml", policy)
        .resource("d.yaml", &component("state.mine", "plain", ""))
        .ready()?;
    let two = |key| json!([{ "key": "a", "value": 1, "options": { "consistency": "strong" } }, { "key": key, "value": 2 }]);
    for (store, bulk_calls) in [("store", 0), ("plain", 1)] {
        ensure!(node.post(&format!("/v1.0/state/{store}"), &two("b"))?.status == 204);
        ensure!(program.count("bulk set, 1 strong") == bulk_calls, "{:?}", program.calls());
    }
    for failed in
        [node.get("/v1.0/state/store/damaged")?, node.post("/v1.0/state/store", &two("damaged"))?]
    {
        ensure!(failed.status == 506 && failed.text().contains("it is damaged"), "{failed:?}");
    }
    // Unavailable, ResourceExhausted, Internal and FailedPrecondition: 503, 429, 500 and 400.
    for (code, calls) in [(14, 4), (8, 4), (13, 4), (9, 1)] {
        ensure!(node.post(&format!("/v1.0/publish/bus/code-{code}"), &json!(1))?.status == 500);
        ensure!(program.count(&format!("failed with {code}")) == calls, "{:?}", program.calls());
    }
    Ok(())
}

#[test]
fn a_transaction_keeps_to_the_limit_of_its_store() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let node =
        start(&sockets).resource("c.yaml", &component("state.mine", "extended", "")).ready()?;
    let items = ["a", "b", "c", "d"].map(|key| json!({"key": key, "value": 1}));
    let steps = items.clone().map(|item| json!({"operation": "upsert", "request": item}));
    let transact = |count: usize| {
        node.post("/v1.0/state/extended/transaction", &json!({"operations": steps[..count]}))
    };
    let refused = transact(4)?;
    ensure!(refused.status == 400 && refused.text().contains("supports: 3"), "{refused:?}");
    assert_eq!(node.get("/v1.0/state/extended/a")?.status, 204);
    assert_eq!(transact(3)?.status, 204);
    assert_eq!(node.post("/v1.0/state/extended", &json!(items))?.status, 204);
    assert_eq!(program.count("bulk set, 0 strong"), 1);
    Ok(())
}

#[test]
fn a_query_fills_its_pages_with_the_keys_of_its_own_app() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let foreign = component("state.mine", "foreign", "") + "  - {name: keyPrefix, value: other}\n";
    let own = component("state.mine", "extended", "");
    let node = start(&sockets).resource("a.yaml", &own).resource("b.yaml", &foreign).ready()?;
    for store in ["extended", "foreign"] {
        let items = ["a", "b", "c"].map(|key| json!({"key": key, "value": store}));
        assert_eq!(node.post(&format!("/v1.0/state/{store}"), &json!(items))?.status, 204);
    }
    let mut query = json!({"filter": {"EQ": {"id": u64::MAX}}, "page": {"limit": 2}});
    for keys in [&["a", "b"][..], &["c"][..]] {
        let page = node.post("/v1.0-alpha1/state/extended/query", &query)?.json();
        let results = page["results"].as_array().with_context(|| page.to_string())?;
        assert_eq!(Vec::from_iter(results.iter().filter_map(|it| it["key"].as_str())), keys);
        ensure!(results.iter().all(|it| it["data"] == "extended"), "{page}");
        query["page"]["token"] = page["token"].clone();
    }
    ensure!(program.count(r#"EQ {"id":18446744073709551615}"#) > 0, "{:?}", program.calls());
    let refused = node.post("/v1.0-alpha1/state/foreign/query", &query)?;
    ensure!(refused.text().contains("does not support querying"), "{refused:?}");
    Ok(())
}

#[test]
fn an_encrypted_store_gets_neither_keys_nor_plain_values() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let plain = component("state.mine", "plain", "");
    let key = "ab".repeat(16);
    let sealed = component("state.mine", "sealed", "");
    let sealed = format!("{sealed}  - name: primaryEncryptionKey\n    value: {key}\n");
    let node = start(&sockets).resource("a.yaml", &sealed).resource("b.yaml", &plain).ready()?;
    node.post("/v1.0/state/sealed", &json!([{ "key": "a", "value": { "b": 1 } }]))?;
    assert_eq!(value(&node, "/v1.0/state/sealed/a")?, json!({ "b": 1 }));
    // A component without keys returns what the store has.
    let stored = node.get("/v1.0/state/plain/a")?.text();
    ensure!(stored.contains("||") && !stored.contains('{'), "{stored}");
    ensure!(!format!("{:?}", program.calls()).contains(&key), "{:?}", program.calls());
    Ok(())
}

#[test]
fn secrets_are_served_and_resolve_other_components_settings() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let store = component("state.mine", "store", "auth:\n  secretStore: safe\n")
        .replace("value: here", "secretKeyRef:\n      name: login\n      key: inner");
    let node = start(&sockets)
        .resource("a.yaml", &store)
        .resource("b.yaml", &component("secretstores.mine", "safe", ""))
        .ready()?;
    ensure!(value(&node, "/v1.0/secrets/safe/login")? == json!({ "inner": "i", "outer": "o" }));
    let version = value(&node, "/v1.0/secrets/safe/login?metadata.version_id=2")?;
    ensure!(version == json!({ "inner": "i2", "outer": "o" }), "{version}");
    ensure!(value(&node, "/v1.0/secrets/safe/bulk")?["login"]["outer"] == "o");
    ensure!(node.get("/v1.0/secrets/safe/none")?.status == 500);
    ensure!(program.count("StateStore store place=i") == 1, "{:?}", program.calls());
    Ok(())
}

#[test]
fn input_and_output_bindings() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/bell" => Reply::json(&json!("come in")),
        _ => Reply::status(404),
    })?;
    let node = start(&sockets)
        .app_port(app.port)
        .resource("c.yaml", &component("bindings.mine", "bell", ""))
        .ready()?;
    let asked = json!({ "operation": "ring", "data": "ding", "metadata": { "times": "2" } });
    let answer = node.post("/v1.0/bindings/bell", &asked)?;
    ensure!(answer.text() == "\"ding\" 2 times", "{} {}", answer.status, answer.text());
    // The runtime also probes whether the app wants these events at all.
    eventually("the ring", || app.bodies("/bell").contains(&json!("ring")).then_some(()));
    eventually("the app's answer", || (program.count("answered \"come in\"") > 0).then_some(()));
    Ok(())
}

#[test]
fn events() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let app = App::subscriber("bus", &["news"])?;
    let node = start(&sockets)
        .app_port(app.port)
        .resource("c.yaml", &component("pubsub.mine", "bus", ""))
        .ready()?;
    eventually("a subscription", || (program.count("pulls news") > 0).then_some(()));
    let published = node.post("/v1.0/publish/bus/news", &json!({ "id": 7 }))?;
    ensure!(published.status == 204, "{}", published.text());
    let seen = app.wait_for("/on/news", 1);
    ensure!(seen[0]["data"]["id"] == 7, "{seen:?}");
    eventually("an acknowledgement", || (program.count("done") > 0).then_some(()));
    ensure!(program.count("PubSub bus consumerID=plugged") == 1, "{:?}", program.calls());
    Ok(())
}

#[test]
fn an_event_that_is_handled_while_its_subscription_ends_is_acknowledged() -> Result<()> {
    for is_shutdown in [true, false] {
        let sockets = Folder::new("plugged")?;
        let program = Program::start(&sockets.join("mine.sock"))?;
        let (started, handling) = mpsc::sync_channel(1);
        let app = App::start(move |incoming| match incoming.path.as_str() {
            "/dapr/subscribe" => Reply::json(&subscriptions("bus", &["news"])),
            "/on/news" => {
                started.send(()).ok();
                poll::<()>(Duration::from_secs(1), || None);
                Reply::verdict("SUCCESS")
            }
            _ => Reply::status(404),
        })?;
        let bus = component("pubsub.mine", "bus", "");
        let mut node = start(&sockets).app_port(app.port).resource("c.yaml", &bus).ready()?;
        eventually("a subscription", || (program.count("pulls news") > 0).then_some(()));
        node.post("/v1.0/publish/bus/news", &json!({ "id": 7 }))?;
        handling.recv_timeout(Duration::from_secs(30))?;
        if is_shutdown {
            node.stop()?;
        } else {
            node.home.write("resources/c.yaml", "")?;
        }
        eventually("an acknowledgement", || (program.count("done") == 1).then_some(()));
    }
    Ok(())
}

#[test]
fn a_late_or_restarted_component_is_used() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let node = start(&sockets).resource("c.yaml", &component("state.mine", "store", "")).ready()?;
    let status = || node.get("/v1.0/state/store/a").map_or(0, |answer| answer.status);
    ensure!(status() == 400 && node.log().contains("no pluggable component"), "{}", node.log());
    let first = Program::start(&sockets.join("mine.sock"))?;
    eventually("the component", || (status() == 204).then_some(()));
    drop(first);
    let unavailable = node.get("/v1.0/state/store/a")?;
    ensure!(
        unavailable.status == 500 && unavailable.text().contains("mine.sock"),
        "{}",
        unavailable.text()
    );
    let second = Program::start(&sockets.join("mine.sock"))?;
    eventually("the component again", || (status() == 204).then_some(()));
    ensure!(second.count("StateStore store place=here") > 0, "{:?}", second.calls());
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_silent_or_broken_component_is_reported() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let silent = UnixListener::bind(sockets.join("silent.sock"))?;
    let odd = UnixListener::bind(sockets.join("odd.sock"))?;
    Builder::new().spawn(move || {
        for stream in odd.incoming().flatten() {
            drop((&stream).write_all(b"HTTP/1.1 200 OK\r\n\r\nhello"));
        }
    })?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let node = start(&sockets)
        .resource("a.yaml", &component("state.silent", "silent", ""))
        .resource("b.yaml", &component("state.odd", "odd", ""))
        .resource("c.yaml", &component("lock.mine", "lock", ""))
        .resource("d.yaml", &component("state.mine", "store", ""))
        .ready()?;
    let log = node.log();
    for text in ["silent.sock does not answer", "odd.sock does not", "lock (lock.mine) is left out"]
    {
        ensure!(log.contains(text), "nothing of {text:?} in\n{log}");
    }
    ensure!(node.get("/v1.0/state/store/a")?.status == 204, "the others are served");
    node.assert_no_panic();
    drop((silent, program));
    Ok(())
}

#[test]
fn a_component_that_rejects_its_settings_fails_the_start() -> Result<()> {
    let sockets = Folder::new("plugged")?;
    let program = Program::start(&sockets.join("mine.sock"))?;
    let wrong = component("state.mine", "store", "").replace("here", "nowhere");
    let failed = start(&sockets).resource("c.yaml", &wrong).ready();
    let error = failed.err().context("it started")?.to_string();
    ensure!(error.contains("there is no place nowhere") && error.contains("c.yaml"), "{error}");
    drop(program);
    Ok(())
}
