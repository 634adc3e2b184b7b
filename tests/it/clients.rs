//! Unmodified programs on the official clients: each does state, publish, subscribe and invoke.
//!
//! The program is started by `outrigger run`, which passes its exit code through; every check it makes is a line.

use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Node, Start, components::COMPONENTS, ports, tools, wait};
use std::{ffi::OsStr, time::Duration};

/// A program with an interpreter may need a while to come up on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn run(app_id: &str, protocol: &str, command: &[&OsStr], checks: &[&str]) -> Result<()> {
    let mut node = start(app_id, protocol, command)?.launch()?;
    let status = node.wait(TIMEOUT)?;
    verify(&node, status.code(), checks)
}

fn start(app_id: &str, protocol: &str, command: &[&OsStr]) -> Result<Start> {
    Ok(Start::run(app_id, command)
        .app_port(ports::free())
        .flag("--app-protocol", protocol)
        .components()
        .environment("PYTHONDONTWRITEBYTECODE", "1"))
}

fn verify(node: &Node, code: Option<i32>, checks: &[&str]) -> Result<()> {
    let log = node.log();
    for name in checks {
        ensure!(log.contains(&format!("check {name} ok")), "{name} did not hold\n{log}");
    }
    ensure!(code == Some(0), "ended with {code:?}\n{log}");
    node.assert_no_panic();
    Ok(())
}

const STATE: [&str; 9] = [
    "state.save_get",
    "state.missing",
    "state.etags",
    "state.bulk",
    "state.transaction",
    "state.ttl",
    "state.delete",
    "state.unknown_store",
    "state.query",
];

#[test]
fn python_http() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/http_app.py");
    let mut checks = STATE.to_vec();
    checks.extend(["invoke.self", "publish.deliver", "publish.bulk", "publish.unknown_pubsub"]);
    checks.extend(["stream.pull", "stream.handler", "metadata.read"]);
    run("python-http", "http", &[python.as_os_str(), app.as_os_str()], &checks)
}

#[test]
fn python_grpc() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/grpc_app.py");
    let mut checks = STATE.to_vec();
    checks.extend(["invoke.self", "publish.deliver", "publish.bulk"]);
    checks.extend(["proxy.unary", "proxy.stream", "proxy.status"]);
    checks.extend(["lock.once", "configuration.follow"]);
    run("python-grpc", "grpc", &[python.as_os_str(), app.as_os_str()], &checks)
}

#[test]
fn python_workflows() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/workflow_app.py");
    let checks = ["chain", "everything", "continue_as_new", "retries", "large", "steered", "later"];
    let checks = checks.map(|name| format!("workflow.{name}"));
    let command = [python.as_os_str(), app.as_os_str()];
    let start = Start::run("python-workflows", &command);
    let mut node = start.environment("PYTHONDONTWRITEBYTECODE", "1").launch()?;
    let status = node.wait(TIMEOUT)?;
    verify(&node, status.code(), &checks.each_ref().map(String::as_str))
}

/// Workflows of two apps, in JavaScript and in Go. One in Go has an activity that the app in JavaScript runs.
#[test]
fn javascript_and_go_workflows() -> Result<()> {
    let folder = Folder::new("workflow-languages")?;
    let (node, modules) = tools::node()?;
    let javascript = tools::root().join("tests/apps/javascript/workflow_app.js");
    let javascript = format!("[\"{}\", \"{}\"]", node.display(), javascript.display());
    let go = format!("[\"{}\"]", tools::dapr_workflow()?.display());
    let mut file = format!(
        "version: 1\ncommon:\n  env:\n    STAY: \"1\"\n    NODE_PATH: {}\n    \
         PEER_APP_ID: js-workflows\napps:\n",
        modules.display()
    );
    for (app_id, command) in [("js-workflows", javascript), ("go-workflows", go)] {
        file.push_str(&format!(
            "  - appID: {app_id}\n    appDirPath: {}\n    daprHTTPPort: {}\n    daprGRPCPort: {}\n    \
             metricsPort: {}\n    command: {command}\n",
            folder.path().display(),
            ports::free(),
            ports::free(),
            ports::free(),
        ));
    }
    let several = Start::run_file(&folder.write("dapr.yaml", &file)?).launch()?;
    let checks = ["chain", "everything", "continue_as_new", "retries", "steered"];
    wait::within(TIMEOUT, "the workflows of both apps", || {
        let log = several.log();
        let passed = |app: &str, check: &str| {
            log.lines().any(|line| line.contains(app) && line.contains(&format!("{check} ok")))
        };
        let failed = log.lines().any(|line| line.contains(" FAILED: "));
        let done = checks.iter().all(|check| passed("js-w", check) && passed("go-w", check));
        (failed || done && passed("go-w", "elsewhere")).then_some(())
    });
    let log = several.log();
    ensure!(!log.contains(" FAILED: "), "a check did not hold\n{log}");
    several.assert_no_panic();
    Ok(())
}

/// The OpenFeature client, which uses its own protocol.
#[test]
fn python_openfeature() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/flags_app.py");
    let checks = ["flags.boolean", "flags.targeting", "flags.share", "flags.missing", "flags.bulk"];
    let command = [python.as_os_str(), app.as_os_str()];
    let start =
        Start::run("python-openfeature", &command).environment("PYTHONDONTWRITEBYTECODE", "1");
    let mut node = start.launch()?;
    let status = node.wait(TIMEOUT)?;
    verify(&node, status.code(), &checks)
}

