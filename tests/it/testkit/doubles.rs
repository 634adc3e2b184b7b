//! Stubs, recorded events and single faults; and that a test reaches nothing real.

use super::Kit;
use anyhow::Result;
use outrigger_tests::{
    app::{App, Reply},
    http,
    node::Start,
};
use serde_json::json;

fn external_systems(port: u16) -> String {
    let component = |name, kind, entry, value: &str| {
        format!(
            "---\n{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: {name}}}, spec: {{type: {kind}, version: v1, metadata: [{{name: {entry}, value: '{value}'}}]}}}}\n"
        )
    };
    let address = format!("127.0.0.1:{port}");
    [
        format!("{{apiVersion: dapr.io/v1alpha1, kind: HTTPEndpoint, metadata: {{name: cards}}, spec: {{baseUrl: 'http://{address}/v1'}}}}\n"),
        component("hook", "bindings.http", "url", &format!("https://localhost:{port}/hook")),
        component("mail", "bindings.smtp", "host", &address),
        component("orders", "state.redis", "redisHost", &address),
    ]
    .concat()
}

#[test]
fn external_systems_are_stubs_unless_they_are_named() -> Result<()> {
    let real = App::start(|_| Reply::json(&json!("real")))?;
    let kit = Kit::start(&external_systems(real.port), &[])?;
    kit.control("stubs", json!({ "target": "cards", "path": "/charges", "body": "stub" }))?;
    assert_eq!(kit.post("/v1.0/invoke/cards/method/charges", json!(1))?, "stub");
    kit.post(&format!("/v1.0/invoke/http://127.0.0.1:{}/method/other", real.port), json!(2))?;
    kit.post("/v1.0/bindings/hook", json!({ "operation": "post", "data": 3 }))?;
    kit.post(
        "/v1.0/bindings/mail",
        json!({ "operation": "create", "data": 4, "metadata": { "emailTo": "ada" } }),
    )?;
    kit.post("/v1.0/state/orders", json!([{ "key": "a", "value": 5 }]))?;
    assert_eq!(
        kit.listed("calls", "", "target")?,
        ["cards", &format!("127.0.0.1:{}", real.port), "hook", "mail"]
    );
    let mail = &kit.listed("calls", "target=mail&path=create", "body")?[0];
    assert_eq!((&mail["data"], &mail["metadata"]["emailTo"]), (&json!(4), &json!("ada")));
    assert_eq!(real.seen().len(), 0);

    let kit = Kit::start(&external_systems(real.port), &["--real", "cards"])?;
    assert_eq!(kit.post("/v1.0/invoke/cards/method/charges", json!(1))?, "real");
    Ok(())
}

#[test]
fn external_systems_are_not_even_probed() -> Result<()> {
    let real = std::net::TcpListener::bind("127.0.0.1:0")?;
    real.set_nonblocking(true)?;
    let kit = Kit::start(&external_systems(real.local_addr()?.port()), &[])?;
    kit.control("settle", json!({ "quiet": 1 }))?;
    assert!(real.accept().is_err());
    Ok(())
}

#[test]
fn a_stub_adds_an_app_and_counted_ones_come_first() -> Result<()> {
    let kit = Kit::start("", &[])?;
    for stub in [
        json!({ "target": "pay", "status": 503, "times": 2 }),
        json!({ "target": "pay", "status": 402 }),
        json!({ "target": "pay", "path": "/cards/*", "status": 201 }),
    ] {
        kit.control("stubs", stub)?;
    }
    for path in ["a", "cards/1", "cards/1", "a"] {
        kit.try_post(&format!("/v1.0/invoke/pay/method/{path}"), json!(u64::MAX))?;
    }
    assert_eq!(kit.listed("calls", "target=pay", "status")?, [503, 503, 201, 402]);
    assert_eq!(kit.listed("calls", "path=/a", "body")?, [u64::MAX; 2]);
    Ok(())
}

#[test]
fn each_fault_does_what_it_says() -> Result<()> {
    let kit = Kit::start("", &["--stub", "pay"])?;
    for (fault, is_answered, at_once, in_the_end) in [
        ("fail", false, 0, 0),
        ("lose-response", false, 1, 1),
        ("duplicate", true, 2, 2),
        ("delay", true, 1, 1),
        ("late", false, 0, 1),
    ] {
        kit.control("faults", json!({ "fault": fault, "to": "pay", "occurrence": 2 }))?;
        kit.post("/v1.0/invoke/pay/method/first", json!(1))?;
        let status = kit.try_post(&format!("/v1.0/invoke/pay/method/{fault}"), json!(1))?.status;
        let arrived = || kit.listed("calls", &format!("path={fault}"), "body").map(|it| it.len());
        assert_eq!((status == 200, arrived()?), (is_answered, at_once), "{fault}");
        kit.control("finish", json!({}))?;
        assert_eq!(arrived()?, in_the_end, "{fault}");
    }
    kit.control("faults", json!({ "fault": "fail", "to": "nobody" }))?;
    assert_eq!(kit.get("/v1.0-alpha1/test/faults")?.json()["pending"][0]["to"], "nobody");
    Ok(())
}

#[test]
fn the_events_of_a_transaction_are_published_with_its_commit_and_once() -> Result<()> {
    let kit = Kit::start("", &[])?;
    let commit = |id: &str| {
        let publish = |topic| json!({ "operation": "publish", "request": { "key": topic, "value": id, "metadata": { "pubsubName": "pubsub" } } });
        let create = json!({ "operation": "upsert", "request": { "key": "a", "value": 1, "options": { "concurrency": "first-write" } } });
        let body = json!({ "operations": [create, publish("paid"), publish("sold")], "metadata": { "inboxId": id } });
        kit.try_post("/v1.0/state/statestore/transaction", body).map(|it| it.status < 300)
    };
    assert_eq!([commit("one")?, commit("one")?, commit("conflicts")?], [true, true, false]);
    kit.post("/v1.0/publish/pubsub/last?metadata.rawPayload=true", json!("raw"))?;
    kit.advance("30d")?;
    assert_eq!(kit.listed("events", "", "topic")?, ["paid", "sold", "last"]);
    assert_eq!(kit.listed("events", "", "data")?, ["one", "one", "raw"]);
    Ok(())
}

#[test]
fn no_other_runtime_has_the_test_routes() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let response =
        http::send(node.ports.http, "POST", "/v1.0-alpha1/test/advance", &[], br#"{"by": "1d"}"#)?;
    assert!(response.status >= 400 && !response.text().contains("ERR_TEST"), "{}", response.text());
    Ok(())
}
