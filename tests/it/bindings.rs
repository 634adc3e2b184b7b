//! Bindings and cryptography: a cron binding calls the app, the app calls a folder and another service, and documents
//! are encrypted and decrypted with keys that it never sees.

use anyhow::{Result, ensure};
use outrigger_tests::{App, Folder, Reply, Start, eventually, http, ports, tools};
use serde_json::{Value, json};
use std::time::Duration;

/// A component; `metadata` in YAML's short form.
fn component(name: &str, kind: &str, metadata: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
         spec: {{type: {kind}, version: v1, metadata: [{metadata}]}}\n---\n"
    )
}

fn components() -> String {
    let keys = r#"{"keys":[{"kid":"mine","kty":"oct","k":"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"}]}"#;
    [
        component("tick", "bindings.cron", "{name: schedule, value: '@every 200ms'}"),
        component("files", "bindings.localstorage", "{name: rootPath, value: files}"),
        component("keys", "crypto.dapr.jwks", &format!("{{name: jwks, value: '{keys}'}}")),
    ]
    .concat()
}

#[test]
fn a_cron_binding_calls_the_app_and_its_response_is_applied() -> Result<()> {
    let is_warm = std::sync::atomic::AtomicBool::new(false);
    let app =
        App::start(move |incoming| match (incoming.method.as_str(), incoming.path.as_str()) {
            ("OPTIONS", "/tick") if !is_warm.swap(true, std::sync::atomic::Ordering::Relaxed) => {
                Reply::status(503)
            }
            ("OPTIONS", "/tick" | "/on/other") => Reply::status(200),
            ("POST", "/tick") => Reply::json(&json!({
                "storeName": "memory",
                "state": [{ "key": "ticked", "value": { "n": 1 } }],
                "to": ["files"],
                "data": "from the clock!",
            })),
            ("POST", "/on/other") => Reply::status(200),
            _ => Reply::status(404),
        })?;
    let other = "{name: schedule, value: '* * * * * *'}, {name: route, value: /on/other}";
    let unwanted =
        component("unwanted", "bindings.cron", "{name: schedule, value: '@every 100ms'}");
    let mut node = Start::sidecar("ticking")
        .app_port(app.port)
        .components()
        .resource("bindings.yaml", &components())
        .resource("other.yaml", &(component("other", "bindings.cron", other) + &unwanted))
        .ready()?;
    drop(app.wait_for("/tick", 3));
    drop(app.wait_for("/on/other", 2));
    let tick = app.seen().into_iter().rfind(|one| one.path == "/tick" && one.method == "POST");
    let tick = tick.expect("it was waited for");
    ensure!(tick.header("readtimeutc").is_some() && tick.header("traceparent").is_some());
    eventually("what the answer asked for", || {
        let saved = node.get("/v1.0/state/memory/ticked").ok()?.json() == json!({ "n": 1 });
        let files = node.home.join("files").read_dir().ok()?.next().is_some();
        (saved && files).then_some(())
    });
    ensure!(!app.seen().iter().any(|one| one.path == "/unwanted" && one.method == "POST"));
    let listed = node.get("/v1.0/metadata")?.json();
    let listed = listed["components"].as_array().into_iter().flatten();
    let files = listed.clone().find(|one| one["name"] == "files").cloned().unwrap_or_default();
    ensure!(files["capabilities"] == json!(["OUTPUT_BINDING"]), "{files}");
    let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    ensure!(metrics.contains("dapr_component_input_binding_count{"), "{metrics}");
    ensure!(metrics.contains("dapr_component_output_binding_count{"), "{metrics}");
    ensure!(node.stop()?.success(), "{}", node.log());
    node.assert_no_panic();
    Ok(())
}

