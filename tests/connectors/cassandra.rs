//! `state.cassandra` on a real Cassandra.

use anyhow::Result;
use outrigger_tests::{Node, Start, components::component, servers::Cassandra, wait};
use serde_json::{Value, json};

fn shop(server: &Cassandra, more: &[(&str, &str)]) -> Result<Node> {
    let host = Cassandra::address(0);
    let port = server.port.to_string();
    let store = component(
        "db",
        "state.cassandra",
        "v1",
        &[&[("hosts", &*host), ("port", &port)], more].concat(),
    );
    let node = Start::sidecar("shop").resource("db.yaml", &store).ready()?;
    wait::within(wait::SOON * 6, "the table", || {
        (node.get("/v1.0/state/db/k").ok()?.status == 204).then_some(())
    });
    Ok(node)
}

fn save(node: &Node, items: Value) -> Result<(u16, String)> {
    node.post("/v1.0/state/db", &items).map(|it| (it.status, it.code()))
}

#[test]
fn it_keeps_lists_and_expires_state_and_refuses_what_it_cannot_promise() -> Result<()> {
    let server = Cassandra::start(1)?;
    let node = shop(&server, &[])?;
    let mut items: Vec<_> =
        (0..250).map(|at| json!({"key": format!("k-{at}"), "value": {"n": at}})).collect();
    items
        .push(json!({"key": "k-7", "value": {"n": u64::MAX}, "metadata": {"ttlInSeconds": "600"}}));
    assert_eq!(save(&node, json!(items))?.0, 204);
    let found = node.get("/v1.0/state/db/k-7?consistency=strong")?;
    assert!(
        found.json()["n"] == u64::MAX && found.header("metadata.ttlexpiretime").is_some(),
        "{found:?}"
    );
    assert_eq!(node.send("DELETE", "/v1.0/state/db/k-8", &[], b"")?.status, 204);
    let query = json!({"filter": {"LT": {"n": 10}}, "sort": [{"key": "n", "order": "DESC"}], "page": {"limit": 2}});
    let results = &node.post("/v1.0-alpha1/state/db/query", &query)?.json()["results"];
    assert_eq!([&results[0]["key"], &results[1]["key"]], ["k-9", "k-6"]);
    let mut count = 0;
    let mut after = Some(String::new());
    while let Some(token) = after {
        let page = node.get(&format!("/v1.0-alpha1/state/db?limit=60&after={token}"))?.json();
        (count, after) = (
            count + page["items"].as_array().map_or(0, Vec::len),
            page["next"].as_str().map(str::to_owned),
        );
    }
    assert_eq!(count, 249);

    for refused in [
        json!({"etag": "1"}),
        json!({"options": {"concurrency": "first-write"}}),
        json!({"metadata": {"consistencyLevel": "most"}}),
    ] {
        let mut item = refused;
        (item["key"], item["value"]) = (json!("b"), json!(1));
        assert_eq!(
            save(&node, json!([{"key": "a", "value": 1}, item]))?,
            (400, "ERR_STATE_NOT_SUPPORTED".to_owned())
        );
    }
    let steps =
        json!({"operations": [{"operation": "upsert", "request": {"key": "a", "value": 1}}]});
    assert_eq!(
        node.post("/v1.0/state/db/transaction", &steps)?.code(),
        "ERR_STATE_STORE_NOT_SUPPORTED"
    );
    assert_eq!(node.get("/v1.0/state/db/a")?.status, 204);
    // Pages of the server shrink to one row where values are this large.
    for at in 0..12 {
        assert_eq!(
            save(&node, json!([{"key": format!("large-{at}"), "value": "x".repeat(3 << 20)}]))?.0,
            204
        );
    }
    let query = json!({"filter": {"EQ": {"n": 3}}});
    assert_eq!(
        node.post("/v1.0-alpha1/state/db/query", &query)?.json()["results"][0]["key"],
        "k-3"
    );
    // One replica cannot give two answers.
    assert_eq!(node.get("/v1.0/state/db/a?metadata.consistencyLevel=TWO")?.status, 500);
    assert_eq!(node.get("/v1.0-alpha1/state/db?metadata.consistencyLevel=TWO")?.status, 500);
    assert_eq!(
        node.post("/v1.0-alpha1/state/db/query?metadata.consistencyLevel=TWO", &json!({}))?.status,
        500
    );
    Ok(())
}

#[test]
#[ignore = "three servers: `cargo xtask test --long`"]
fn with_one_node_of_three_down_a_quorum_works_and_all_does_not() -> Result<()> {
    let mut cluster = Cassandra::start(3)?;
    let node = shop(&cluster, &[("replicationFactor", "3")])?;
    assert_eq!(save(&node, json!([{"key": "k", "value": 0}]))?.0, 204);
    cluster.kill(0);
    for value in 1..=100 {
        let key = format!("k{}", value % 10);
        assert_eq!(
            save(
                &node,
                json!([{"key": key, "value": value, "options": {"consistency": "strong"}}])
            )?,
            (204, String::new())
        );
        assert_eq!(node.get(&format!("/v1.0/state/db/{key}?consistency=strong"))?.json(), value);
    }
    assert_eq!(save(&node, json!([{"key": "k", "value": 1}]))?.0, 500);
    cluster.kill(1);
    assert_eq!(node.get("/v1.0/state/db/k1?consistency=strong")?.status, 500);
    wait::within(wait::SOON * 3, "one replica", || {
        (node.get("/v1.0/state/db/k1?consistency=eventual").ok()?.status == 200).then_some(())
    });
    Ok(())
}
