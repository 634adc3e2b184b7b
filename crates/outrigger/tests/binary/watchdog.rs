//! The watchdog: apps that hang or grow are restarted, and systemd hears from a runtime that works.

use crate::{
    harness::{Sandbox, TIMEOUT, eventually, free_port, http, start, stderr, stdout, try_http},
    run::{SERVER, quiet},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_platform as platform;
use std::os::unix::net::UnixDatagram;

/// The number at the end of a line of an app.
fn pid_in(line: &str) -> i32 {
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn a_stopped_app_of_a_run_file_is_replaced_and_gets_its_event() {
    let sandbox = Sandbox::new();
    sandbox.file("server.py", SERVER);
    let [api, metrics, port] = [(); 3].map(|()| free_port());
    // The server is the child of a wrapper, as with `npm start`.
    let wrapper = format!("python3 server.py {port} & echo server is $!; wait");
    let file = format!(
        "version: 1\ncommon: {{appLogDestination: console}}\napps:\n\
         - {{appID: frail, appDirPath: ., appPort: {port}, daprHTTPPort: {api}, metricsPort: {metrics}, \
             appHangTimeout: 2s, command: [sh, -c, '{wrapper}']}}\n\
         - {{appID: other, appDirPath: ., command: [sh, -c, 'echo other is $$; exec sleep 600']}}\n"
    );
    sandbox.file("dapr.yaml", &file);
    let mut running = sandbox.start(&["run", "-f", "dapr.yaml", "--data-dir", "data"]);
    let server = pid_in(&running.until("server is "));
    let other = pid_in(&running.until("other is "));
    running.until("ready in");
    // The second probe shows that the response to the first has arrived.
    running.until("asked GET /healthz");
    running.until("asked GET /healthz");

    kill(Pid::from_raw(server), Signal::SIGSTOP).unwrap();
    assert_eq!(http(api, "POST", "/v1.0/publish/pubsub/orders", r#"{"id":7}"#).status, 204);
    running.until("frail has failed its liveness probe for 2s");
    running.until("server is ");
    assert_eq!(platform::started(server), None, "the old server runs beside the new one");
    assert!(running.until("asked POST /orders").contains(r#""id":7"#));
    eventually("the app serves again", || {
        try_http(api, "GET", "/v1.0/invoke/frail/method/x", "")
            .is_some_and(|reply| reply.status == 200)
    });
    assert!(platform::started(other).is_some());

    let counted =
        |line: &str| line.starts_with("outrigger_app_restarts_total") && line.contains("\"hang\"");
    assert!(http(metrics, "GET", "/metrics", "").body.lines().any(counted));
    eventually("doctor names it", || {
        stdout(&sandbox.output(&["doctor"]))
            .contains("the watchdog has restarted an instance of frail")
    });
    assert_eq!(running.stop().0, 0);
}

#[test]
fn a_child_in_another_group_counts_for_the_memory_limit_and_is_killed() {
    let sandbox = Sandbox::new();
    let script = "import os, signal, time\nos.setsid()\nsignal.signal(signal.SIGTERM, signal.SIG_IGN)\n\
                  held = os.urandom(1 << 20) * 64\nprint('large is', os.getpid(), flush=True)\ntime.sleep(30)\n";
    sandbox.file("large.py", script);
    let flags =
        ["--ephemeral", "--app-max-memory", "48 MiB", "--dapr-graceful-shutdown-seconds", "200ms"];
    let command = [
        "--",
        "sh",
        "-c",
        "test -e ran && echo again && exec sleep 600; : >ran; python3 large.py & wait",
    ];
    let mut running = sandbox.start(&quiet("0", &[&flags[..], &command[..]].concat()));
    let large = pid_in(&running.until("large is "));
    running.until("of memory, and its limit is 48.0 MiB; stopping it");
    running.until("| again");
    assert_eq!(platform::started(large), None);
}

#[test]
fn limits_that_would_have_no_effect_are_refused() {
    let sandbox = Sandbox::new();
    let refusal = |arguments: &[&str]| {
        let output = sandbox.output(arguments);
        assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
        stderr(&output)
    };
    assert!(refusal(&["sidecar", "--app-max-memory", "1Gi"]).contains("cannot restart its app"));
    for (field, expected) in [
        ("appHangTimout: 5s", "appHangTimeout"),
        ("maxMemory: 1Gi", "appMaxMemory"),
        ("appHangTimeout: 5s", "needs the app's port"),
    ] {
        sandbox.file(
            "dapr.yaml",
            &format!("version: 1\napps: [{{appID: a, appDirPath: ., command: [env], {field}}}]"),
        );
        let refusal = refusal(&["run", "-f", "dapr.yaml"]);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn systemd_hears_from_the_runtime_and_not_from_its_app() {
    let sandbox = Sandbox::new();
    let path = sandbox.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let until = |expected: &str| {
        let mut message = [0; 64];
        loop {
            let length = systemd.recv(&mut message).unwrap();
            if &message[..length] == expected.as_bytes() {
                return;
            }
        }
    };

    let script = "echo \"inherited [$NOTIFY_SOCKET$WATCHDOG_USEC]\"; exec sleep 600";
    let mut command = sandbox
        .command(&quiet("0", &["--ephemeral", "--notify-systemd", "--", "sh", "-c", script]));
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "1000000");
    let mut running = start(command);
    until("READY=1");
    assert!(running.until("inherited [").contains("inherited []"));
    until("WATCHDOG=1");
    until("WATCHDOG=1");
    running.signal(Signal::SIGTERM);
    until("STOPPING=1");
    assert_eq!(running.end().0, 0);
}

#[test]
fn by_default_systemd_hears_only_from_the_app() {
    let sandbox = Sandbox::new();
    let path = sandbox.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    let script = "import os, socket\n\
                  sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
                  sender.sendto(b'STATUS=app', os.environ['NOTIFY_SOCKET'])\n";
    let mut command = sandbox.command(&quiet("0", &["--ephemeral", "--", "python3", "-c", script]));
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "40000");
    let mut running = start(command);
    running.until("add --notify-systemd");
    assert_eq!(running.end().0, 0);

    systemd.set_nonblocking(true).unwrap();
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"STATUS=app");
    assert!(systemd.recv(&mut message).is_err(), "the runtime has sent a message too");
}
