//! The shards and the site that a released binary has left are whole.
//! `tests/released/spread/README.md` says what is stored and how the folder was made.

use super::{released, unpack};
use anyhow::Result;
use outrigger_tests::{Start, components::component, eventually, ports};
use serde_json::json;
use std::fs;

#[test]
fn shards_and_a_site_are_whole() -> Result<()> {
    let folder = unpack("spread/data")?;
    let port = ports::free().to_string();
    let resources = fs::read_to_string(released("spread/resources.yaml"))?.replace("21739", &port);
    let eu = Start::sidecar("shop")
        .resource("all.yaml", &resources)
        .data(&folder.join("data"))
        .ready()?;
    for key in 0..20 {
        assert_eq!(eu.get(&format!("/v1.0/state/orders/{key}"))?.json(), key);
    }
    assert_eq!(eu.get("/v1.0-alpha1/shards/orders")?.json()["shards"][1]["percent"], 75.0);
    let peers = format!("eu=127.0.0.1:{port}");
    let entries = [("site", "us"), ("peers", &peers), ("secret", "sixteen characters")];
    let us = Start::sidecar("shop")
        .resource("all.yaml", &component("carts", "state.replicated", "v1", &entries))
        .ready()?;
    for node in [&eu, &us] {
        let read = |path: &str| Some(node.get(&format!("/v1.0-alpha1/{path}")).ok()?.json());
        eventually("the last write", || {
            read("maps/carts/stock").filter(|it| it["fields"]["tea"] == 3)
        });
        assert_eq!(node.get("/v1.0/state/carts/address")?.json(), "Oslo");
        assert_eq!(node.get("/v1.0-alpha1/counters/carts/visits")?.json()["value"], 42);
        assert_eq!(node.get("/v1.0-alpha1/sets/carts/ada")?.json()["members"], json!(["tea"]));
    }
    Ok(())
}