#[test]
fn the_app_calls_a_folder_and_a_service() -> Result<()> {
    let service = App::start(|incoming| match incoming.path.as_str() {
        "/api/echo?a=b" => Reply::status(201).with("x-kind", "test").body(incoming.body.clone()),
        "/api/moved" => Reply::status(302).with("location", "/api/echo?a=b"),
        _ => Reply::status(503).body("busy"),
    })?;
    let url = format!("{{name: url, value: 'http://127.0.0.1:{}/api'}}", service.port);
    let node = Start::sidecar("calling")
        .resource("a.yaml", &(components() + &component("web", "bindings.http", &url)))
        .ready()?;
    let call = |name: &str, asked: &Value| node.post(&format!("/v1.0/bindings/{name}"), asked);
    let made = call(
        "files",
        &json!({ "operation": "create", "data": "hi, you", "metadata": { "fileName": "../a/b" } }),
    )?;
    ensure!(made.json() == json!({ "fileName": "a/b" }), "{made:?}");
    let read = call("files", &json!({ "operation": "get", "metadata": { "fileName": "a/b" } }))?;
    ensure!(read.status == 200 && read.text() == "hi, you", "{read:?}");
    let gone = call("files", &json!({ "operation": "delete", "metadata": { "fileName": "a/b" } }))?;
    ensure!(gone.status == 204, "{gone:?}");

    let asked = json!({ "operation": "post", "data": { "n": 1 }, "metadata": { "path": "/echo?a=b", "X-Own": "1" } });
    let answer = call("web", &asked)?;
    ensure!(answer.status == 200 && answer.json() == json!({ "n": 1 }), "{answer:?}");
    ensure!(answer.header("metadata.statuscode") == Some("201"), "{answer:?}");
    ensure!(answer.header("metadata.x-kind") == Some("test"), "{answer:?}");
    let seen = service.seen().pop().expect("it has answered");
    ensure!(seen.header("x-own") == Some("1") && seen.header("traceparent").is_some(), "{seen:?}");
    let moved = call("web", &json!({ "operation": "get", "metadata": { "path": "moved" } }))?;
    ensure!(moved.header("metadata.statuscode") == Some("201"), "{moved:?}");
    let busy = call("web", &json!({ "operation": "get" }))?;
    ensure!(busy.status == 500 && busy.code() == "ERR_INVOKE_OUTPUT_BINDING", "{busy:?}");
    ensure!(busy.header("metadata.statuscode") == Some("503"), "{busy:?}");
    let reply =
        call("web", &json!({ "operation": "get", "metadata": { "errorIfNot2XX": false } }))?;
    ensure!(reply.status == 200 && reply.text() == "busy", "{reply:?}");

    for (name, asked, expected) in [
        ("files", json!({ "operation": "burn" }), "supported operations:create get list delete"),
        ("files", json!({}), "operation field is missing"),
        ("tick", json!({ "operation": "create" }), "couldn't find output binding tick"),
        ("none", json!({ "operation": "create" }), "couldn't find output binding none"),
    ] {
        let refused = call(name, &asked)?;
        let is_right =
            refused.code() == "ERR_INVOKE_OUTPUT_BINDING" && refused.text().contains(expected);
        ensure!(is_right, "{refused:?}");
    }
    Ok(())
}

#[test]
fn documents_are_encrypted_and_decrypted() -> Result<()> {
    let home = Folder::new("keys")?;
    home.write("keys/short", "AAECAwQFBgcICQoLDA0ODw==")?;
    let folder = format!("{{name: path, value: '{}'}}", home.join("keys").display());
    let folder = component("folder", "crypto.dapr.localstorage", &folder);
    let node = Start::sidecar("secretive").resource("a.yaml", &(components() + &folder)).ready()?;
    let put = |path: &str, headers: &[(&str, &str)], body: &[u8]| {
        node.send("PUT", &format!("/v1.0-alpha1/crypto/{path}"), headers, body)
    };
    let plain: Vec<u8> = (0..=255).cycle().take(200_000).collect();
    let with = [("dapr-key-name", "mine"), ("dapr-key-wrap-algorithm", "AES")];
    let sealed = put("keys/encrypt", &with, &plain)?;
    ensure!(sealed.status == 200 && sealed.body.starts_with(b"dapr.io/enc/v1\n"), "{sealed:?}");
    let opened = put("keys/decrypt", &[], &sealed.body)?;
    ensure!(opened.status == 200 && opened.body == plain, "{} {}", opened.status, opened.code());
    let mut damaged = sealed.body.clone();
    damaged[150_000] ^= 1;
    for (path, headers, body, code) in [
        ("keys/decrypt", &[][..], &damaged[..], "ERR_CRYPTO"),
        ("keys/decrypt", &[][..], &sealed.body[..100_000], "ERR_CRYPTO"),
        ("keys/decrypt", &[("dapr-key-name", "other")][..], &sealed.body, "ERR_CRYPTO"),
        ("keys/encrypt", &with[..1], &plain, "ERR_BAD_REQUEST"),
        ("folder/encrypt", &[("dapr-key-name", "short"), with[1]][..], &plain, "ERR_CRYPTO"),
        ("none/encrypt", &with[..], &plain, "ERR_CRYPTO_PROVIDER_NOT_FOUND"),
    ] {
        let refused = put(path, headers, body)?;
        ensure!(refused.code() == code, "{path} {headers:?}: {refused:?}");
    }
    Ok(())
}

