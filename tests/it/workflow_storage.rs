//! Encryption and the archive of workflows on real processes: the component, the commands, and what the files hold.

use anyhow::{Result, ensure};
use outrigger_tests::{App, Folder, Node, Reply, Start, app::subscriptions, eventually, tools};
use serde_json::{Value, json};
use std::{
    path::Path,
    process::{Command, Output},
    time::Duration,
};

const CARD: &str = "4242-planted-4242";

/// Its input, event, results and error all have the card number. It fails unless its event is the number too.
const SAGA: &str = "
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
scopes: [shop]
spec:
  steps:
    - {name: approve, wait: {signal: approval}}
    - name: charge
      call: {app: shop, path: \"/${steps.approve == input.card ? 'charge' : 'refuse'}\"}
  output: ${steps.charge}
";

fn services() -> Result<App> {
    App::start(|incoming| match incoming.path.as_str() {
        "/charge" => Reply::status(200).body(incoming.body.clone()),
        "/refuse" => Reply::status(402).body(incoming.body.clone()),
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &[])),
        _ => Reply::status(404),
    })
}

fn component(type_name: &str, entries: &[(&str, &str)]) -> String {
    let entries = entries.iter().map(|(name, value)| json!({"name": name, "value": value}));
    let spec = json!({"type": type_name, "version": "v1", "metadata": Vec::from_iter(entries)});
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: workflows}}\nspec: {spec}\n"
    )
}

fn shop(app: &App, data: &Path, entries: &[(&str, &str)]) -> Start {
    let start = Start::sidecar("shop").app_port(app.port).data(data).resource("order.yaml", SAGA);
    start.resource("workflows.yaml", &component("workflow.outrigger", entries))
}

fn command(node: &Node, line: &str) -> Result<Output> {
    let mut command = Command::new(tools::binary()?);
    command.args(line.split(' ')).args(["--dapr-http-port", &node.ports.http.to_string()]);
    Ok(command.output()?)
}

