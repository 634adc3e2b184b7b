//! A namespace at its quota.

use super::{Store, save, saved};
use anyhow::Result;
use outrigger_tests::{
    eventually, http,
    orders::{Shop, approve, place, post, until_shown},
};
use serde_json::json;

#[test]
fn at_its_quota_a_namespace_finishes_its_work_and_begins_none() -> Result<()> {
    let store = Store::with(&["live"])?;
    store.command("namespace quota live --bytes 1Mi --commits-per-second 500")?;
    let shop = Shop::start()?;
    let live = store.shop("live", &shop)?;
    place(&live, "o-1")?;
    let group = json!({"group": "shop"});
    post(&live, "/v1.0-alpha1/topics/pubsub/news/pause", &group)?;
    post(&live, "/v1.0/publish/pubsub/news", &json!(1))?;
    post(&live, "/v1.0/publish/pubsub/news?metadata.deliverAfter=3s", &json!(2))?;

    let value = "x".repeat(50 << 10);
    let accepted =
        (0..100).take_while(|number| save(&live, &format!("k{number}"), &value).is_ok()).count();
    assert!((20..=24).contains(&accepted), "{accepted}");
    assert!(save(&live, "new", "1").unwrap_err().to_string().contains("quota"));
    assert!(place(&live, "o-2").is_err());
    assert!(post(&live, "/v1.0/publish/pubsub/news", &json!(3)).is_err());
    save(&store.holder, "new", &value)?;

    assert_eq!(saved(&live, "k0")?, *value);
    save(&live, "k0", &value.replace('x', "y"))?;
    approve(&live, "o-1")?;
    until_shown(&live, "/v1.0/workflows/dapr/o-1", "COMPLETED");
    post(&live, "/v1.0-alpha1/topics/pubsub/news/resume", &group)?;
    assert_eq!(shop.0.wait_for("/on/news", 2).len(), 2);
    for kind in ["namespace-quota", "no-retention"] {
        until_shown(&store.holder, "/v1.0-alpha1/problems", kind);
    }
    let metrics = http::send(live.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    assert!(
        metrics.contains(r#"outrigger_namespace_quota_bytes{namespace="live"} 1048576"#),
        "{metrics}"
    );

    for number in 0..10 {
        assert_eq!(
            live.send("DELETE", &format!("/v1.0/state/statestore/k{number}"), &[], b"")?.status,
            204
        );
    }
    eventually("room", || save(&live, "new", "1").ok());
    Ok(())
}
