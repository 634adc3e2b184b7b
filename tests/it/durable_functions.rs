//! Workflows of our Python library beside those of the official SDK. `clients/scenarios` tests the libraries on their own.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Start, eventually, ports, tools};
use serde_json::json;
use std::process::Command;

const SECRET: &str = "4242-4242-4242-4242";

#[test]
fn both_kinds_call_each_other_and_no_file_has_their_encrypted_data() -> Result<()> {
    let key = "ab".repeat(32);
    let encryption = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: workflows}}\nspec:\n  type: workflow.outrigger\n  version: v1\n  \
         metadata: [{{name: primaryEncryptionKey, value: {key}}}]\n---\n\
         apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: statestore}}\nspec:\n  type: state.outrigger\n  version: v1\n  \
         metadata: [{{name: primaryEncryptionKey, value: {key}}}]\n"
    );
    let data = Folder::new("functions")?;
    let start = Start::sidecar("shop").resource("encryption.yaml", &encryption);
    let mut node = start.data(data.path()).ready()?;

    let mut app = Command::new(tools::python()?);
    app.arg(tools::root().join("tests/apps/python/both_libraries.py"));
    app.env("PYTHONPATH", tools::root().join("clients/python")).env("SECRET", SECRET);
    app.env("DAPR_HTTP_PORT", node.ports.http.to_string());
    let ran = app.env("DAPR_GRPC_PORT", node.ports.grpc.to_string()).output()?;
    ensure!(ran.status.success(), "{}{}", String::from_utf8_lossy(&ran.stderr), node.log());

    node.stop()?;
    let found = Command::new("grep").args(["-rlaF", SECRET]).arg(data.path()).output()?;
    assert_eq!(String::from_utf8(found.stdout)?, "");
    Ok(())
}

#[test]
fn a_step_calls_an_actor_of_its_app_during_a_shutdown() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/late_actor_call.py");
    let mut node = Start::run("shop", &[python.as_os_str(), app.as_os_str()])
        .app_port(ports::free())
        .flag("--dapr-graceful-shutdown-seconds", "30")
        .environment("PYTHONPATH", tools::root().join("clients/python"))
        .environment("PYTHONDONTWRITEBYTECODE", "1")
        .ready()?;

    let started = node.post("/v1.0/workflows/dapr/visit/start", &json!("ada"))?;
    ensure!(started.status == 202, "{}", started.text());
    eventually("the step", || node.log().contains("the step has begun").then_some(()));

    node.stop()?;
    ensure!(node.log().contains("the step has counted 2 visits"), "{}", node.log());
    node.assert_no_panic();
    Ok(())
}
