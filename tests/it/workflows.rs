//! Workflows of the official client in a runtime that is killed while they run, and the workflow commands.

use crate::deploys::Worker;
use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Node, Start, tools, wait};
use serde_json::{Value, json};
use std::{fs, process::Command, time::Duration};

#[test]
fn workflows_survive_a_runtime_that_is_killed() -> Result<()> {
    let python = tools::python()?;
    let data = Folder::new("workflows")?;
    let app = tools::root().join("tests/apps/python/workflow_crash.py");
    let effects = data.path().join("effects");
    fs::write(&effects, "")?;
    let command = [python.as_os_str(), app.as_os_str()];
    let start = || {
        Start::run("workflows", &command)
            .data(&data.path().join("store"))
            .environment("EFFECTS", effects.as_os_str())
            .environment("PYTHONDONTWRITEBYTECODE", "1")
    };
    for _ in 0..3 {
        let before = fs::metadata(&effects)?.len();
        let mut node = start().launch()?;
        // Kill at an arbitrary point in the middle.
        wait::eventually("activities", || {
            let now = fs::metadata(&effects).ok()?.len();
            (now > before + 150).then_some(())
        });
        node.kill()?;
    }
    let mut node = start().launch()?;
    let status = node.wait(Duration::from_secs(120))?;
    let log = node.log();
    ensure!(log.contains("check workflow.survived ok") && status.success(), "{log}");
    Ok(())
}

#[test]
fn instances_are_searched_and_exported() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let run = |line: &str| workflow(&node, line);
    run("start order --id a --tag region=eu --input 7")?;
    run("terminate a")?;
    for _ in 0..100 {
        node.post("/v1.0/workflows/dapr/order/start?tag.region=us", &Value::Null)?;
    }
    assert_eq!(run("list -o name --tag region=eu --since 1h")?, "a\n");
    assert_eq!(run("export --until 1h")? + &run("export --since 2999-01-01T00:00:00Z")?, "");
    assert!(run("list --since yesterday").is_err() && run("list --tag eu").is_err());
    assert_eq!(run("export")?.lines().count(), 101);
    let exported: Value = serde_json::from_str(&run("export --status terminated")?)?;
    assert_eq!(exported["properties"]["dapr.workflow.input"], "7");
    assert_eq!(
        [&exported["tags"]["region"], &exported["history"][1]["event"]],
        ["eu", "terminated"]
    );
    Ok(())
}

/// Runs `outrigger workflow` with the words of `line`, and returns what it has printed.
fn workflow(node: &Node, line: &str) -> Result<String> {
    let mut command = Command::new(tools::binary()?);
    command.arg("workflow").args(line.split(' '));
    let output = command.args(["--dapr-http-port", &node.ports.http.to_string()]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn orders_of_the_official_sdk_are_found_by_customer_wait_and_cause() -> Result<()> {
    let document = "apiVersion: outrigger.dev/v1\nkind: Workflow\nmetadata: {name: order}\nscopes: [shop]\n\
                    spec: {tags: {customer: '${input.customer}'}}";
    let node = Start::sidecar("shop").resource("order.yaml", document).ready()?;
    let folder = Folder::new("search")?;
    let mut app = Command::new(tools::python()?);
    app.arg(tools::root().join("tests/apps/python/workflow_search.py"));
    let _worker = Worker::deploy(&mut app, &node, "old", &folder.join("output"))?;
    let orders = [
        json!({"number": 1, "customer": "ann", "amount": -5}),
        json!({"number": 22, "customer": "bob", "amount": -7}),
        json!({"number": 3, "customer": "ann", "amount": 5}),
        json!({"number": 4, "customer": "cy", "amount": 5, "iban": "NL1"}),
    ];
    for order in &orders {
        let path = format!("/v1.0/workflows/dapr/order/start?instanceID=o{}", order["number"]);
        node.post(&path, order)?;
    }
    let run = |line: &str| workflow(&node, line);
    wait::within(Duration::from_secs(120), "the orders", || {
        let waiting = run("list -o name --waiting-for packed --custom-status paid").ok()?;
        (waiting == "o4\n" && run("count --status failed").ok()? == "3\n").then_some(())
    });
    assert_eq!(run("list -o name --tag customer=ann")?, "o3\no1\n");
    assert!(run("list --error KeyError")?.contains("KeyError in charge: 'iban'"));
    assert!(run("show o3")?.contains("customer: ann"));

    let groups = node.get("/v1.0-alpha1/workflows/failures")?.json()["groups"].take();
    assert_eq!(
        [&groups[0]["count"], &groups[1]["count"], &groups[2]],
        [&json!(2), &json!(1), &Value::Null]
    );
    let cause = groups[0]["cause"].as_str().unwrap_or_default();
    assert_eq!(groups[0]["query"], format!("cause={cause}"));
    assert_eq!(run(&format!("list -o name --cause {cause}"))?, "o22\no1\n");
    assert!(run("failures")?.contains("ValueError in charge: order"));
    // No instance of the group was created after its last failure.
    let last = groups[0]["lastAt"].as_str().unwrap_or_default();
    assert!(run(&format!("failures --since {last}"))?.contains(cause));
    let signal = json!({"event": "packed"});
    let kept =
        node.post("/v1.0-alpha1/workflows/dapr/order/signalWithStart?instanceID=o3", &signal)?;
    assert_eq!(kept.json(), json!({"instanceID": "o3", "waitsForRetry": true}));

    assert!(
        run("list --status faild").is_err_and(|it| it.to_string().contains("did you mean failed?"))
    );
    assert_eq!(
        node.get("/v1.0-alpha1/workflows?staus=failed")?.code(),
        "ERR_WORKFLOW_FILTER_INVALID"
    );
    let ignoring = node.get("/v1.0-alpha1/workflows?_=1")?.json();
    assert!(
        ignoring["workflows"][3].is_object() && ignoring["warnings"][0].is_string(),
        "{ignoring}"
    );
    Ok(())
}