/// The official client: input and output bindings, and documents that it streams in chunks.
#[test]
fn python() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/bindings_app.py");
    let mut node = Start::run("python-bindings", &[python.as_os_str(), app.as_os_str()])
        .app_port(ports::free())
        .flag("--app-protocol", "grpc")
        .resource("bindings.yaml", &components())
        .environment("PYTHONDONTWRITEBYTECODE", "1")
        .launch()?;
    let status = node.wait(Duration::from_secs(120))?;
    let log = node.log();
    for name in ["binding.tick", "binding.files", "crypto.document", "crypto.damage"] {
        ensure!(log.contains(&format!("check {name} ok")), "{name} did not hold\n{log}");
    }
    ensure!(status.success(), "ended with {status}\n{log}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_login_in_a_url_is_sent_and_never_logged() -> Result<()> {
    let other = App::start(|_| Reply::status(200))?;
    let elsewhere = format!("http://127.0.0.1:{}/", other.port);
    let service = App::start(move |_| Reply::status(302).with("location", &elsewhere))?;
    let url = format!("http://ann:hunter2@127.0.0.1:{}", service.port);
    let binding = component("web", "bindings.http", &format!("{{name: url, value: '{url}'}}"));
    let endpoint = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata: {{name: bank}}\nspec: {{baseUrl: '{url}'}}\n"
    );
    let node = Start::sidecar("calling")
        .flag("--log-level", "debug")
        .resource("a.yaml", &(binding + &endpoint))
        .ready()?;
    let sent = |app: &App| {
        app.seen().pop().expect("it was called").header("authorization").map(str::to_owned)
    };
    node.post("/v1.0/bindings/web", &json!({ "operation": "get" }))?;
    assert_eq!(sent(&service).as_deref(), Some("Basic YW5uOmh1bnRlcjI="));
    assert_eq!(sent(&other), None);
    let own = json!({ "operation": "get", "metadata": { "Authorization": "Bearer own" } });
    node.post("/v1.0/bindings/web", &own)?;
    assert_eq!(sent(&service).as_deref(), Some("Bearer own"));
    node.get("/v1.0/invoke/bank/method/a")?;
    assert_eq!(sent(&service).as_deref(), Some("Basic YW5uOmh1bnRlcjI="));

    let refusal = node.get(&format!("/v1.0/invoke/{url}/method/by-url"))?.text();
    let log =
        eventually("the call in the log", || Some(node.log()).filter(|it| it.contains("by-url")));
    let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    for text in [refusal, log, metrics] {
        ensure!(!text.contains("hunter2"), "{text}");
    }
    Ok(())
}

#[test]
fn an_event_comes_again_until_the_actions_of_its_response_succeed() -> Result<()> {
    let calls = std::sync::atomic::AtomicU32::new(0);
    let app = App::start(move |incoming| {
        if incoming.path != "/tick" {
            return Reply::status(404);
        }
        Reply::json(&match calls.fetch_add(1, std::sync::atomic::Ordering::SeqCst) {
            0 => json!({"storeName": "gone", "state": [{"key": "a", "value": 1}]}),
            1 => json!({"to": ["gone"], "data": 1}),
            _ => {
                json!({"to": ["ann@example.com"], "data": "hi", "storeName": "Main St", "state": "CA"})
            }
        })
    })?;
    let entries = "{name: schedule, value: '@every 2s'}, {name: direction, value: input}";
    let retry = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {
        policies: {retries: {soon: {duration: 1ms, maxRetries: 9}}}, targets: {components: {tick: {inbound: {retry: soon}}}}}}";
    let files = component("tick", "bindings.cron", entries) + retry;
    let _node = Start::sidecar("shop").app_port(app.port).resource("tick.yaml", &files).ready()?;
    drop(app.wait_for("/tick", 4));
    let seen = app.seen();
    let times: Vec<_> = seen.iter().filter_map(|call| call.header("readtimeutc")).collect();
    assert_eq!(times.iter().filter(|time| **time == times[0]).count(), 3, "{times:?}");
    Ok(())
}
