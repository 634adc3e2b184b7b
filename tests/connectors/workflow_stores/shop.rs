//! The app `shop` with stores for its workflows, and the worker `tests/apps/python/family.py`.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Node, Start, eventually, servers::Process, tools, wait::SOON};
use serde_json::{Value, json};
use std::{ops::Range, process::Command};

pub(crate) const FILE: &str = "workflows.yaml";

pub(crate) fn component(stores: &[(&str, &str)]) -> String {
    let entry =
        |(name, url): &(&str, &str)| json!({"name": format!("stores.{name}"), "value": url});
    let entries = Vec::from_iter(stores.iter().map(entry));
    let spec = json!({"type": "workflow.outrigger", "version": "v1", "metadata": entries});
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: workflows}}\nspec: {spec}\n"
    )
}

pub(crate) fn shop(stores: &[(&str, &str)]) -> Start {
    Start::sidecar("shop").resource(FILE, &component(stores))
}

pub(crate) fn reload(node: &Node, stores: &[(&str, &str)]) -> Result<()> {
    node.home.write(&format!("resources/{FILE}"), &component(stores)).map(drop)
}

pub(crate) fn stores_command(node: &Node, line: &str) -> Result<()> {
    let mut command = Command::new(tools::binary()?);
    command.args(["workflow", "stores"]).args(line.split(' '));
    let output = command.args(["--dapr-http-port", &node.ports.http.to_string()]).output()?;
    ensure!(output.status.success(), "{line}: {output:?}\n{}", node.log());
    Ok(())
}

/// The stores of `shop`, as `node` sees them.
pub(crate) fn stores(node: &Node) -> Option<Vec<Value>> {
    let response = node.get("/v1.0-alpha1/workflow-stores?appID=shop").ok()?;
    response.json()["stores"].as_array().cloned()
}

/// Waits until `node` reaches `count` stores that have been added.
pub(crate) fn reaches(node: &Node, count: usize) {
    let works = |store: &&Value| store["state"] == "active" && store["failure"].is_null();
    eventually("stores that work", || {
        (stores(node)?.iter().filter(works).count() == count).then_some(())
    });
}

pub(crate) fn worker(node: &Node) -> Result<(Process, Folder)> {
    let mut command = Command::new("env");
    command.arg(format!("PYTHONPATH={}", tools::root().join("clients/python").display()));
    command.arg(format!("DAPR_HTTP_PORT={}", node.ports.http));
    command.arg(tools::python()?).arg("-B").arg(tools::root().join("tests/apps/python/family.py"));
    let folder = Folder::new("worker")?;
    Ok((Process::spawn(&command, folder.path())?, folder))
}

pub(crate) fn start_orders(node: &Node, numbers: Range<u32>) {
    for number in numbers {
        let path = format!("/v1.0/workflows/dapr/order/start?instanceID=order-{number}");
        // A read fails if its store is handed over at that moment.
        eventually("a start", || {
            node.post(&path, &json!(number)).ok().filter(|response| response.status == 202)
        });
    }
}

pub(crate) fn complete_orders(node: &Node, numbers: Range<u32>) {
    for number in numbers.clone() {
        let path = format!("/v1.0/workflows/dapr/order-{number}/raiseEvent/approved");
        eventually("an event", || {
            node.post(&path, &json!(100)).ok().filter(|response| response.status == 202)
        });
    }
    for number in numbers {
        let instance = eventually(&format!("the end of order-{number}"), || {
            let instance = node.get(&format!("/v1.0/workflows/dapr/order-{number}")).ok()?.json();
            (instance["runtimeStatus"] == "COMPLETED").then_some(instance)
        });
        assert_eq!(instance["properties"]["dapr.workflow.output"], (2 * number + 200).to_string());
    }
}

/// The output of a start that fails.
pub(crate) fn refusal(start: Start) -> Result<String> {
    let mut node = start.launch()?;
    ensure!(!node.wait(SOON)?.success());
    Ok(node.log())
}

/// The instance `id`, or the error that its runtime responds with.
pub(crate) fn instance(node: &Node, id: &str) -> Option<Value> {
    Some(node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.json())
}

/// Starts a workflow that exchanges `text` with its child, by events.
pub(crate) fn start_rally(node: &Node, id: &str, text: &str) {
    let path = format!("/v1.0/workflows/dapr/rally/start?instanceID={id}");
    eventually("a start", || {
        node.post(&path, &json!(text)).ok().filter(|response| response.status == 202)
    });
}

/// Waits for the end of a rally, checks that each event has arrived once and in order, and returns the id of the child.
pub(crate) fn end_of_rally(node: &Node, id: &str, text: &str) -> Result<String> {
    let ended = eventually(&format!("the end of {id}"), || {
        instance(node, id).filter(|instance| instance["runtimeStatus"] == "COMPLETED")
    });
    let output = ended["properties"]["dapr.workflow.output"].as_str().unwrap_or_default();
    let (child, result): (String, String) = serde_json::from_str(output)?;
    assert_eq!(result, format!("{text} 0, {text} 1, {text} 2, {text} won"), "{id}");
    Ok(child)
}
