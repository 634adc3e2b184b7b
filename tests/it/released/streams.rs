//! Streams, counters and pending writes that a released binary has left are whole.
//! `tests/released/streams/README.md` says what is stored and how the folder was made.

use super::{released, unpack};
use anyhow::Result;
use outrigger_tests::{Start, eventually};
use serde_json::json;
use std::fs;

#[test]
fn streams_counters_and_pending_writes_are_whole() -> Result<()> {
    let folder = unpack("streams/data")?;
    let resources = fs::read_to_string(released("streams/resources.yaml"))?.replace("10s", "1s");
    let node = Start::sidecar("shop")
        .resource("all.yaml", &resources)
        .data(&folder.join("data"))
        .ready()?;
    let stream = |rest: &str| format!("/v1.0-alpha1/streams/pubsub/accounts/{rest}");
    let read = node.get(&stream("a-1?schema=v1"))?.json();
    let found = [&read["version"], &read["snapshot"]["data"], &read["events"][0]["id"]];
    assert_eq!(json!(found), json!([3, 3, "e3"]), "{read}");
    let repeat = [1, 2, 3].map(|n| json!({"id": format!("e{n}"), "type": "deposited", "data": n}));
    assert_eq!(node.post(&stream("a-1"), &json!({"events": repeat}))?.json()["version"], 3);
    assert_eq!(node.get(&stream("a-2"))?.status, 410);
    assert_eq!(node.get("/v1.0-alpha1/counters/statestore/visits")?.json()["value"], 42);
    let status = |key: &str| Some(node.get(&format!("/v1.0/state/statestore/{key}")).ok()?.status);
    eventually("the flush", || (status("new")? == 200 && status("old")? == 204).then_some(()));
    Ok(())
}
