//! Tests specific to NATS. The conformance tests of brokers are in `pubsub.rs`.

use crate::{component::due, pubsub::open};
use outrigger_events::NewMessage;
use outrigger_tests::{
    Folder, Start,
    servers::{Nats, make_certificate},
};
use serde_json::json;

/// The error for a topic without a stream, which shows that the login succeeded.
const LOGGED_IN: &str = "nats stream add";
const REFUSED: &str = "refuses the login";

/// What publishing to a topic without a stream fails with.
async fn failure(entries: &[(&str, &str)]) -> String {
    let broker = open("pubsub.jetstream", entries);
    broker.publish("nowhere", vec![NewMessage::default()], due()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_are_accepted_or_refused() {
    let by_token = Nats::start(&["--auth", "open-sesame"]).unwrap();
    let by_name = Nats::start(&["--user", "shop", "--pass", "open-sesame"]).unwrap();
    let url = |login: &str, server: &Nats| format!("nats://{login}127.0.0.1:{}", server.port);
    for (url, token, expected) in [
        (url("", &by_token), "open-sesame", LOGGED_IN),
        (url("open-sesame@", &by_token), "", LOGGED_IN),
        (url("", &by_token), "abracadabra", REFUSED),
        (url("", &by_token), "", REFUSED),
        (url("shop:open-sesame@", &by_name), "", LOGGED_IN),
        (url("shop:abracadabra@", &by_name), "", REFUSED),
    ] {
        let failure = failure(&[("natsURL", &url), ("token", token)]).await;
        assert!(
            failure.contains(expected) && failure.contains("tried.yaml:1"),
            "{url} {token}: {failure}"
        );
        assert!(!failure.contains("sesame") && !failure.contains("abracadabra"), "{failure}");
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
    let strange = failure(&[("natsURL", &url)]).await;
    assert!(strange.contains("does not trust") && strange.contains("SSL_CERT_FILE"), "{strange}");
    // A process reads once which authorities it trusts.
    let component = json!({
        "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": "pubsub" },
        "spec": { "type": "pubsub.jetstream", "metadata": [{ "name": "natsURL", "value": url }] },
    });
    let node = Start::sidecar("shop").environment("SSL_CERT_FILE", certificate);
    let node = node.resource("pubsub.yaml", &component.to_string()).ready().unwrap();
    let answer = node.post("/v1.0/publish/pubsub/nowhere", &json!({})).unwrap();
    assert!(answer.text().contains(LOGGED_IN), "{answer:?}");
}
