//! Workflows of the official client in a runtime that is killed while they run, and the workflow commands.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Start, tools, wait};
use serde_json::Value;
use std::{fs, process::Command, time::Duration};

#[test]
fn workflows_survive_a_runtime_that_is_killed() -> Result<()> {
    let (python, data) = (tools::python()?, Folder::new("workflows")?);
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
    let run = |line: &str| -> Result<String> {
        let mut command = Command::new(tools::binary()?);
        command.arg("workflow").args(line.split(' '));
        let output = command.args(["--dapr-http-port", &node.ports.http.to_string()]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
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
