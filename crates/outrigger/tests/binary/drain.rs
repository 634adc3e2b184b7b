//! Graceful shutdown: work in flight finishes, new work is rejected, and a second signal exits at once.

use crate::harness::{Sandbox, free_port, http, try_http};
use nix::sys::signal::Signal;

#[test]
fn an_app_can_save_state_during_shutdown() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let script = r#"
import os, signal, sys, time, urllib.request
def save(*_):
    body = b'[{"key":"last","value":"words"}]'
    url = 'http://127.0.0.1:%s/v1.0/state/statestore' % os.environ['DAPR_HTTP_PORT']
    request = urllib.request.Request(url, body, {'content-type': 'application/json'})
    print('saved', urllib.request.urlopen(request).status, flush=True)
    sys.exit(0)
signal.signal(signal.SIGTERM, save)
print('up', flush=True)
while True: time.sleep(1)
"#;

    let script = sandbox.file("app.py", script);
    let arguments = crate::run::quiet(
        &port,
        &["--data-dir", "data", "--", "python3", script.to_str().unwrap()],
    );
    let mut running = sandbox.start(&arguments);
    running.until("| up");
    running.signal(Signal::SIGTERM);

    let (code, printed) = running.end();
    assert_eq!(code, 0, "{printed}");
    assert!(printed.contains("saved 204"), "{printed}");
    let (_running, port) = sandbox.sidecar(&["--data-dir", "data"]);
    assert_eq!(crate::harness::get(port, "last"), "\"words\"");
}

#[test]
fn a_blocked_shutdown_keeps_serving() {
    let sandbox = Sandbox::new();
    let app = crate::harness::plain_app();
    let (mut running, port) = sandbox.sidecar(&[
        "--ephemeral",
        "--dapr-block-shutdown-duration",
        "2s",
        "--app-port",
        &app,
    ]);
    running.signal(Signal::SIGTERM);
    running.until("Blocking graceful shutdown for");

    // The line is logged just before readiness ends.
    while http(port, "GET", "/v1.0/healthz", "").status == 204 {}
    assert_eq!(http(port, "GET", "/v1.0/healthz", "").status, 500);
    assert_eq!(crate::harness::set(port, "k", "1"), 204);
    assert_eq!(http(port, "GET", "/v1.0/invoke/app/method/work", "").status, 200);
    assert_eq!(running.end().0, 0);
    assert!(try_http(port, "GET", "/v1.0/healthz", "").is_none());
}

#[test]
fn a_second_signal_exits_at_once() {
    let sandbox = Sandbox::new();
    let (mut running, _) =
        sandbox.sidecar(&["--ephemeral", "--dapr-block-shutdown-duration", "600s"]);
    running.signal(Signal::SIGINT);
    running.until("Blocking graceful shutdown for");
    running.signal(Signal::SIGINT);
    assert_eq!(running.end().0, 130);
}

#[test]
fn a_signal_during_the_start_is_no_failure_for_daprd() {
    let sandbox = Sandbox::new();
    for (name, verb, code) in [("outrigger", Some("sidecar"), 143), ("daprd", None, 0)] {
        let program = sandbox.path().join(name);
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_outrigger"), &program).unwrap();
        // The start waits for this store, which never answers.
        let store = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("outrigger://{}", store.local_addr().unwrap());
        let mut command = std::process::Command::new(program);
        command.args(verb).args(["--app-id", "a", "--store", &address]);
        command.current_dir(sandbox.path()).env_clear().env("HOME", sandbox.path());
        command.env("OUTRIGGER_CLUSTER_SECRET", "a secret of over thirty-two characters");

        let running = crate::harness::start(command);
        store.set_nonblocking(true).unwrap();
        let mut connection = None;
        crate::harness::eventually("its connection", || {
            connection = store.accept().ok();
            connection.is_some()
        });
        running.signal(Signal::SIGTERM);
        assert_eq!(running.end().0, code, "{name}");
    }
}

#[test]
fn an_app_that_ignores_sigterm_is_killed() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let script = "trap '' TERM; echo deaf; while true; do sleep 1; done";
    let arguments =
        ["--ephemeral", "--dapr-graceful-shutdown-seconds", "1", "--", "sh", "-c", script];
    let mut running = sandbox.start(&crate::run::quiet(&port, &arguments));
    running.until("deaf");
    assert_eq!(running.stop().0, 0);
}

#[test]
fn a_pulled_event_can_be_settled_during_shutdown() {
    let sandbox = Sandbox::new();
    let flags = ["--data-dir", "data", "--dapr-graceful-shutdown-seconds", "60"];
    let post = |port, action: &str, body: &str| {
        let answer = http(port, "POST", &format!("/v1.0-alpha1/topics/pubsub/t/{action}"), body);
        serde_json::from_str::<serde_json::Value>(&answer.body).unwrap()
    };
    let (running, port) = sandbox.sidecar(&flags);
    for body in ["1", "2"] {
        assert_eq!(http(port, "POST", "/v1.0/publish/pubsub/t", body).status, 204);
    }

    let receipt = post(port, "receive", "{}")["events"][0]["receipt"].clone();
    running.signal(Signal::SIGTERM);
    // This returns when pulling has stopped, which is a moment after the health check begins to fail.
    http(port, "POST", "/v1.0-alpha1/topics/pubsub/empty/receive", r#"{"waitInSeconds": 60}"#);
    assert_eq!(post(port, "receive", "{}")["events"].to_string(), "[]");

    let settled =
        post(port, "settle", &format!(r#"{{"receipts": [{receipt}], "status": "SUCCESS"}}"#));
    assert_eq!((&*settled["unknown"].to_string(), running.end().0), ("[]", 0));
    let (_running, port) = sandbox.sidecar(&flags);
    assert_eq!(
        post(port, "receive", "{}")["events"][0]["message"]["data"].to_string().trim_matches('"'),
        "2"
    );
}
