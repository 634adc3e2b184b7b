//! Workflows of our Python library beside those of the official SDK. `clients/scenarios` tests the libraries on their own.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Start, tools};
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