fn printed(node: &Node, line: &str) -> Result<String> {
    let output = command(node, line)?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn start_order(node: &Node, id: &str) -> Result<()> {
    let path = format!("/v1.0-alpha1/sagas/order/start?instanceID={id}");
    let response = node.post(&path, &json!({"card": CARD}))?;
    ensure!(response.status < 300, "{}", response.text());
    Ok(())
}

fn approve(node: &Node, id: &str, data: &str) -> Result<()> {
    let response =
        node.post(&format!("/v1.0/workflows/dapr/{id}/raiseEvent/approval"), &json!(data))?;
    ensure!(response.status < 300, "{}", response.text());
    Ok(())
}

/// Waits until the instance has this status, and returns its properties.
fn becomes(node: &Node, id: &str, status: &str) -> Value {
    eventually(&format!("{id} is {status}"), || {
        let mut instance = node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.json();
        (instance["runtimeStatus"] == status).then(|| instance["properties"].take())
    })
}

fn files_with_card(folder: &Path) -> Result<String> {
    Ok(String::from_utf8(Command::new("grep").args(["-rlaF", CARD]).arg(folder).output()?.stdout)?)
}

fn has_problem(node: &Node, kind: &str) {
    eventually(kind, || {
        node.get("/v1.0-alpha1/problems").ok()?.text().contains(kind).then_some(())
    });
}

#[test]
fn no_file_has_the_data_of_an_encrypted_saga_and_its_key_can_change() -> Result<()> {
    let app = services()?;
    let data = Folder::new("encrypted")?;
    let [old, new] = ["ab", "cd"].map(|digits| digits.repeat(32));
    let mut node = shop(&app, data.path(), &[("primaryEncryptionKey", &old)]).ready()?;
    for id in ["paid", "refused", "open"] {
        start_order(&node, id)?;
    }
    approve(&node, "paid", CARD)?;
    approve(&node, "refused", &format!("not {CARD}"))?;
    ensure!(becomes(&node, "paid", "COMPLETED")["dapr.workflow.output"].to_string().contains(CARD));
    becomes(&node, "refused", "FAILED");
    // The statistics are stored at the latest now.
    node.stop()?;

    let mut node = shop(&app, data.path(), &[("primaryEncryptionKey", &new)]).ready()?;
    has_problem(&node, "workflow-key-missing");
    ensure!(node.log().contains("as secondaryEncryptionKey"), "{}", node.log());
    let refused = node.get("/v1.0/workflows/dapr/paid")?.json();
    assert_eq!(refused["errorCode"], "ERR_WORKFLOW_ENCRYPTION_KEY_MISSING");
    approve(&node, "open", CARD)?;
    node.stop()?;

    let both = [("primaryEncryptionKey", &*new), ("secondaryEncryptionKey", &old)];
    let mut node = shop(&app, data.path(), &both).ready()?;
    becomes(&node, "open", "COMPLETED");
    ensure!(!command(&node, "workflow reencrypt --dry-run")?.status.success());
    ensure!(printed(&node, "workflow reencrypt")?.contains("needs no other key"));
    node.stop()?;

    let mut node = shop(&app, data.path(), &[("primaryEncryptionKey", &new)]).ready()?;
    for id in ["paid", "refused", "open"] {
        ensure!(printed(&node, &format!("workflow history {id} -o json"))?.contains(CARD));
    }
    node.stop()?;
    assert_eq!(files_with_card(data.path())?, "");
    Ok(())
}

#[test]
fn an_archived_saga_is_shown_exported_and_purged() -> Result<()> {
    let app = services()?;
    let data = Folder::new("archiving")?;
    let archive = Folder::new("archive")?;
    let location = archive.path().to_string_lossy();
    let histories = || Some(std::fs::read_dir(archive.join("shop")).ok()?.count() - 1);
    let mut node = shop(&app, data.path(), &[]).ready()?;
    start_order(&node, "a")?;
    approve(&node, "a", CARD)?;
    becomes(&node, "a", "COMPLETED");
    let history = printed(&node, "workflow history a")?;
    node.stop()?;
    ensure!(!files_with_card(data.path())?.is_empty(), "the search finds plain text");

    let node =
        shop(&app, data.path(), &[("archiveStore", &location), ("archiveAfter", "1s")]).ready()?;
    eventually("the move", || {
        becomes(&node, "a", "COMPLETED").get("outrigger.workflow.archived").map(drop)
    });
    assert_eq!(printed(&node, "workflow history a")?, history);
    ensure!(printed(&node, "workflow export")?.contains(CARD));
    assert_eq!(printed(&node, "workflow archive a")?, "a is archived\n");
    assert_eq!(histories(), Some(1));
    assert_eq!(files_with_card(archive.path())?, "");

    printed(&node, "workflow purge a")?;
    eventually("the deletion", || (histories() == Some(0)).then_some(()));
    Ok(())
}

#[test]
fn a_bucket_that_refuses_leaves_the_history_in_the_store() -> Result<()> {
    let app = services()?;
    let bucket =
        App::start(|_| Reply::status(403).body("<Error><Code>AccessDenied</Code></Error>"))?;
    let data = Folder::new("refused")?;
    let location = format!("http://127.0.0.1:{}/bucket/prefix", bucket.port);
    let entries = [
        ("archiveStore", &*location),
        ("archiveAfter", "0s"),
        ("archiveAccessKey", "id"),
        ("archiveSecretKey", "secret"),
    ];
    let node = shop(&app, data.path(), &entries).ready()?;
    start_order(&node, "a")?;
    approve(&node, "a", CARD)?;
    has_problem(&node, "workflow-archive-failing");
    let refused = node.post("/v1.0-alpha1/workflows/dapr/a/archive", &Value::Null)?.json();
    assert_eq!(refused["errorCode"], "ERR_WORKFLOW_ARCHIVE_UNAVAILABLE");
    ensure!(printed(&node, "workflow history a -o json")?.contains(CARD));
    let metrics =
        outrigger_tests::http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    let mut failures = metrics.lines().filter(|line| line.contains("status=\"failed\""));
    ensure!(failures.any(|line| line.starts_with("outrigger_workflow_archive_requests_total")));
    Ok(())
}

#[test]
fn a_slip_in_the_component_does_not_switch_encryption_off() -> Result<()> {
    let key = "ab".repeat(32);
    for (type_name, entry, value, said) in [
        ("workflow.outrigger", "primaryEncryptonKey", &*key, "Did you mean primaryEncryptionKey"),
        ("workflow.outriger", "primaryEncryptionKey", &*key, "workflow.outrigger"),
        ("workflow.dapr", "primaryEncryptionKey", "secret", "hexadecimal digits"),
        ("workflow.outrigger", "archiveAfter", "30d", "no archiveStore"),
    ] {
        let document = component(type_name, &[(entry, value)]);
        let mut node = Start::sidecar("shop").resource("workflows.yaml", &document).launch()?;
        let status = node.wait(Duration::from_secs(60))?;
        ensure!(!status.success() && node.log().contains(said), "{document}{}", node.log());
    }
    Ok(())
}
