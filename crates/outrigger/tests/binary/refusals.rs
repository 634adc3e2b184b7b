//! Invalid setups are rejected with a code, a location and a remedy, and leave nothing behind.

use crate::harness::{Sandbox, stderr};
use nix::sys::signal::Signal;
use std::{net::TcpListener, os::unix::fs::PermissionsExt};

fn refused(sandbox: &Sandbox, arguments: &[&str]) -> (i32, String) {
    let output = sandbox.output(arguments);
    (output.status.code().unwrap(), stderr(&output))
}

const QUIET: [&str; 4] = ["--dapr-grpc-port", "0", "--metrics-port", "0"];

fn sidecar<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&["sidecar", "--app-id", "a"][..], &QUIET[..], more].concat()
}

#[test]
fn a_taken_port() {
    let sandbox = Sandbox::new();
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port().to_string();
    let (code, printed) = refused(&sandbox, &sidecar(&["--dapr-http-port", &port, "--ephemeral"]));
    assert_eq!(code, 1, "{printed}");
    for part in ["OUTR-0004", &port, &std::process::id().to_string(), "--dapr-http-port"] {
        assert!(printed.contains(part), "{part} in {printed}");
    }
}

#[test]
fn a_data_folder_whose_holder_does_not_answer() {
    let sandbox = Sandbox::new();
    let (running, _) = sandbox.sidecar(&["--data-dir", "data"]);
    running.signal(Signal::SIGSTOP);
    let (code, printed) =
        refused(&sandbox, &sidecar(&["--dapr-http-port", "0", "--data-dir", "data"]));
    running.signal(Signal::SIGCONT);
    assert_eq!(code, 1, "{printed}");
    assert!(
        printed.contains("OUTR-0006") && printed.contains(&running.pid().to_string()),
        "{printed}"
    );
}

#[test]
fn a_data_folder_of_a_newer_version() {
    let sandbox = Sandbox::new();
    let (running, _) = sandbox.sidecar(&["--data-dir", "data"]);
    running.stop();
    let format = sandbox.path().join("data/FORMAT");
    let text = std::fs::read_to_string(&format).unwrap();
    let mut words: Vec<&str> = text.split_whitespace().collect();
    words[1] = "99";
    std::fs::write(&format, words.join(" ")).unwrap();
    let (code, printed) =
        refused(&sandbox, &sidecar(&["--dapr-http-port", "0", "--data-dir", "data"]));
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("OUTR-0007"), "{printed}");
}

#[test]
fn a_data_folder_that_cannot_be_written() {
    if nix::unistd::geteuid().is_root() {
        // Root ignores permissions, so block the path with a file instead.
        let sandbox = Sandbox::new();
        sandbox.file("data", "not a folder");
        let (code, printed) =
            refused(&sandbox, &sidecar(&["--dapr-http-port", "0", "--data-dir", "data"]));
        assert_eq!(code, 1, "{printed}");
        assert!(printed.contains("OUTR-0011") || printed.contains("OUTR-0008"), "{printed}");
        return;
    }

    let sandbox = Sandbox::new();
    let folder = sandbox.path().join("data");
    std::fs::create_dir(&folder).unwrap();
    std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o500)).unwrap();
    let (code, printed) =
        refused(&sandbox, &sidecar(&["--dapr-http-port", "0", "--data-dir", "data"]));
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("OUTR-0008"), "{printed}");
}

const MEMCACHED: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: statestore
spec:
  type: state.memcached
  version: v1
  metadata:
  - name: hosts
    value: 127.0.0.1:1
";

#[test]
fn a_type_that_is_not_served_yet() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/memcached.yaml", MEMCACHED);
    let arguments =
        sidecar(&["--dapr-http-port", "0", "--ephemeral", "--resources-path", "resources"]);
    let (code, printed) = refused(&sandbox, &arguments);
    assert_eq!(code, 2, "{printed}");
    for part in
        ["OUTR-0012", "resources/memcached.yaml:1", "state.memcached", "--components=embedded"]
    {
        assert!(printed.contains(part), "{part} in {printed}");
    }

    // With `ignoreErrors`, the component is left out.
    sandbox.file(
        "resources/memcached.yaml",
        &MEMCACHED.replace("version: v1", "version: v1\n  ignoreErrors: true"),
    );
    let (running, _) = sandbox.sidecar(&["--ephemeral", "--resources-path", "resources"]);
    let (_, printed) = running.stop();
    assert!(printed.contains("left out"), "{printed}");

    // A component that is not served does not prevent the start, and calls to it return the reason.
    let wasm = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: tick\nspec:\n  type: bindings.wasm\n";
    sandbox.file("parts/tick.yaml", wasm);
    let (running, port) = sandbox.sidecar(&["--ephemeral", "--resources-path", "parts"]);
    let response = crate::harness::http(port, "POST", "/v1.0/bindings/tick", "{}");
    assert!(
        response.status == 500 && response.body.contains("the type bindings.wasm"),
        "{response:?}"
    );
    let (_, printed) = running.stop();
    assert!(printed.contains("warning OUTR-0012: tick (bindings.wasm) is left out"), "{printed}");

    // With `--components=embedded`, the embedded store serves it.
    sandbox.file("resources/memcached.yaml", MEMCACHED);
    let (running, port) =
        sandbox.sidecar(&["--ephemeral", "--resources-path", "resources", "--components=embedded"]);
    assert_eq!(crate::harness::set(port, "k", "1"), 204);
    let (_, printed) = running.stop();
    assert!(printed.contains("served from the embedded store"), "{printed}");
}

