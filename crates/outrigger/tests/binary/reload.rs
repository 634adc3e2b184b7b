//! Hot reload of changed resource files.

use crate::harness::{Sandbox, eventually, free_port, http, pause, set};
use nix::sys::signal::Signal;
use std::time::Duration;

fn store(name: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: {name}\nspec:\n  type: state.in-memory\n  version: v1\n"
    )
}

fn write(port: u16, store: &str) -> u16 {
    http(port, "POST", &format!("/v1.0/state/{store}"), r#"[{"key":"k","value":1}]"#).status
}

#[test]
fn components_are_added_and_removed() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/a.yaml", &store("statestore"));
    let (mut running, port) = sandbox.sidecar(&["--ephemeral", "--resources-path", "resources"]);
    assert_eq!(set(port, "k", "1"), 204);
    assert_eq!(write(port, "other"), 400);
    sandbox.file("resources/b.yaml", &store("other"));
    running.until("component other added");
    assert_eq!(write(port, "other"), 204);
    assert_eq!(crate::harness::get(port, "k"), "1", "what did not change keeps its data");
    std::fs::remove_file(sandbox.path().join("resources/b.yaml")).unwrap();
    running.until("component other removed");
    assert_eq!(write(port, "other"), 400);
}

#[test]
fn a_folder_that_was_replaced_is_followed() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/a.yaml", &store("statestore"));
    let rarely = "--hot-reload-reconcile-interval=1h";
    let (mut running, _) =
        sandbox.sidecar(&["--ephemeral", "--resources-path", "resources", rarely]);
    sandbox.file("next/b.yaml", &store("other"));
    let folder = sandbox.path().join("resources");
    std::fs::rename(&folder, sandbox.path().join("before")).unwrap();
    std::fs::rename(sandbox.path().join("next"), &folder).unwrap();
    running.until("component other added");
    sandbox.file("resources/c.yaml", &store("third"));
    running.until("component third added");
}

#[test]
fn a_bad_file_keeps_the_old_ones() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/a.yaml", &store("statestore"));
    let (mut running, port) = sandbox.sidecar(&["--ephemeral", "--resources-path", "resources"]);
    sandbox
        .file("resources/a.yaml", "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: [\n");
    running.until("the old ones stay in force");
    assert_eq!(set(port, "k", "1"), 204);
    sandbox.file("resources/a.yaml", &store("renamed"));
    running.until("component renamed added");
    eventually("the new name works", || write(port, "renamed") == 204);
}

#[test]
fn without_hot_reload_a_hangup_reads_everything_again() {
    let sandbox = Sandbox::new();
    let configuration = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: c}\n\
                         spec: {features: [{name: HotReload, enabled: false}]}\n";
    sandbox.file("configuration.yaml", configuration);
    for switch in ["--hot-reload=false", "--config=configuration.yaml"] {
        sandbox.file("resources/a.yaml", &store("statestore"));
        let (mut running, port) =
            sandbox.sidecar(&["--ephemeral", "--resources-path", "resources", switch]);
        let other = sandbox.file("resources/b.yaml", &store("other"));
        // Several times as long as a reload takes.
        pause(Duration::from_millis(500));
        assert_eq!(write(port, "other"), 400, "{switch}");
        running.signal(Signal::SIGHUP);
        running.until("component other added");
        assert_eq!(write(port, "other"), 204, "{switch}");
        std::fs::remove_file(other).unwrap();
    }
}

#[test]
fn a_workflow_access_policy_holds_in_other_runtimes() {
    let sandbox = Sandbox::new();
    let policy = |operation: &str| {
        let text = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: WorkflowAccessPolicy\nmetadata: {{name: guard}}\nscopes: [pay]\n\
             spec: {{rules: [{{callers: [{{appID: app}}], workflows: [{{name: refund, operations: [{operation}]}}]}}]}}\n"
        );
        sandbox.file("resources/policy.yaml", &text)
    };
    policy("get");

    let shared = ["--data-dir", "data", "--resources-path", "resources"];
    let (_caller, port) = sandbox.sidecar(&shared);
    let pay_port = free_port();
    let ports = format!("--dapr-http-port={pay_port}");
    let pay = ["sidecar", "--app-id=pay", "--dapr-grpc-port=0", "--metrics-port=0", &ports];
    let mut pay = sandbox.start(&[&pay[..], &shared].concat());
    pay.until("dapr initialized. Status: Running.");
    let lists =
        |port| http(port, "GET", "/v1.0/metadata", "").body.contains(r#"[{"name":"guard"}]"#);
    assert!(lists(pay_port) && !lists(port));

    let start = || http(port, "POST", "/v1.0/workflows/dapr/refund/start?appID=pay", "");
    let denied = start();
    assert!(
        denied.status == 403 && denied.body.contains("ERR_WORKFLOW_ACCESS_DENIED"),
        "{denied:?}"
    );

    policy("schedule");
    pay.until("workflow access policy guard changed");
    assert_eq!(start().status, 202);
    policy("get");
    eventually("the policy is in force again", || start().status == 403);
    pay.stop();
    assert_eq!(start().status, 403, "while the app is down");
}
