//! Values, actors, the outbox and queries, through a runtime.

use super::{post, sidecar};
use anyhow::{Result, ensure};
use outrigger_tests::{
    App, Node, Reply, app::subscriptions, components::component, eventually, servers::System, tools,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, process::Command};

const ACTOR: &str = "/v1.0/actors/Cart/7";
const OUTBOX: [(&str, &str); 2] =
    [("outboxPublishPubsub", "pubsub"), ("outboxPublishTopic", "changes")];
const EVENTS: usize = 10;

fn upsert(key: &str, value: &Value) -> Value {
    let metadata = json!({"contentType": "application/json"});
    json!({"operation": "upsert", "request": {"key": key, "value": value, "metadata": metadata}})
}

fn broker() -> String {
    component("pubsub", "pubsub.outrigger", "v1", &[])
}

fn app() -> Result<App> {
    App::start(|request| match request.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["changes"])),
        _ => Reply::status(200),
    })
}

/// The second runtime has a new data folder, so what it reads comes from the server.
fn keeps_values_and_actors(server: &System, kind: &str) -> Result<()> {
    let app = app()?;
    let files = [server.component("db", kind, &[("actorStateStore", "true")]), broker()];
    let value = json!({"cents": 9_007_199_254_740_993_u64, "price": "$5"});
    for is_first in [true, false] {
        let node = sidecar(&files)?.app_port(app.port).ready()?;
        eventually("the actor", || post(&node, &format!("{ACTOR}/method/wake"), &Value::Null).ok());
        if is_first {
            post(&node, "/v1.0/state/db", &json!([{"key": "k", "value": value}]))?;
            post(&node, &format!("{ACTOR}/state"), &json!([upsert("k", &value)]))?;
        }
        assert_eq!(node.get("/v1.0/state/db/k")?.json(), value);
        assert_eq!(node.get(&format!("{ACTOR}/state/k"))?.json(), value);
    }
    Ok(())
}

fn publishes_only_what_commits(server: &System, kind: &str) -> Result<()> {
    let app = App::subscriber("pubsub", &["changes"])?;
    let node =
        sidecar(&[server.component("db", kind, &OUTBOX), broker()])?.app_port(app.port).ready()?;
    let path = "/v1.0/state/db/transaction";
    let mut stale = upsert("account", &json!({"number": "stale"}));
    stale["request"]["etag"] = json!("0");
    assert!(node.post(path, &json!({"operations": [stale]}))?.status >= 400);
    for number in 0..EVENTS {
        post(&node, path, &json!({"operations": [upsert("account", &json!({"number": number}))]}))?;
    }
    let events = app.wait_for("/on/changes", EVENTS);
    let mut numbers = Vec::from_iter(events.iter().map(|event| event["data"]["number"].as_u64()));
    numbers.sort_unstable();
    assert_eq!(Value::from_iter(numbers), Value::from_iter(0..EVENTS));
    Ok(())
}

/// Runs the tests in `components/repair`, which use the store beside Dapr's unchanged component.
fn shares_data_with_dapr(server: &System, kind: &str) -> Result<()> {
    let mut go = Command::new("go");
    go.args(["test", "-vet=off", "-count=1", "-run=^TestServer", "./repair"]);
    go.env("STORE_TYPE", kind).env("AWS_EC2_METADATA_DISABLED", "true");
    go.env("STORE_SETTINGS", json!(BTreeMap::from_iter(server.entries_with(&[]))).to_string());
    let ran = go.current_dir(tools::root().join("components")).output()?;
    ensure!(
        ran.status.success(),
        "{}",
        String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat())
    );
    Ok(())
}

/// The values on the three pages of a sorted query.
fn query_in_pages(node: &Node, store: &str) -> Result<Vec<Value>> {
    let mut query = json!({
        "filter": {"OR": [{"GT": {"n": 19}}, {"IN": {"n": [1, 2]}}]},
        "sort": [{"key": "rest", "order": "DESC"}, {"key": "n"}],
        "page": {"limit": 5},
    });
    let mut found = Vec::new();
    for _ in 0..3 {
        let page = post(node, &format!("/v1.0-alpha1/state/{store}/query"), &query)?.json();
        found.extend(page["results"].as_array().unwrap().iter().map(|item| item["data"].clone()));
        query["page"]["token"] = page["token"].clone();
    }
    Ok(found)
}

fn serves_all(server: &System, kind: &str) -> Result<()> {
    keeps_values_and_actors(server, kind)?;
    publishes_only_what_commits(server, kind)?;
    shares_data_with_dapr(server, kind)
}

#[test]
#[ignore = "needs the companion"]
fn mariadb() -> Result<()> {
    serves_all(&System::mariadb()?, "state.mysql")
}

#[test]
#[ignore = "needs the companion"]
fn mongodb() -> Result<()> {
    serves_all(&System::mongodb()?, "state.mongodb")
}

#[test]
#[ignore = "needs the companion"]
fn dynamodb() -> Result<()> {
    serves_all(&System::moto()?, "state.aws.dynamodb")
}

#[test]
#[ignore = "needs the companion"]
fn azure_storage() -> Result<()> {
    for service in ["blob", "table"] {
        let server = System::azurite(service)?;
        let kind = format!("state.azure.{service}storage");
        let node = sidecar(&[server.component("db", &kind, &[])])?.ready()?;
        post(&node, "/v1.0/state/db", &json!([{"key": "k", "value": 7}]))?;
        assert_eq!(node.get("/v1.0/state/db/k")?.json(), 7);
        shares_data_with_dapr(&server, &kind)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_standalone_mongodb_has_queries_but_no_outbox() -> Result<()> {
    let server = System::mongod(&[])?;
    let files = [
        server.component("db", "state.mongodb", &[]),
        component("own", "state.outrigger", "v1", &[]),
    ];
    let node = sidecar(&files)?.ready()?;
    let item = |number: u64| json!({"key": format!("k{number:02}"), "value": {"n": number, "rest": number % 3}});
    for store in ["db", "own"] {
        post(&node, &format!("/v1.0/state/{store}"), &Value::from_iter((0..30).map(item)))?;
    }
    let found = query_in_pages(&node, "db")?;
    assert_eq!(found.len(), 12);
    assert_eq!(found, query_in_pages(&node, "own")?);

    let mut refused =
        sidecar(&[server.component("db", "state.mongodb", &OUTBOX), broker()])?.launch()?;
    assert!(refused.wait_ready().is_err());
    assert!(refused.log().contains("TRANSACTIONAL"), "{}", refused.log());
    Ok(())
}
