//! Commands that talk to a running runtime, and those that need none.

use crate::harness::{Sandbox, free_port, http, stderr, stdout};

#[test]
fn state_commands_work_against_a_running_runtime() {
    let sandbox = Sandbox::new();
    let (running, _) = sandbox.sidecar(&["--ephemeral"]);
    let run = |arguments: &[&str]| sandbox.output(arguments);
    assert_eq!(run(&["state", "set", "statestore", "k", r#"{"v":1}"#]).status.code(), Some(0));
    let got = run(&["state", "get", "statestore", "k"]);
    assert_eq!(stdout(&got), r#"{"v":1}"#);
    assert_eq!(run(&["state", "get", "statestore", "nothing"]).status.code(), Some(3));
    let clash = run(&["state", "set", "statestore", "k", "2", "--etag", "999"]);
    assert_eq!(clash.status.code(), Some(4), "{}", stderr(&clash));
    let unknown = run(&["state", "get", "nostore", "k"]);
    assert_eq!(unknown.status.code(), Some(3));

    let absent = run(&["invoke", "nobody", "hello"]);
    assert_eq!(absent.status.code(), Some(3), "{}", stderr(&absent));
    assert!(stderr(&unknown).contains("ERR_STATE_STORE_NOT_FOUND"), "{}", stderr(&unknown));
    assert_eq!(run(&["state", "delete", "statestore", "k"]).status.code(), Some(0));
    assert_eq!(run(&["state", "get", "statestore", "k"]).status.code(), Some(3));
    assert_eq!(run(&["publish", "pubsub", "orders", r#"{"id":7}"#]).status.code(), Some(0));

    let metadata = run(&["metadata", "-o", "json"]);
    let metadata: serde_json::Value = serde_json::from_slice(&metadata.stdout).unwrap();
    assert_eq!(metadata["id"], "app");
    assert_eq!(stdout(&run(&["list", "-o", "name"])), "app\n");
    let stopped = run(&["stop", "app"]);
    assert_eq!(stopped.status.code(), Some(0), "{}", stderr(&stopped));
    assert_eq!(running.end().0, 0);
    assert_eq!(stdout(&run(&["list", "-o", "name"])), "");
    assert_eq!(run(&["stop", "app"]).status.code(), Some(3));
}

#[test]
fn a_command_without_a_runtime_is_unavailable() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let output = sandbox.output(&["state", "get", "s", "k", "--dapr-http-port", &port]);
    assert_eq!(output.status.code(), Some(6));
    assert!(stderr(&output).contains("OUTR-0020"), "{}", stderr(&output));
}

#[test]
fn configuration_can_be_edited_without_a_runtime() {
    let sandbox = Sandbox::new();
    let run = |arguments: &[&str]| {
        let output = sandbox.output(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", stderr(&output));
        stdout(&output)
    };
    let set = run(&["config", "set", "configstore", "orderId1=101", "--json"]);
    assert!(set.contains(r#""value":"101""#), "{set}");

    run(&["config", "set", "configstore", "orderId1=102"]);
    run(&["config", "rollback", "configstore", "orderId1"]);
    let got = run(&["config", "get", "configstore", "orderId1", "--json"]);
    assert!(got.contains(r#""value":"101","version":"3""#), "{got}");
    let clash =
        sandbox.output(&["config", "set", "configstore", "orderId1=1", "--if-version", "1"]);
    assert_eq!(clash.status.code(), Some(4), "{}", stderr(&clash));
    let (_running, port) = sandbox.sidecar(&[]);
    let read = http(port, "GET", "/v1.0/configuration/configstore?key=orderId1", "");
    assert!(read.body.contains(r#""value":"101""#), "{}", read.body);
}

#[test]
fn flags_can_be_edited_without_a_runtime() {
    let sandbox = Sandbox::new();
    // Flags are stored in the first configuration store of an app started here.
    let component = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: settings}\n\
                     spec: {type: configuration.outrigger, version: v1}\n";
    sandbox.file("resources/settings.yaml", component);

    let run = |arguments: &[&str]| {
        let output = sandbox.output(&[&["flag"], arguments].concat());
        (output.status.code(), stdout(&output), stderr(&output))
    };
    let (code, _, printed) = run(&["on", "dark"]);
    assert!(code == Some(0) && printed.contains("dark is a new flag"), "{printed}");
    assert_eq!(run(&["set", "light", r#"{"owner": "web"}"#]).0, Some(0));
    assert_eq!(run(&["off", "light"]).0, Some(0));
    assert_eq!(run(&["off", "dusk"]).0, Some(3));
    assert!(run(&["get", "light"]).1.contains("web"));
    assert_eq!(run(&["list", "-o", "name"]).1, "dark\nlight\n");

    let port = free_port().to_string();
    assert_eq!(
        run(&["list", "--dapr-http-port", &port]).0,
        Some(6),
        "a port that is named is asked"
    );
    let (running, _) = sandbox.sidecar(&["--ephemeral"]);
    assert_eq!(run(&["list", "-o", "name"]).1, "", "a runtime that runs is asked");
    assert_eq!(running.stop().0, 0);
    let (_running, port) = sandbox.sidecar(&["--resources-path", "resources"]);
    let read = http(port, "POST", "/ofrep/v1/evaluate/flags/dark", "{}");
    assert!(read.body.contains(r#""value":true"#), "{}", read.body);
}

#[test]
fn a_flag_document_may_start_with_a_byte_order_mark() {
    let sandbox = Sandbox::new();
    let (_running, port) = sandbox.sidecar(&["--ephemeral"]);
    let put = http(port, "PUT", "/v1.0-alpha1/flags/f", "\u{feff}{\"owner\": \"Z\u{fc}rich\"}");
    assert!(put.status == 200 && put.body.contains("Z\u{fc}rich"), "{}", put.body);
}

#[test]
fn every_listed_code_has_a_page() {
    let sandbox = Sandbox::new();
    let all = stdout(&sandbox.output(&["explain"]));
    for code in all.lines().filter_map(|line| line.split_whitespace().next()) {
        let page = sandbox.output(&["explain", code]);
        assert_eq!(page.status.code(), Some(0), "{code}");
        assert!(stdout(&page).contains("Remedy"), "{code}");
    }
    assert!(all.contains("OUTR-0004") && all.contains("OUTR-01"), "{all}");
    assert_eq!(sandbox.output(&["explain", "OUTR-9999"]).status.code(), Some(3));
    assert!(stdout(&sandbox.output(&["explain", "ERR_DIRECT_INVOKE"])).contains("Remedy"));
}

#[test]
fn policies_are_explained_with_the_line_they_come_from() {
    let sandbox = Sandbox::new();
    let resource = "\
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: shop}
spec:
  policies:
    timeouts: {patient: {attempt: 2s, overall: 10s}}
    rateLimits: {hundred: {calls: 100}}
  targets:
    apps: {cart: {timeout: patient, rateLimit: hundred}}
";

    let file = sandbox.file("resources/policies.yaml", resource);
    let explain = |more: &[&str]| {
        let arguments = [&["policy", "explain", "cart", "-o", "json"], more].concat();
        let output = sandbox.output(&arguments);
        (output.status.code(), stdout(&output), stderr(&output))
    };
    let (code, printed, complaint) = explain(&["--call-timeout", "7s"]);
    assert_eq!(code, Some(0), "{complaint}");

    let rows: Vec<serde_json::Value> = serde_json::from_str(&printed).unwrap();
    let parts: Vec<&str> = rows.iter().map(|row| row["part"].as_str().unwrap()).collect();
    assert_eq!(parts, ["end", "overall", "rate", "attempt", "reconnect"]);
    assert_eq!(rows[0]["from"], "calls.timeout: flag --call-timeout");
    let from = rows[2]["from"].as_str().unwrap();
    assert!(
        from.starts_with("rateLimits.hundred at ") && from.ends_with("policies.yaml:7:18"),
        "{from}"
    );
    assert_eq!(rows[4]["from"], "built-in default");

    std::fs::write(&file, resource.replace("calls: 100", "calls: none")).unwrap();
    let (code, _, complaint) = explain(&[]);
    assert_eq!(code, Some(2), "{complaint}");
    assert!(
        complaint.contains("OUTR-0114") && complaint.contains("policies.yaml:7:"),
        "{complaint}"
    );
}

#[test]
fn the_version_names_the_commit_of_the_build() {
    let sandbox = Sandbox::new();
    let version = env!("CARGO_PKG_VERSION");
    let details = stdout(&sandbox.output(&["version", "--json"]));
    let details: serde_json::Value = serde_json::from_str(&details).unwrap();
    let commit = details["commit"].as_str();
    let is_checkout = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.git").exists();
    assert!(commit.is_some() || !is_checkout, "{details}");
    let expected = match commit {
        Some(commit) => format!("outrigger {version} (commit {commit:.12})"),
        None => format!("outrigger {version}"),
    };
    assert_eq!(stdout(&sandbox.output(&["--version"])).trim(), expected);
}

#[test]
fn completions_help_and_versions() {
    let sandbox = Sandbox::new();
    for shell in ["bash", "zsh", "fish"] {
        assert!(stdout(&sandbox.output(&["completion", shell])).contains("outrigger"));
    }
    assert!(stdout(&sandbox.output(&["version"])).contains(env!("CARGO_PKG_VERSION")));
    assert!(stdout(&sandbox.output(&["--help"])).contains("run"));
    assert_eq!(sandbox.output(&[]).status.code(), Some(2));
    assert_eq!(sandbox.output(&["init"]).status.code(), Some(0));
}

#[test]
fn doctor_reports_an_invalid_resource() {
    let sandbox = Sandbox::new();
    let well = sandbox.output(&[
        "doctor",
        "-o",
        "json",
        "--data-dir",
        "data",
        "--dapr-http-port",
        "0",
        "--dapr-grpc-port",
        "0",
        "--metrics-port",
        "0",
    ]);
    assert_eq!(well.status.code(), Some(0), "{}", stdout(&well));

    sandbox.file("resources/bad.yaml", "kind: [\n");
    let ill = sandbox.output(&["doctor", "--data-dir", "data"]);
    assert_eq!(ill.status.code(), Some(10), "{}", stdout(&ill));
    assert!(stdout(&ill).contains("bad.yaml"), "{}", stdout(&ill));
    assert!(!stdout(&ill).contains("were not checked"), "{}", stdout(&ill));
    sandbox.file("data/earlier", "");
    let idle = stdout(&sandbox.output(&["doctor", "--data-dir", "data"]));
    assert!(idle.contains("were not checked"), "{idle}");
}

#[test]
fn commands_reach_a_runtime_that_has_sockets_instead_of_ports() {
    let sandbox = Sandbox::new();
    let (_first, _) = sandbox.sidecar(&["--ephemeral"]);
    let sockets = ["--unix-domain-socket", "sockets"];
    let sidecar = ["sidecar", "--app-id", "other", "--ephemeral", "--metrics-port", "0"];
    let mut second = sandbox.start(&[&sidecar[..], &sockets[..]].concat());
    second.until("dapr initialized. Status: Running.");
    for app in ["app", "other"] {
        let event = format!(r#"{{"of":"{app}"}}"#);
        let published = sandbox.output(&["publish", "pubsub", "orders", &event, "--app-id", app]);
        assert_eq!(published.status.code(), Some(0), "{}", stderr(&published));
    }

    let tail = ["topic", "tail", "pubsub", "orders", "-n", "1"];
    let tail = sandbox.output(&[&tail[..], &sockets[..]].concat());
    assert_eq!(tail.status.code(), Some(0), "{}", stderr(&tail));
    let event: serde_json::Value = serde_json::from_str(&stdout(&tail)).unwrap();
    assert_eq!(event["data"]["of"], "other");
}

#[test]
fn topic_tail_consumes_nothing() {
    let sandbox = Sandbox::new();
    let (_running, _) = sandbox.sidecar(&["--ephemeral"]);
    for number in 0..3 {
        let event = format!(r#"{{"n":{number}}}"#);
        assert_eq!(sandbox.output(&["publish", "pubsub", "orders", &event]).status.code(), Some(0));
    }

    // Twice, to show that the first tail consumed nothing.
    for _ in 0..2 {
        let tail = sandbox.output(&["topic", "tail", "pubsub", "orders", "-n", "3"]);
        assert_eq!(tail.status.code(), Some(0), "{}", stderr(&tail));
        let lines: Vec<serde_json::Value> =
            stdout(&tail).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(
            lines.iter().map(|event| event["data"]["n"].clone()).collect::<Vec<_>>(),
            [0, 1, 2]
        );
    }
    assert_eq!(
        sandbox.output(&["topic", "tail", "nobroker", "orders", "-n", "1"]).status.code(),
        Some(3)
    );
}
