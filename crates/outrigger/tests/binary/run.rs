//! `run`: an app and its runtime, many apps in one process.

use crate::harness::{Sandbox, eventually, free_port, get, http, set, stderr, stdout, try_http};
use nix::sys::signal::Signal;

/// A small Python server: responds 200 unless the body contains "bad", and prints each request.
pub(crate) const SERVER: &str = r#"
import http.server, os, sys
class H(http.server.BaseHTTPRequestHandler):
    def answer(self):
        n = int(self.headers.get('content-length') or 0)
        body = self.rfile.read(n)
        if self.path == '/dapr/subscribe':
            out = b'[{"pubsubname":"pubsub","topic":"orders","route":"/orders"}]'
        elif b'bad' in body:
            out = b'no such order'
        else:
            out = b'answer from ' + os.environ['APP_ID'].encode()
        # In one piece: requests come by several threads.
        print(f'asked {self.command} {self.path} {body.decode()}\n', end='', flush=True)
        self.send_response(500 if b'bad' in body else 200)
        self.send_header('content-length', str(len(out)))
        self.end_headers()
        self.wfile.write(out)
    do_GET = do_POST = do_PUT = do_DELETE = answer
    def log_message(self, *a): pass
s = http.server.ThreadingHTTPServer(('127.0.0.1', int(sys.argv[1])), H)
print('listening', s.server_port, flush=True)
s.serve_forever()
"#;

pub(crate) fn quiet<'a>(port: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let common = [
        "run",
        "--app-id",
        "app",
        "--dapr-http-port",
        port,
        "--dapr-grpc-port",
        "0",
        "--metrics-port",
        "0",
    ];
    [&common[..], more].concat()
}

#[test]
fn the_exit_code_is_the_apps() {
    let sandbox = Sandbox::new();
    for code in [0, 7] {
        let script = format!("exit {code}");
        let output = sandbox.output(&quiet("0", &["--ephemeral", "--", "sh", "-c", &script]));
        assert_eq!(output.status.code(), Some(code), "{}", stderr(&output));
    }
    let output = sandbox.output(&quiet("0", &["--ephemeral", "--", "sh", "-c", "kill -TERM $$"]));
    assert_eq!(output.status.code(), Some(143), "{}", stderr(&output));
}

#[test]
fn the_app_finds_its_environment_and_its_lines_are_shown() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let script = "echo id=$APP_ID http=$DAPR_HTTP_PORT app=$APP_PORT proto=$APP_PROTOCOL ch=$APP_CHANNEL_ADDRESS; echo oops >&2";
    let output = sandbox
        .output(&quiet(&port, &["--ephemeral", "--app-port", "1234", "--", "sh", "-c", script]));
    let line = format!("app | id=app http={port} app=1234 proto=http ch=127.0.0.1");
    assert!(stdout(&output).contains(&line), "{}", stdout(&output));
    assert!(stderr(&output).contains("app | oops"), "{}", stderr(&output));
}