#[test]
fn an_incomplete_outbox_is_reported_and_does_not_fail_the_start() {
    let sandbox = Sandbox::new();
    let store = MEMCACHED.replace("state.memcached", "state.in-memory");
    let store = store.replace("name: hosts", "name: outboxPublishPubsub");
    sandbox.file("resources/store.yaml", &store);
    let (running, port) = sandbox.sidecar(&["--ephemeral", "--resources-path", "resources"]);
    assert_eq!(crate::harness::set(port, "k", "1"), 204);
    let (_, printed) = running.stop();
    assert!(
        printed.contains("outboxPublishPubsub of the component statestore has no effect"),
        "{printed}"
    );
}

#[test]
fn a_key_prefix_that_dapr_would_spell_otherwise_is_reported() {
    let sandbox = Sandbox::new();
    let store = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: shop}, spec: {type: state.redis, version: v1, metadata: [{name: redisHost, value: '127.0.0.1:1'}, {name: keyPrefix, value: MyShop}]}}";
    sandbox.file("resources/store.yaml", store);
    let (running, _) = sandbox.sidecar(&["--ephemeral", "--resources-path", "resources"]);
    let (_, printed) = running.stop();
    assert!(printed.contains("for those, write myshop"), "{printed}");
}

const GUARD: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata:
  name: guard
spec:
  accessControl:
    defaultAction: deny
";

#[test]
fn a_typo_that_would_disable_access_control() {
    let sandbox = Sandbox::new();
    let slip = GUARD.replace("accessControl", "accesControl");
    sandbox.file("guard.yaml", &slip);
    let arguments = ["--dapr-http-port", "0", "--ephemeral", "--config", "guard.yaml"];
    let (code, printed) = refused(&sandbox, &sidecar(&arguments));
    assert_eq!(code, 2, "{printed}");
    for part in ["OUTR-0146", "guard.yaml:6:3", "6 |   accesControl", "Did you mean accessControl?"]
    {
        assert!(printed.contains(part), "{part} in {printed}");
    }

    // The same typo on a reload: the old rules stay.
    sandbox.file("guard.yaml", GUARD);
    let (mut running, _) = sandbox.sidecar(&["--ephemeral", "--config", "guard.yaml"]);
    sandbox.file("guard.yaml", &slip);
    let message = running.until("the old ones stay in force");
    assert!(
        message.contains("Did you mean accessControl?") && message.contains("warn"),
        "{message}"
    );
}

#[test]
fn only_app_variables_are_secrets_by_default() {
    let sandbox = Sandbox::new();
    let port = crate::harness::free_port().to_string();
    let arguments = [&["run", "--ephemeral", "--dapr-http-port", &port], &QUIET[..]].concat();
    let mut command = sandbox.command(&arguments);
    command.env("DATABASE_PASSWORD", "s3cret").env("APP_COLOUR", "blue");
    let mut running = crate::harness::start(command);
    running.until("ready");
    let port = port.parse().unwrap();
    let all = crate::harness::http(port, "GET", "/v1.0/secrets/secretstore/bulk", "");
    assert!(all.body.contains("blue") && !all.body.contains("s3cret"), "{all:?}");
    let one = crate::harness::http(port, "GET", "/v1.0/secrets/secretstore/DATABASE_PASSWORD", "");
    assert!(one.status >= 400 && !one.body.contains("s3cret"), "{one:?}");
}

#[test]
fn daprd_has_no_default_components() {
    let sandbox = Sandbox::new();
    let daprd = sandbox.path().join("daprd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_outrigger"), &daprd).unwrap();
    let port = crate::harness::free_port().to_string();
    let mut command = std::process::Command::new(&daprd);
    command
        .args(["--app-id", "a", "--ephemeral", "--dapr-http-port", &port])
        .args(QUIET)
        .current_dir(sandbox.path())
        .env_clear()
        .env("HOME", sandbox.path());

    let mut running = crate::harness::start(command);
    running.until("dapr initialized. Status: Running.");
    let response =
        crate::harness::http(port.parse().unwrap(), "GET", "/v1.0/state/statestore/k", "");
    assert!(response.body.contains("ERR_STATE_STORE_NOT_CONFIGURED"), "{response:?}");
}

