//! What an autoscaler learns about the apps of pods.

use super::{SYSTEM, Store};
use crate::remote_store::app;
use anyhow::{Result, ensure};
use outrigger_tests::{Node, eventually, http};
use serde_json::json;

fn scale(node: &Node, app: &str) -> Result<http::Response> {
    http::send(node.ports.metrics, "GET", &format!("/scale/{app}"), &[], b"")
}

#[test]
fn a_node_reports_the_backlog_of_stopped_pods_and_other_pods_do_not() -> Result<()> {
    let store = Store::of(1)?;
    let node = &store.nodes[0];
    let outsider = store.pod("trial", "shop")?.ready()?;
    let worker = app("shop")?;
    for (namespace, count) in [("live", 1), ("default", 2), (SYSTEM, 3)] {
        let name = format!("{namespace}/shop");
        let mut without_app = store.pod(namespace, "shop")?.ready()?;
        for job in 0..count {
            let path = format!("/v1.0-alpha1/jobs/job{job}");
            ensure!(without_app.post(&path, &json!({"dueTime": "0s"}))?.status == 204);
        }
        without_app.stop()?;
        let until = |backlog: u64, busy: u64| {
            eventually(&format!("{name} with backlog {backlog} and busy {busy}"), || {
                let signal = scale(node, &name).ok()?.json();
                (signal["backlog"] == backlog && signal["busy"] == busy).then_some(())
            });
        };
        until(count, 0);
        assert_eq!(scale(node, "trial/shop")?.json()["backlog"], 0);
        assert_eq!(scale(&outsider, &name)?.status, 503);

        let mut pod = store.pod(namespace, "shop")?.app_port(worker.port).ready()?;
        eventually("the jobs", || {
            pod.get("/v1.0-alpha1/jobs").ok().filter(|it| it.json()["jobs"] == json!([]))
        });
        pod.stop()?;
        until(0, 1);
    }
    assert_eq!(scale(node, "default.pods/shop")?.status, 503);
    store.command("namespace delete live --yes")?;
    assert_eq!(scale(node, "live/shop")?.status, 503);
    Ok(())
}

#[test]
fn a_private_backlog_needs_a_token_of_its_namespace() -> Result<()> {
    let store = Store::with(1, |_, start| {
        start.environment("OUTRIGGER__CLUSTER__PRIVATE_BACKLOG", "true")
    })?;
    let node = &store.nodes[0];
    store.command("namespace create live")?;
    let with_token = |app: &str, token: &str| {
        let bearer = format!("Bearer {token}");
        http::send(
            node.ports.metrics,
            "GET",
            &format!("/scale/{app}"),
            &[("authorization", &bearer)],
            b"",
        )
    };
    assert_eq!(scale(node, "live/shop")?.status, 403);
    assert_eq!(scale(node, &format!("{SYSTEM}/shop"))?.status, 200);
    for (app, token, status) in [
        ("live/shop", "api:live:keda", 200),
        ("shop.live", "api:live:keda", 200),
        ("shop", "api:default:keda", 200),
        ("live/shop", "api:trial:keda", 403),
        ("live/shop", "vault:live:keda", 403),
        ("default/live/shop", "api:default:keda", 403),
    ] {
        assert_eq!(with_token(app, token)?.status, status, "{app} with {token}");
    }
    store.api.set_down(true);
    assert_eq!(with_token("live/shop", "api:live:keda")?.status, 503);
    Ok(())
}
