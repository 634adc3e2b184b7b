//! The `sidecar` command, also started as `daprd`.

use crate::harness::{Sandbox, free_port, get, http, set, stdout};
use std::{net::TcpStream, os::unix::process::CommandExt};

#[test]
fn one_write_and_one_read() {
    let sandbox = Sandbox::new();
    let (running, port) = sandbox.sidecar(&["--data-dir", "data"]);
    assert_eq!(set(port, "k", r#"{"v":1}"#), 204);
    assert_eq!(get(port, "k"), r#"{"v":1}"#);
    assert_eq!(http(port, "GET", "/v1.0/healthz", "").status, 204);
    let (code, printed) = running.stop();
    assert_eq!(code, 0, "{printed}");
    assert!(printed.contains("Daprd shutdown gracefully"), "{printed}");
}

#[test]
fn all_daprd_flags_are_accepted_with_one_dash_or_two() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let mut command = sandbox.command(&[
        "-app-id",
        "a",
        "-dapr-http-port",
        &port,
        "--dapr-grpc-port=0",
        "-metrics-port=0",
        "--enable-metrics=true",
        "--dapr-internal-grpc-port",
        "0",
        "--dapr-internal-grpc-listen-address",
        "127.0.0.1",
        "--dapr-listen-addresses",
        "127.0.0.1",
        "--profile-port",
        "0",
        "--enable-profiling=false",
        "--mode",
        "standalone",
        "--placement-host-address",
        "localhost:50005",
        "--scheduler-host-address",
        "localhost:50006",
        "--scheduler-job-streams",
        "3",
        "--actors-disseminate-timeout",
        "30s",
        "--control-plane-address",
        "",
        "--control-plane-namespace",
        "x",
        "--control-plane-trust-domain",
        "localhost",
        "--sentry-address",
        "",
        "--enable-mtls=false",
        "--max-body-size",
        "4Mi",
        "--read-buffer-size",
        "4Ki",
        "--dapr-graceful-shutdown-seconds",
        "5",
        "--dapr-block-shutdown-duration",
        "0s",
        "--enable-api-logging",
        "--allowed-origins",
        "*",
        "--app-health-check-path",
        "/healthz",
        "--app-health-probe-interval",
        "5",
        "--app-health-probe-timeout",
        "500",
        "--app-health-threshold",
        "3",
        "--disable-init-endpoints",
        "config,subscribe",
        "--disable-builtin-k8s-secret-store",
        "--hot-reload-reconcile-interval",
        "60s",
        "--app-binding-options-timeout",
        "2s",
        "--log-level",
        "debug",
        "--app-max-concurrency",
        "-1",
        "--app-protocol",
        "http",
        "--app-channel-address",
        "127.0.0.1",
        "--actors-service",
        "",
        "--reminders-service",
        "",
        "--dapr-http-max-request-size",
        "-1",
        "--dapr-http-read-buffer-size",
        "-1",
        "--ephemeral",
    ]);
    command.arg0("/usr/local/bin/daprd");

    let mut running = crate::harness::start(command);
    running.until(&format!("HTTP server is running on port {port}"));
    let line = running.until("dapr initialized. Status: Running. Init Elapsed ");
    for key in
        ["time=", "level=info", "app_id=a", "instance=", "scope=dapr.runtime", "type=log", "ver="]
    {
        assert!(line.contains(key), "{key} in {line}");
    }
}

#[test]
fn only_daprd_listens_on_all_interfaces() {
    let sandbox = Sandbox::new();
    for (name, everywhere) in [("outrigger", false), ("daprd", true)] {
        let http = free_port();
        let metrics = free_port();
        let http_flag = http.to_string();
        let metrics_flag = metrics.to_string();
        let mut arguments = vec!["--app-id", "a", "--dapr-grpc-port", "0", "--ephemeral"];
        arguments.extend(["--dapr-http-port", &http_flag, "--metrics-port", &metrics_flag]);
        if !everywhere {
            arguments.insert(0, "sidecar");
        }

        let mut command = sandbox.command(&arguments);
        command.arg0(name);
        let mut running = crate::harness::start(command);
        running.until("dapr initialized");
        for port in [http, metrics] {
            // A local address other than 127.0.0.1.
            let reached = TcpStream::connect(("127.0.0.2", port)).is_ok();
            assert_eq!(reached, everywhere, "{name} at {port}");
        }
    }
}

#[test]
fn json_logs_have_the_keys_that_collectors_know() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let mut running = sandbox.start(&[
        "sidecar",
        "--app-id",
        "a",
        "--dapr-http-port",
        &port,
        "--dapr-grpc-port",
        "0",
        "--metrics-port",
        "0",
        "--log-as-json",
        "--ephemeral",
    ]);

    let line = running.until("dapr initialized");
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    for key in ["time", "level", "msg", "scope", "app_id", "instance", "type", "ver"] {
        assert!(line[key].is_string(), "{key} in {line}");
    }
}

#[test]
fn version_and_wait() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["sidecar", "--version"]);
    assert_eq!(stdout(&output).trim(), env!("CARGO_PKG_VERSION"));
    let (_running, port) = sandbox.sidecar(&["--ephemeral"]);
    let output = sandbox.output(&["sidecar", "--wait", "--dapr-http-port", &port.to_string()]);
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn the_shutdown_api_drains_and_ends() {
    let sandbox = Sandbox::new();
    let (running, port) = sandbox.sidecar(&["--ephemeral"]);
    assert_eq!(http(port, "POST", "/v1.0/shutdown", "").status, 204);
    let (code, printed) = running.end();
    assert_eq!(code, 0, "{printed}");
    assert!(printed.contains("Shutdown requested via API"), "{printed}");
}