#[test]
fn a_sidecar_can_do_without_default_components_and_empty_secrets() {
    let sandbox = Sandbox::new();
    let port = crate::harness::free_port();
    let sidecar = |flags: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_outrigger"));
        command
            .args([
                "sidecar",
                "--app-id",
                "a",
                "--ephemeral",
                "--dapr-http-port",
                &port.to_string(),
            ])
            .args(QUIET)
            .args(flags)
            .current_dir(sandbox.path())
            .env_clear()
            .env("HOME", sandbox.path());
        crate::harness::start(command)
    };

    sandbox.file(
        "store.yaml",
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: store}\n\
         spec: {type: state.in-memory, metadata: [{name: actorStateStore, secretKeyRef: {name: s}}]}\n",
    );
    sidecar(&["--resources-path=store.yaml", "--require-secrets"]).until("error[OUTR-0124]");

    let mut running = sidecar(&["--default-components=false"]);
    running.until("dapr initialized. Status: Running.");
    let response = crate::harness::http(port, "GET", "/v1.0/state/statestore/k", "");
    assert!(response.body.contains("ERR_STATE_STORE_NOT_CONFIGURED"), "{response:?}");
}

#[test]
fn two_components_of_one_name() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/a.yaml", MEMCACHED);
    sandbox.file("resources/b.yaml", &MEMCACHED.replace("state.memcached", "state.in-memory"));

    let arguments = sidecar(&[
        "--dapr-http-port",
        "0",
        "--ephemeral",
        "--components=embedded",
        "--resources-path",
        "resources",
    ]);
    let (code, printed) = refused(&sandbox, &arguments);
    assert_eq!(code, 2, "{printed}");
    assert!(printed.contains("statestore") && printed.contains("b.yaml"), "{printed}");
}

#[test]
fn a_resource_with_an_error() {
    let sandbox = Sandbox::new();
    sandbox.file(
        "resources/a.yaml",
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: [\n",
    );
    let arguments =
        sidecar(&["--dapr-http-port", "0", "--ephemeral", "--resources-path", "resources"]);
    let (code, printed) = refused(&sandbox, &arguments);
    assert_eq!(code, 2, "{printed}");
    assert!(printed.contains("OUTR-01") && printed.contains("a.yaml:"), "{printed}");
}

#[test]
fn invalid_flags() {
    let sandbox = Sandbox::new();
    for (arguments, code) in [
        (vec!["--dapr-http-port", "notaport"], "OUTR-0001"),
        (vec!["--dapr-http-port", "70000"], "OUTR-0001"),
        (vec!["--app-protocol", "carrier-pigeon"], "OUTR-0001"),
        (vec!["--dapr-listen-addresses", "not.an.address"], "OUTR-0001"),
        (vec!["--log-level", "loud!"], "OUTR-0001"),
    ] {
        let (exit, printed) =
            refused(&sandbox, &[&["sidecar", "--ephemeral"][..], &arguments].concat());
        assert_eq!(exit, 2, "{printed}");
        assert!(printed.contains(code), "{printed}");
    }

    let (exit, printed) = refused(&sandbox, &["sidecar", "--no-such-flag"]);
    assert_eq!(exit, 2, "{printed}");
    let (exit, printed) =
        refused(&sandbox, &["run", "--ephemeral", "--", "no-such-program-anywhere"]);
    assert_eq!(exit, 3, "{printed}");
    assert!(printed.contains("OUTR-0017"), "{printed}");
}

#[test]
fn an_endpoint_whose_certificates_cannot_be_read() {
    let sandbox = Sandbox::new();
    sandbox.file(
        "resources/endpoint.yaml",
        "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata:\n  name: bank\nspec:\n  \
         baseUrl: https://localhost:1\n  clientTLS:\n    rootCA:\n      value: not a certificate\n",
    );
    let arguments = ["--dapr-http-port", "0", "--ephemeral", "--resources-path", "resources"];
    let (code, printed) = refused(&sandbox, &sidecar(&arguments));
    assert_eq!(code, 2, "{printed}");
    assert!(printed.contains("OUTR-0015") && printed.contains("bank"), "{printed}");
}

#[test]
fn a_secret_store_may_refer_to_one_in_a_later_file() {
    let sandbox = Sandbox::new();
    let store = |name: &str, entry: &str, auth: &str| {
        format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: {name}}}, spec: {{type: secretstores.local.file, version: v1, metadata: [{{name: secretsFile, {entry}}}]}}{auth}}}"
        )
    };
    sandbox.file("inner.json", r#"{"colour": "blue"}"#);
    sandbox.file("outer.json", r#"{"file": "inner.json"}"#);
    sandbox.file(
        "r/a.yaml",
        &store("inner", "secretKeyRef: {name: file, key: file}", ", auth: {secretStore: outer}"),
    );
    sandbox.file("r/z.yaml", &store("outer", "value: outer.json", ""));

    let (_running, port) = sandbox.sidecar(&["--ephemeral", "--resources-path", "r"]);
    assert!(
        crate::harness::http(port, "GET", "/v1.0/secrets/inner/colour", "").body.contains("blue")
    );
}