const JAVASCRIPT: [&str; 13] = [
    "state.query",
    "state.save_get",
    "state.missing",
    "state.bulk",
    "state.etag",
    "state.transaction",
    "state.delete",
    "invoke.self",
    "publish.deliver",
    "publish.bulk",
    "publish.text",
    "lock.once",
    "metadata.read",
];

fn javascript(protocol: &str) -> Result<()> {
    let (node, modules) = tools::node()?;
    let app = tools::root().join("tests/apps/javascript/app.js");
    let app_id = format!("javascript-{protocol}");
    let command = [node.as_os_str(), app.as_os_str(), OsStr::new(protocol)];
    let mut node =
        start(&app_id, protocol, &command)?.environment("NODE_PATH", modules).launch()?;
    let status = node.wait(TIMEOUT)?;
    verify(&node, status.code(), &JAVASCRIPT)
}

#[test]
fn javascript_http() -> Result<()> {
    javascript("http")
}

#[test]
fn javascript_grpc() -> Result<()> {
    javascript("grpc")
}

#[test]
fn rust_grpc() -> Result<()> {
    let app = tools::rust_app()?;
    let checks =
        ["state.save_get", "state.etag", "state.delete", "publish.deliver", "metadata.read"];
    run("rust-grpc", "grpc", &[app.as_os_str()], &checks)
}

/// The example in Rust does what its README promises of the one in Python.
#[test]
fn rust_workflows() -> Result<()> {
    let app = tools::rust_app()?.with_file_name("undo-what-was-done");
    let mut node = Start::run("rust-workflows", &[app.as_os_str()]).launch()?;
    let status = node.wait(TIMEOUT)?;
    let readme = tools::root().join("examples/09-undo-what-was-done/README.md");
    let readme = std::fs::read_to_string(readme)?;
    let promised = readme.split("```").nth(1).unwrap_or_default().lines().skip(2);
    let log = node.log();
    let mut logged = log.lines();
    for line in promised {
        ensure!(logged.any(|logged| logged.ends_with(line)), "{line:?} does not follow in\n{log}");
    }
    verify(&node, status.code(), &[])
}

/// Four programs in three languages, two protocols and one process of ours: each calls another one.
#[test]
fn languages_call_each_other() -> Result<()> {
    let folder = Folder::new("languages")?;
    folder.write("resources/components.yaml", COMPONENTS)?;
    let python = tools::python()?;
    let (node, modules) = tools::node()?;
    let apps = tools::root().join("tests/apps");
    let python_app =
        |file: &str| format!("[\"{}\", \"{}/python/{file}\"]", python.display(), apps.display());
    let rust = format!("[\"{}\"]", tools::rust_app()?.display());
    let javascript =
        format!("[\"{}\", \"{}/javascript/app.js\", \"http\"]", node.display(), apps.display());
    let programs = [
        ("py-http", "http", "js-http", python_app("http_app.py")),
        ("py-grpc", "grpc", "py-grpc", python_app("grpc_app.py")),
        ("js-http", "http", "py-http", javascript),
        ("rs-grpc", "grpc", "py-grpc", rust),
    ];
    let mut file = format!(
        "version: 1\ncommon:\n  resourcesPath: {}\n  env:\n    STAY: \"1\"\n    PYTHONDONTWRITEBYTECODE: \"1\"\n    NODE_PATH: {}\napps:\n",
        folder.join("resources").display(),
        modules.display()
    );
    let mut http = 0;
    for (app_id, protocol, peer, command) in &programs {
        http = ports::free();
        file.push_str(&format!(
            "  - appID: {app_id}\n    appDirPath: {}\n    appProtocol: {protocol}\n    appPort: {}\n    \
             daprHTTPPort: {http}\n    daprGRPCPort: {}\n    metricsPort: {}\n    command: {command}\n    \
             env:\n      PEER_APP_ID: {peer}\n",
            folder.path().display(),
            ports::free(),
            ports::free(),
            ports::free(),
        ));
    }
    let file = folder.write("dapr.yaml", &file)?;
    let mut several = Start::run_file(&file).flag("--components", "embedded").launch()?;
    several.ports.http = http;
    wait::within(TIMEOUT, "every program to reach its peer", || {
        let log = several.log();
        let reached = log.matches("check invoke.peer ok").count();
        let failed = log.lines().any(|line| line.contains(" FAILED: "));
        (failed || reached >= 3).then_some(())
    });
    let log = several.log();
    ensure!(!log.contains(" FAILED: "), "a check did not hold\n{log}");
    several.assert_no_panic();
    Ok(())
}

#[test]
fn python_actors() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/actor_app.py");
    let checks = [
        "actor.one_at_a_time",
        "actor.reentrant",
        "actor.scheduled",
        "actor.failing",
        "actor.idle",
    ];
    run("python-actors", "http", &[python.as_os_str(), app.as_os_str()], &checks)
}

#[test]
fn python_actors_over_a_stream() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/actor_stream_app.py");
    let checks = ["stream.state", "stream.reminder", "stream.large_messages"];
    run("python-actor-stream", "grpc", &[python.as_os_str(), app.as_os_str()], &checks)
}

#[test]
fn go_actors() -> Result<()> {
    run(
        "go-actors",
        "http",
        &[tools::dapr_actor()?.as_os_str()],
        &["actor.state", "actor.reminder", "actor.timer"],
    )
}
