//! The API key and the rollout that a released binary has left are whole.
//! `tests/released/gateway/README.md` says what is stored and how the folder was made.

use super::unpack;
use crate::gateway::guarded;
use anyhow::Result;
use outrigger_tests::{App, Reply, Start, eventually, http, ports};
use serde_json::json;

#[test]
fn a_key_and_a_rollout_are_whole() -> Result<()> {
    let folder = unpack("gateway/data")?;
    let port = ports::free();
    let data = folder.join("data");
    let key = std::fs::read_to_string(folder.join("key"))?;
    let routes = guarded("mine", r#"{apiKey: {}, allow: '"write" in request.claims.roles'}"#);
    let gateway = Start::gateway(port, &routes).data(&data).ready()?;
    let rollout = gateway.get("/v1.0-alpha1/rollouts/shop")?.json();
    assert_eq!(
        json!(["version", "phase", "steps", "losers"].map(|it| &rollout[it])),
        json!(["v3", "waiting", "5%:10m,50%:manual", ["v2"]])
    );
    let app = App::start(|it| {
        Reply::status(if it.header("outrigger-subject") == Some("acme") { 200 } else { 404 })
    })?;
    let _shop = Start::sidecar("shop").app_port(app.port).data(&data).ready()?;
    eventually("a request with the key", || {
        http::send(port, "GET", "/mine", &[("x-api-key", &key)], b"")
            .ok()
            .filter(|it| it.status == 200)
    });
    Ok(())
}
