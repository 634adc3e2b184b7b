//! Limits of topics hold in a test runtime, which still lists all that was published.

use super::Kit;
use anyhow::Result;
use outrigger_tests::app::{App, Reply, subscriptions};
use serde_json::json;

const RESOURCES: &str = "
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec:
  type: pubsub.outrigger
  version: v1
  metadata:
    - name: topicLimits
      value: |
        orders: maxEvents=2
        unread: maxEvents=2
        ageing: maxAge=1h
        positions: maxEvents=2, whenFull=dropOldest
";

fn publish(kit: &Kit, topic: &str, number: u32) -> Result<u16> {
    Ok(kit.try_post(&format!("/v1.0/publish/pubsub/{topic}"), json!(number))?.status)
}

#[test]
fn handled_events_make_room_and_stay_listed() -> Result<()> {
    let app = App::start(|request| match request.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["orders"])),
        _ => Reply::json(&json!({})),
    })?;
    let kit = Kit::start(RESOURCES, &["--app-port", &app.port.to_string()])?;
    for number in 0..5 {
        kit.control("settle", json!({}))?;
        assert_eq!(publish(&kit, "orders", number)?, 204);
    }
    assert_eq!(kit.listed("events", "topic=orders", "data")?, [0, 1, 2, 3, 4]);
    Ok(())
}

#[test]
fn a_full_topic_refuses_or_drops_however_far_the_clock_has_moved() -> Result<()> {
    let kit = Kit::start(RESOURCES, &[])?;
    assert_eq!(publish(&kit, "ageing", 0)?, 204);
    kit.advance("59m")?;
    assert_eq!(publish(&kit, "ageing", 1)?, 204);
    kit.advance("2m")?;
    assert_eq!(publish(&kit, "ageing", 2)?, 429);

    // Longer than stored limits last without a renewal.
    kit.advance("40d")?;
    for (number, status) in [(0, 204), (1, 204), (2, 429)] {
        assert_eq!(publish(&kit, "unread", number)?, status);
        assert_eq!(publish(&kit, "positions", number)?, 204);
    }
    kit.control("settle", json!({}))?;
    assert_eq!(kit.get("/v1.0-alpha1/topics/pubsub/positions")?.json()["dropped"], 1);
    assert_eq!(kit.listed("events", "topic=positions", "data")?, [0, 1, 2]);
    Ok(())
}