#[test]
fn an_app_is_detected_and_receives_calls_and_events() {
    let sandbox = Sandbox::new();
    let port = free_port();
    let server = sandbox.file("server.py", SERVER);
    let server = server.to_str().unwrap();
    let text = port.to_string();
    let mut running =
        sandbox.start(&quiet(&text, &["--data-dir", "data", "--", "python3", server, "0"]));
    running.until("app listens on ");
    eventually("the app can be called", || {
        try_http(port, "POST", "/v1.0/invoke/app/method/hello", "{}")
            .is_some_and(|response| response.body == "answer from app")
    });
    running.until("asked GET /dapr/subscribe");
    assert_eq!(http(port, "POST", "/v1.0/publish/pubsub/orders", r#"{"id":7}"#).status, 204);

    let line = running.until("asked POST /orders");
    assert!(line.contains(r#""id":7"#), "{line}");
    assert_eq!(http(port, "POST", "/v1.0/publish/pubsub/orders", r#""bad""#).status, 204);
    let message = running.until("the app did not handle an event");
    assert!(message.contains("500 Internal Server Error: no such order"), "{message}");
    let (code, printed) = running.stop();
    assert_eq!(code, 0, "{printed}");
}

#[test]
fn many_apps_share_one_process_and_end_in_order() {
    let sandbox = Sandbox::new();
    let server = sandbox.file("server.py", SERVER);
    let a = free_port();
    let b = free_port();
    let app_a = free_port();
    let app_b = free_port();
    let app = |id: &str, http: u16, port: u16| {
        format!(
            "- appID: {id}\n  appDirPath: .\n  appPort: {port}\n  daprHTTPPort: {http}\n  daprGRPCPort: {}\n  metricsPort: {}\n  \
             appLogDestination: console\n  command: [python3, {}, \"{port}\"]\n",
            free_port(),
            free_port(),
            server.display()
        )
    };
    let file = format!("version: 1\napps:\n{}{}", app("first", a, app_a), app("second", b, app_b));
    sandbox.file("dapr.yaml", &file);

    let mut running = sandbox.start(&["run", "-f", "dapr.yaml", "--data-dir", "data"]);
    running.until("ready in");
    assert_eq!(http(a, "GET", "/v1.0/invoke/second/method/x", "").body, "answer from second");
    assert_eq!(http(b, "GET", "/v1.0/invoke/first/method/x", "").body, "answer from first");

    // One store, with keys prefixed by app id.
    assert_eq!(set(a, "k", "1"), 204);
    assert_eq!(get(b, "k"), "");
    let listed = sandbox.output(&["list", "-o", "json"]);
    let listed: Vec<serde_json::Value> = serde_json::from_slice(&listed.stdout).unwrap();
    assert_eq!(listed.len(), 2, "{listed:?}");
    assert_eq!(listed[0]["appId"], "first");
    assert_eq!(listed[1]["httpPort"], b);

    running.signal(Signal::SIGINT);
    let (code, printed) = running.end();
    assert_eq!(code, 0, "{printed}");
    for port in [a, b, app_a, app_b] {
        assert!(try_http(port, "GET", "/", "").is_none(), "something still answers at {port}");
    }
}

#[test]
fn the_variables_of_an_app_reach_its_components() {
    let sandbox = Sandbox::new();
    let component = |kind: &str, more: &str| {
        let text = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {kind}}}\n\
             spec: {{type: secretstores.local.{kind}, version: v1, metadata: [{more}]}}\n"
        );
        sandbox.file(&format!("parts/{kind}.yaml"), &text);
    };
    component("env", "");
    component("file", "{name: secretsFile, envRef: SECRETS}");

    // Next to the component's file, not in the app's folder.
    sandbox.file("parts/secrets.json", r#"{"colour": "blue"}"#);
    let port = free_port();
    let file = format!(
        "version: 1\napps:\n- {{appID: one, appDirPath: ., resourcesPath: parts, daprHTTPPort: {port}, daprGRPCPort: {}, \
         metricsPort: {}, env: {{SECRETS: secrets.json}}, command: [sleep, \"600\"]}}\n",
        free_port(),
        free_port()
    );
    sandbox.file("dapr.yaml", &file);

    let mut running = sandbox.start(&["run", "-f", "dapr.yaml", "--ephemeral"]);
    running.until("ready in");
    let secret = |path: &str| http(port, "GET", &format!("/v1.0/secrets/{path}"), "").body;
    assert_eq!(secret("env/SECRETS"), r#"{"SECRETS":"secrets.json"}"#);
    assert_eq!(secret("file/colour"), r#"{"colour":"blue"}"#);
}

#[test]
fn components_of_the_home_folder_are_for_apps_without_others() {
    let sandbox = Sandbox::new();
    let component = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: of-home}\n\
                     spec: {type: state.in-memory, version: v1}\n";
    sandbox.file(".dapr/components/store.yaml", component);
    let output_of_run = || {
        let output = sandbox.output(&quiet("0", &["--ephemeral", "--", "true"]));
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        stderr(&output)
    };
    let message = ".dapr/components is in use, since no flag names another";
    let first = output_of_run();
    assert!(first.contains(message) && first.contains("of-home"), "{first}");

    sandbox.file("components/store.yaml", &component.replace("of-home", "of-here"));
    let second = output_of_run();
    assert!(!second.contains(message) && !second.contains("of-home"), "{second}");
}

#[test]
fn an_app_that_dies_is_started_again_when_asked() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let script = "echo life $$; sleep 0.2; kill -9 $$";
    let mut running =
        sandbox.start(&quiet(&port, &["--ephemeral", "--restart", "--", "sh", "-c", script]));
    let first = running.until("life ");
    let second = running.until("life ");
    assert_ne!(first, second);
    running.until("starting it again");
    assert_eq!(running.stop().0, 0);
}

#[test]
fn an_app_is_restarted_after_an_upgrade_has_replaced_the_binary() {
    let built = std::path::Path::new(env!("CARGO_BIN_EXE_outrigger"));
    let folder = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let installed = folder.path().join("outrigger");
    std::fs::hard_link(built, &installed).unwrap();
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let script = "echo life $$; exec sleep 600";
    let arguments = quiet(&port, &["--ephemeral", "--restart", "--", "sh", "-c", script]);
    let mut running = crate::harness::start(sandbox.command_of(&installed, &arguments));
    let first = running.until("life ");

    // The same name, but no longer the file that was started.
    std::fs::remove_file(&installed).unwrap();
    std::fs::hard_link(built, &installed).unwrap();
    let app = nix::unistd::Pid::from_raw(first.rsplit(' ').next().unwrap().parse().unwrap());
    nix::sys::signal::kill(app, Signal::SIGKILL).unwrap();
    assert_ne!(running.until("life "), first);
}

#[test]
fn no_child_outlives_a_killed_runtime() {
    let sandbox = Sandbox::new();
    let port = free_port().to_string();
    let mut running = sandbox
        .start(&quiet(&port, &["--ephemeral", "--", "sh", "-c", "echo pid $$; exec sleep 600"]));
    let line = running.until("pid ");
    let child: i32 = line.rsplit(' ').next().unwrap().parse().unwrap();
    running.signal(Signal::SIGKILL);
    running.end();
    let stat = format!("/proc/{child}/stat");
    let is_alive = || std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
    eventually("the child ends too", || !is_alive());
}

#[test]
fn a_taken_default_port_is_replaced_with_a_notice() {
    let sandbox = Sandbox::new();
    // Whether or not 3500 is taken already, two runs cannot both have it.
    let args = [
        "run",
        "--app-id",
        "a",
        "--ephemeral",
        "--metrics-port",
        "0",
        "--",
        "sh",
        "-c",
        "echo http $DAPR_HTTP_PORT; exec sleep 600",
    ];

    let mut first = sandbox.start(&args);
    let one = first.until("http ");
    let mut second = sandbox.start(&args);
    second.until("is held by");
    let two = second.until("http ");
    assert_ne!(one, two);
}
