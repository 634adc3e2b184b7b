//! Protections behind a real gateway: stored responses stay with their user, and no reload opens a guarded route.
#![cfg(test)]

use crate::gateway::guarded;
use anyhow::Result;
use outrigger_tests::{App, Node, Reply, Start, eventually, http, ports};

const OPEN: &str = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: open}, spec: {rules: [{backendRefs: [{name: shop}]}]}}\n";
const CACHE: &str = "---\n{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {caches: {c: {freshFor: 10m}}}, targets: {apps: {shop: {cache: c}}}}}\n";

/// An app that checks logins itself, and answers with the one that it got.
fn shop() -> Result<(App, Node)> {
    let app = App::start(|incoming| {
        if incoming.path.starts_with("/dapr/") {
            return Reply::status(404);
        }
        let login = incoming.headers.iter().find(|(name, _)| name == "x-login");
        Reply::status(200).body(login.map(|(_, value)| value.clone()).unwrap_or_default())
    })?;
    let sidecar = Start::sidecar("shop")
        .app_port(app.port)
        .switch("--idempotency-keys")
        .components()
        .ready()?;
    Ok((app, sidecar))
}

fn status(port: u16, path: &str) -> u16 {
    http::send(port, "GET", path, &[], b"").unwrap().status
}

#[test]
fn a_stored_response_goes_only_to_its_user() -> Result<()> {
    let (app, sidecar) = shop()?;
    let port = ports::free();
    let routes = [OPEN, CACHE, &guarded("admin", "{apiKey: {}}")].concat();
    let _gateway = Start::gateway(port, &routes).data(&sidecar.data).ready()?;
    eventually("the shop", || (status(port, "/") == 200).then_some(()));
    let key = ("idempotency-key", "order-1");
    let send = |method, path, user| http::send(port, method, path, &[key, ("x-login", user)], b"");

    assert_eq!(send("POST", "/pay", "ann")?.text(), "ann");
    assert_eq!(send("POST", "/pay", "bob")?.status, 422);
    assert_eq!(http::send(port, "POST", "/pay", &[key], b"")?.status, 422);
    assert_eq!(send("POST", "/pay", "ann")?.text(), "ann");
    assert_eq!(app.bodies("/pay").len(), 1);

    for user in ["ann", "bob", "ann"] {
        assert_eq!(send("GET", "/me", user)?.text(), user);
    }
    assert_eq!(app.bodies("/me").len(), 2);
    Ok(())
}
