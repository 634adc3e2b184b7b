//! The companion in the container of an injected sidecar.

use crate::harness::{Namespace, load_image, until};
use anyhow::{Context, Result, ensure};
use outrigger_tests::tools;
use serde_json::json;

const MANIFESTS: &str = include_str!("fixtures/mqtt.yaml");

#[test]
fn a_restricted_sidecar_passes_an_event_through_mqtt() -> Result<()> {
    let labels = [("pod-security.kubernetes.io/enforce", "restricted")];
    let namespace = Namespace::labelled("companion", &labels)?;
    let mosquitto = tools::root().join(".tools/mosquitto").canonicalize()?;
    load_image("mosquitto:test", &mosquitto.join("sbin/mosquitto"))?;
    // Mosquitto looks for its libraries relative to itself, but the image has it in another folder.
    namespace.apply(MANIFESTS.replace("LIBRARIES", &mosquitto.join("lib").to_string_lossy()))?;
    let broker = namespace.ready_pod("app=mosquitto")?;

    let shop = namespace.start_app("shop", &[])?;
    namespace.wait("component/events", |component| component["status"]["loaded"] == "1/1")?;
    let order = json!({ "order": 7 });
    // The broker drops what is published before the first subscription.
    let delivery = until("an event to be delivered", || {
        let response = shop.sidecar().post("/v1.0/publish/events/orders", &order)?;
        ensure!(response.status == 204, "{}", response.text());
        shop.seen("/orders")?.pop().context("the app has no event")
    })?;
    assert_eq!(delivery["body"]["data"], order);
    let log = broker.logs("mosquitto")?;
    assert!(log.contains(" as shop"), "{log}");
    Ok(())
}
