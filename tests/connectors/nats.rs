//! NATS: what is particular to it. What every broker can do is tested for all of them together.

use crate::{component::due, pubsub::open};
use outrigger_events::NewMessage;
use outrigger_tests::{
    Folder, Start,
    servers::{Nats, make_certificate},
};
use serde_json::json;

/// What the server says of a topic that no stream keeps: only those who are let in are told.
const LET_IN: &str = "nats stream add";
const REFUSED: &str = "refuses the login";

/// What publishing to a topic without a stream fails with.
async fn told(entries: &[(&str, &str)]) -> String {
    let broker = open("pubsub.jetstream", entries);
    broker.publish("nowhere", vec![NewMessage::default()], due()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_are_served_and_wrong_ones_told() {
    let by_token = Nats::start(&["--auth", "open-sesame"]).unwrap();
    let by_name = Nats::start(&["--user", "shop", "--pass", "open-sesame"]).unwrap();
    let url = |login: &str, server: &Nats| format!("nats://{login}127.0.0.1:{}", server.port);
    for (url, token, expected) in [
        (url("", &by_token), "open-sesame", LET_IN),
        (url("open-sesame@", &by_token), "", LET_IN),
        (url("", &by_token), "abracadabra", REFUSED),
        (url("", &by_token), "", REFUSED),
        (url("shop:open-sesame@", &by_name), "", LET_IN),
        (url("shop:abracadabra@", &by_name), "", REFUSED),
    ] {
        let told = told(&[("natsURL", &url), ("token", token)]).await;
        assert!(told.contains(expected) && told.contains("tried.yaml:1"), "{url} {token}: {told}");
        assert!(!told.contains("sesame") && !told.contains("abracadabra"), "{told}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_checked() {
    let folder = Folder::new("nats-tls").unwrap();
    make_certificate(folder.path()).unwrap();
    let path = |name: &str| folder.join(name).display().to_string();
    let (key, certificate) = (path("server.key"), path("server.crt"));
    let server = Nats::start(&["--tls", "--tlscert", &certificate, "--tlskey", &key]).unwrap();
    let url = format!("tls://localhost:{}", server.port);
    let strange = told(&[("natsURL", &url)]).await;
    assert!(strange.contains("does not trust") && strange.contains("SSL_CERT_FILE"), "{strange}");
    // A process reads once which authorities it trusts.
    let component = json!({
        "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": "pubsub" },
        "spec": { "type": "pubsub.jetstream", "metadata": [{ "name": "natsURL", "value": url }] },
    });
    let node = Start::sidecar("shop").environment("SSL_CERT_FILE", certificate);
    let node = node.resource("pubsub.yaml", &component.to_string()).ready().unwrap();
    let answer = node.post("/v1.0/publish/pubsub/nowhere", &json!({})).unwrap();
    assert!(answer.text().contains(LET_IN), "{answer:?}");
}
