//! Instances that fail under an old version of an app and are retried under a new one, with each official SDK.
//!
//! The workflow `order` runs the step `charge`, then what its input says, and waits for the event `packed`. In the old version the step
//! `mail` fails. The step `flaky` fails at first, if the SDK has retry policies. `patient` is the same workflow with `onError: pause`.
//!
//! | input | what it does |
//! |---|---|
//! | `start`, `code` | the old version raises before or after the charge |
//! | `step` | `mail`, whose result it returns |
//! | `fan-out` | `mail` and `flaky` at once, with three attempts each |
//! | `child` | a child workflow with the input `step` |
//! | `compensates` | `mail`; if that fails, `refund`, and it raises the error again |

use crate::deploys::Worker;
use anyhow::Result;
use outrigger_tests::{Folder, Node, Start, orders::outrigger, tools, wait};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs, process::Command, time::Duration};

const PAUSING_WORKFLOW: &str = "
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: patient}
scopes: [shop]
spec: {onError: pause}
";
const TIMEOUT: Duration = Duration::from_secs(120);
/// The id of each instance, its workflow and its input.
const INSTANCES: [[&str; 3]; 11] = [
    ["start", "order", "start"],
    ["code", "order", "code"],
    ["step", "order", "step"],
    ["by-hand", "order", "step"],
    ["fan-out", "order", "fan-out"],
    ["down", "order", "child"],
    ["up", "order", "child"],
    ["compensates", "order", "compensates"],
    ["paused-start", "patient", "start"],
    ["paused-code", "patient", "code"],
    ["paused-step", "patient", "step"],
];

/// Waits until the instance has this status, and returns its properties.
fn becomes(node: &Node, id: &str, status: &str) -> Value {
    wait::within(TIMEOUT, &format!("{id} to be {status}"), || {
        let mut instance = node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.json();
        (instance["runtimeStatus"] == status).then(|| instance["properties"].take())
    })
}

fn history(node: &Node, id: &str) -> Result<Vec<Value>> {
    let history = node.get(&format!("/v1.0-alpha1/workflows/dapr/{id}/history"))?.json();
    Ok(history["events"].as_array().cloned().unwrap_or_default())
}

/// Runs `outrigger workflow retry` with these words.
fn retry(node: &Node, words: &str) -> Result<Value> {
    let variables = [("DAPR_HTTP_PORT", node.ports.http.to_string()), ("USER", "ada".to_owned())];
    outrigger(&format!("workflow retry {words}"), &variables)
}

fn retry_all(node: &Node) -> Result<()> {
    for id in ["start", "code"] {
        assert_eq!(retry(node, id)?["steps"], json!([]), "{id}");
    }
    for id in ["step", "fan-out", "paused-step"] {
        assert_eq!(retry(node, id)?["steps"].as_array().map(Vec::len), Some(1), "{id}");
    }
    retry(node, "by-hand --result null")?;
    assert_eq!(retry(node, "down")?["relatives"], json!(["down-child"]));
    assert_eq!(retry(node, "up-child")?["relatives"], json!(["up"]));
    let refusal = format!("{:?}", retry(node, "compensates"));
    assert!(refusal.contains("may have undone earlier steps"), "{refusal}");
    let events = history(node, "compensates")?;
    let charge = events.iter().find_map(|event| event["number"].as_u64()).unwrap_or_default();
    retry(node, &format!("compensates --from {charge}")).map(drop)
}

fn is_repaired(app: &mut Command, has_retry_policies: bool) -> Result<()> {
    let node = Start::sidecar("shop").resource("patient.yaml", PAUSING_WORKFLOW).ready()?;
    let folder = Folder::new("repairs")?;
    let output = folder.join("output");

    let old = Worker::deploy(app, &node, "old", &output)?;
    for [id, name, input] in INSTANCES {
        node.post(&format!("/v1.0/workflows/dapr/{name}/start?instanceID={id}"), &json!(input))?;
    }
    for [id, name, _] in INSTANCES {
        let failed = becomes(&node, id, if name == "order" { "FAILED" } else { "STALLED" });
        assert!(failed["dapr.workflow.failure.error_message"].is_string(), "{id}: {failed}");
    }
    let ids = INSTANCES.iter().map(|[id, ..]| *id).chain(["down-child", "up-child"]);
    for id in ids.clone() {
        node.post(&format!("/v1.0/workflows/dapr/{id}/raiseEvent/packed"), &json!(1))?;
    }
    // JavaScript fails a fan-out at once. If the other branch were lost with its worker, it would rightly run again.
    wait::within(TIMEOUT, "the other branch", || {
        let events = history(&node, "fan-out").ok()?;
        (events.iter().filter(|it| it["event"] == "activity done").count() == 2).then_some(())
    });
    drop(old);

    let _new = Worker::deploy(app, &node, "new", &output)?;
    retry_all(&node)?;
    for id in ids {
        let result = becomes(&node, id, "COMPLETED")["dapr.workflow.output"].take();
        // Go leaves its variable as it is for a null.
        assert!(id == "by-hand" || result == "\"done\"", "{id}: {result}");
    }
    let events = history(&node, "step")?;
    let retried = events.iter().find(|it| it["event"] == "retried").cloned().unwrap_or_default();
    assert_eq!(retried["name"], "user ada");
    assert!(retried["error"].as_str().is_some_and(|it| it.contains("mail is down")), "{retried}");
    check_executions(&fs::read_to_string(output)?, has_retry_policies);
    Ok(())
}

fn check_executions(output: &str, has_retry_policies: bool) {
    let execution_ids = |step: &str| -> Vec<&str> {
        let start = format!("ran {step} ");
        output.lines().filter_map(|line| line.strip_prefix(&start)).collect()
    };
    let charges = INSTANCES.iter().map(|[id, ..]| *id).filter(|id| *id != "compensates");
    for id in charges.chain(["down-child", "up-child"]) {
        assert_eq!(execution_ids(&format!("{id}/charge")).len(), 1, "{id}\n{output}");
    }
    let (mail, flaky) = if has_retry_policies { (4, 2) } else { (2, 1) };
    for (step, times) in [
        ("step/mail", 2),
        ("by-hand/mail", 1),
        ("paused-step/mail", 2),
        ("down-child/mail", 2),
        ("up-child/mail", 2),
        ("fan-out/mail", mail),
        ("fan-out/flaky", flaky),
        ("compensates/charge", 2),
        ("compensates/refund", 1),
        ("compensates/mail", 2),
    ] {
        assert_eq!(execution_ids(step).len(), times, "{step}\n{output}");
    }
    assert_eq!(BTreeSet::from_iter(execution_ids("step/mail")).len(), 1, "{output}");
}

#[test]
fn python() -> Result<()> {
    let app = tools::root().join("tests/apps/python/workflow_repair.py");
    is_repaired(Command::new(tools::python()?).arg(app), true)
}

#[test]
fn javascript() -> Result<()> {
    let (node, modules) = tools::node()?;
    let app = tools::root().join("tests/apps/javascript/workflow_repair.js");
    is_repaired(Command::new(node).arg(app).env("NODE_PATH", modules), false)
}

#[test]
fn go() -> Result<()> {
    is_repaired(&mut Command::new(tools::dapr_repair()?), true)
}

#[test]
fn java() -> Result<()> {
    let mut java = Command::new("java");
    // The optimising compiler would cost more than it saves.
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--class-path"]);
    java.arg(tools::java_workflows()?.join("*"));
    is_repaired(java.arg(tools::root().join("tests/apps/java/WorkflowRepair.java")), true)
}
