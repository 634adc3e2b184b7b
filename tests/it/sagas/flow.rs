//! A saga with a `flow`: its queues, as the API and the command show them, through a crash and a change of the limit.

use super::{accepted, approve, becomes, document, services, shop};
use anyhow::Result;
use outrigger_tests::{Folder, Node, eventually, tools};
use serde_json::{Value, json};
use std::process::Command;

fn spec(concurrency: u32) -> String {
    format!(
        "
  flow: {{key: '${{input.customer}}', concurrency: {concurrency}}}
  steps: [{{name: approve, wait: {{signal: approval}}}}]
"
    )
}

/// What `outrigger workflow queues` prints.
fn queues(node: &Node) -> Result<Value> {
    let mut command = Command::new(tools::binary()?);
    command.args(["workflow", "queues", "--output", "json"]);
    let output = command.args(["--dapr-http-port", &node.ports.http.to_string()]).output()?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[test]
fn the_sagas_of_a_customer_run_one_after_the_other() -> Result<()> {
    let app = services()?;
    let data = Folder::new("flow")?;
    let mut node = shop(&app, &spec(1)).data(data.path()).ready()?;
    for (id, customer) in [("z", "ada"), ("y", "ada"), ("x", "ada"), ("other", "bob")] {
        let path = format!("/v1.0-alpha1/sagas/order/start?instanceID={id}");
        accepted(&node, &path, &json!({"customer": customer}))?;
    }
    becomes(&node, "z", "RUNNING");
    becomes(&node, "other", "RUNNING");
    node.kill()?;

    let node = shop(&app, &spec(1)).data(data.path()).ready()?;
    approve(&node, "z", "yes")?;
    becomes(&node, "y", "RUNNING");
    let last = node.get("/v1.0/workflows/dapr/x?waits=true")?.json();
    assert_eq!(last["runtimeStatus"], "PENDING");
    let wait = &last["waitsFor"][0];
    assert_eq!([&wait["kind"], &wait["name"], &wait["instanceID"]], ["concurrency", "ada", "y"]);
    let longest = &queues(&node)?[0];
    assert_eq!([&longest["workflowName"], &longest["key"]], ["order", "ada"]);
    assert_eq!([&longest["running"], &longest["waiting"]], [1, 1]);
    assert_eq!(node.get("/v1.0-alpha1/workflows/queues?limit=0")?.status, 400);

    node.home.write("resources/order.yaml", &document("Saga", "order", &spec(2)))?;
    becomes(&node, "x", "RUNNING");
    for id in ["y", "x", "other"] {
        approve(&node, id, "yes")?;
    }
    eventually("empty queues", || (queues(&node).ok()? == json!([])).then_some(()));
    Ok(())
}
