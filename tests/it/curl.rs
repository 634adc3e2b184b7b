//! Plain `curl`: state, publish, subscribe and invoke without any client library.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{App, Reply, Start, app::subscriptions};
use serde_json::json;
use std::process::Command;

pub(crate) fn curl(arguments: &[&str]) -> Result<String> {
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--max-time", "30"])
        .args(arguments)
        .output()
        .context("curl is missing; run `cargo xtask tools`")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "curl failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

#[test]
fn state_publish_subscribe_invoke() -> Result<()> {
    let topics = subscriptions("pubsub", &["curl"]);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&topics),
        "/hello" => Reply::status(200).body(format!("hello, {}", incoming.json()["name"])),
        "/on/curl" => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    let node = Start::sidecar("curl").app_port(app.port).components().ready()?;
    let at = |path: &str| format!("http://127.0.0.1:{}{path}", node.ports.http);
    let status = ["--output", "/dev/null", "--write-out", "%{http_code}"];

    let saved = curl(
        &[&status[..], &["-d", r#"[{"key":"k","value":{"v":1}}]"#, &at("/v1.0/state/statestore")]]
            .concat(),
    )?;
    ensure!(saved == "204", "saving answered {saved}");
    let read = curl(&[&at("/v1.0/state/statestore/k")])?;
    ensure!(read == r#"{"v":1}"#, "read {read}");

    let published = curl(
        &[
            &status[..],
            &[
                "-H",
                "content-type: application/json",
                "-d",
                r#"{"id":7}"#,
                &at("/v1.0/publish/pubsub/curl"),
            ],
        ]
        .concat(),
    )?;
    ensure!(published == "204", "publishing answered {published}");
    let envelope = &app.wait_for("/on/curl", 1)[0];
    ensure!(envelope["data"] == json!({ "id": 7 }), "delivered {envelope}");

    let called = curl(&["-d", r#"{"name":"ada"}"#, &at("/v1.0/invoke/curl/method/hello")])?;
    ensure!(called == r#"hello, "ada""#, "called {called}");
    // HTTP/2 without TLS, as Dapr serves it.
    let prior = curl(&["--http2-prior-knowledge", &at("/v1.0/state/statestore/k")])?;
    ensure!(prior == r#"{"v":1}"#, "over HTTP/2 read {prior}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_call_rejected_before_its_body_arrives_gets_a_response() -> Result<()> {
    let node = Start::sidecar("curl").components().ready()?;
    let message = node.home.write("message", "\0\0\0\0\0")?;
    let sent = format!("@{}", message.display());
    let url = format!("http://127.0.0.1:{}", node.ports.grpc);
    let url = format!("{url}/shop.Cart/Pay");
    let headers = ["content-type: application/grpc", "te: trailers", "dapr-app-id: absent"];
    let mut words = vec!["--http2-prior-knowledge", "--include", "--data-binary", &sent];
    words.extend(headers.iter().flat_map(|header| ["-H", header]));
    words.push(&url);
    // This used to be a race: one call in twenty failed.
    for _ in 0..100 {
        let refused = curl(&words)?;
        ensure!(refused.contains("grpc-status: 5"), "{refused}");
    }
    node.assert_no_panic();
    Ok(())
}
