//! `outrigger workflow check` and the same check in a rollout, with the official SDKs.

use crate::{
    commands::{command, stdout_of},
    deploys::Worker,
};
use anyhow::Result;
use outrigger_tests::{
    Folder, Node, Start, tools,
    wait::{self, Stopwatch},
};
use serde_json::{Value, json};
use std::{
    ffi::OsString,
    fs,
    path::PathBuf,
    process::{Command, Output},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Workflows of `workflow_check.py` whose change breaks open instances. Each with where it does, and a part of the reason.
const BREAKING: [(&str, &str, &str); 13] = [
    ("step-added", "at step 1 (the activity reserve)", "asks for the activity validate"),
    ("step-removed", "at step 1 (the activity reserve)", "asks for the activity charge"),
    ("step-renamed", "at step 2 (the activity charge)", "asks for the activity bill"),
    ("reordered", "at step 1 (the activity reserve)", "asks for the activity charge"),
    ("required-input", "at step 1 (the activity reserve)", "KeyError: 'currency'"),
    ("required-result", "at step 2 (the activity charge)", "KeyError: 'warehouse'"),
    ("loop-bound", "at step 4 (the activity bill)", "asks for the wait for the event packed"),
    ("threshold", "at step 2 (the activity charge)", "asks for the activity validate"),
    ("event-renamed", "at step 5 (the wait for the event packed)", "the event boxed"),
    ("timer-added", "at step 1 (the activity reserve)", "asks for a timer"),
    ("became-child", "at step 1 (the activity reserve)", "the child workflow reserve"),
    ("early-return", "at step 2 (the activity charge)", "returns"),
    ("workflow-removed", "at the start", "Workflow not available"),
];
/// In the new version, the code of all activities differs too.
const HARMLESS: [&str; 10] = [
    "step-appended",
    "patch",
    "logging",
    "activity-body",
    "activity-input",
    "timer-duration",
    "refactoring",
    "retry-policy",
    "optional-input",
    "custom-status",
];

/// A runtime, and the old version of the Python app with these workflows.
struct Shop {
    node: Node,
    folder: Folder,
    workflows: String,
    worker: Option<Worker>,
}

fn python_app() -> Result<[OsString; 2]> {
    Ok([tools::python()?, tools::root().join("tests/apps/python/workflow_check.py")]
        .map(Into::into))
}

impl Shop {
    fn open(workflows: &[&str]) -> Result<Self> {
        Self::on(Start::sidecar("shop").flag("--app-version", "v1").ready()?, workflows)
    }

    fn on(node: Node, workflows: &[&str]) -> Result<Self> {
        let folder = Folder::new("workflow-check")?;
        let mut shop = Self { node, folder, workflows: workflows.join(" "), worker: None };
        shop.worker = Some(shop.deploy(&shop.node, "old")?);
        Ok(shop)
    }

    fn activities(&self) -> PathBuf {
        self.folder.join("activities")
    }

    fn configure<'a>(&self, app: &'a mut Command) -> &'a mut Command {
        app.env("WORKFLOWS", &self.workflows).env("ACTIVITIES", self.activities())
    }

    fn deploy(&self, node: &Node, version: &str) -> Result<Worker> {
        let [python, app] = python_app()?;
        let output = self.folder.join("output");
        Worker::deploy(self.configure(Command::new(python).arg(app)), node, version, &output)
    }

    fn start(&self, workflow: &str, id: &str, input: &Value) -> Result<()> {
        start(&self.node, workflow, id, input)
    }

    /// The check of a `version` of the app.
    fn check(&self, version: &str, options: &[&str]) -> Result<Command> {
        let mut check = check(&self.node, options)?;
        self.configure(&mut check).env("VERSION", version).args(python_app()?);
        Ok(check)
    }

    fn export(&self) -> Result<String> {
        stdout_of(&self.node, &["workflow", "export", "--timeout=120s"])
    }
}

fn start(node: &Node, workflow: &str, id: &str, input: &Value) -> Result<()> {
    let path = format!("/v1.0/workflows/dapr/{workflow}/start?instanceID={id}");
    assert_eq!(node.post(&path, input)?.status, 202);
    Ok(())
}

fn until_waiting(node: &Node, id: &str) {
    wait::within(TIMEOUT, &format!("{id} to wait for its event"), || {
        let instance = node.get(&format!("/v1.0/workflows/dapr/{id}?waits=true")).ok()?.json();
        let waits = instance["waitsFor"].as_array()?;
        let is_idle = waits.iter().all(|wait| wait["kind"] == "event" || wait["kind"] == "timer");
        (instance["runtimeStatus"] == "RUNNING" && is_idle).then_some(())
    });
}

/// The command up to its `--`, in an environment that would lead an SDK to the real runtime.
fn check(node: &Node, options: &[&str]) -> Result<Command> {
    let mut check = command(node, &["workflow", "check", "--json", "--timeout=120s"])?;
    check.env("DAPR_GRPC_ENDPOINT", format!("127.0.0.1:{}", node.ports.grpc));
    check.env("PATH", std::env::var("PATH")?);
    check.args(options).arg("--");
    Ok(check)
}

/// The report of a check that must end with `code`.
fn report(check: &mut Command, code: i32) -> Result<Value> {
    let output = check.output()?;
    assert_eq!(output.status.code(), Some(code), "{}", text(&output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn findings(report: &Value) -> &[Value] {
    report["findings"].as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn breaking_changes_are_found_and_harmless_ones_are_not() -> Result<()> {
    let workflows = [&BREAKING.map(|(name, ..)| name)[..], &HARMLESS].concat();
    let shop = Shop::open(&workflows)?;
    let mut ids = Vec::from_iter(workflows.iter().map(ToString::to_string));
    for name in &workflows {
        shop.start(name, name, &json!({"amount": 1}))?;
    }
    // One instance of a path is beyond the new threshold, and neither its oldest nor its newest.
    for at in 0..12 {
        let id = format!("threshold-{at}");
        shop.start("threshold", &id, &json!({"amount": if at == 5 { 5_000 } else { 10 + at }}))?;
        ids.push(id);
    }
    ids.iter().for_each(|id| until_waiting(&shop.node, id));
    let export = shop.export()?;
    let activities = fs::read_to_string(shop.activities())?;

    // The new code even starts a workflow of its own.
    let live = report(shop.check("new", &[])?.env("STARTS", "logging"), 10)?;
    assert_eq!(live["instances"], ids.len(), "{live}");
    assert_eq!(live["paths"], workflows.len(), "{live}");
    assert_eq!(findings(&live).len(), BREAKING.len(), "{live:#}");
    for (name, place, reason) in BREAKING {
        let finding = findings(&live).iter().find(|it| it["workflowName"] == name).expect(name);
        assert_eq!(finding["place"], place, "{finding}");
        assert!(finding["reason"].as_str().is_some_and(|it| it.contains(reason)), "{finding}");
        assert_eq!(finding["isUpperBound"], name == "threshold", "{finding}");
    }
    assert_eq!(shop.export()?, export);
    assert_eq!(fs::read_to_string(shop.activities())?, activities);

    let file = shop.folder.write("export.jsonl", &export)?;
    let from = format!("--from={}", file.display());
    let exact =
        report(&mut shop.check("new", &[&from, "--every-instance", "-w", "threshold"])?, 10)?;
    assert_eq!(exact["replayed"], 13, "{exact}");
    assert_eq!(exact["findings"][0]["instanceIDs"], json!(["threshold-5"]), "{exact}");
    assert_eq!(exact["findings"][0]["instances"], 1, "{exact}");
    assert_eq!(report(&mut shop.check("old", &[&from])?, 0)?["instances"], ids.len());
    Ok(())
}

#[test]
fn instances_that_await_repair_are_checked_and_commands_point_to_their_retry() -> Result<()> {
    let pauses = "{apiVersion: outrigger.dev/v1, kind: Workflow, metadata: {name: timer-added}, scopes: [shop], spec: {onError: pause}}";
    let node = Start::sidecar("shop").resource("pauses.yaml", pauses).ready()?;
    let shop = Shop::on(node, &["step-added", "timer-added"])?;
    for (name, status) in [("step-added", "FAILED"), ("timer-added", "STALLED")] {
        shop.start(name, name, &json!({"fails": true}))?;
        wait::within(TIMEOUT, status, || {
            let instance = shop.node.get(&format!("/v1.0/workflows/dapr/{name}")).ok()?.json();
            (instance["runtimeStatus"] == status).then_some(())
        });
    }
    let same = report(&mut shop.check("old", &[])?, 0)?;
    assert_eq!((&same["replayed"], findings(&same).len()), (&json!(2), 0), "{same}");
    let file = shop.folder.write("export.jsonl", &shop.export()?)?;
    let from = format!("--from={}", file.display());
    let failed = report(&mut shop.check("new", &[&from, "--name=step-added"])?, 0)?;
    assert_eq!(failed["findings"][0]["hasFailed"], true, "{failed}");
    let both = report(&mut shop.check("new", &[])?, 10)?;
    assert_eq!(findings(&both).len(), 2, "{both}");

    let resumed = command(&shop.node, &["workflow", "resume", "timer-added"])?.output()?;
    assert!(!resumed.status.success() && text(&resumed).contains("workflow retry timer-added"));
    let mut start = command(&shop.node, &["workflow", "start", "hangs", "--id", "step-added"])?;
    assert!(text(&start.output()?).contains("replaced a failed instance"));
    Ok(())
}

#[test]
fn code_that_hangs_or_exits_is_reported() -> Result<()> {
    let shop = Shop::open(&["logging"])?;
    for name in ["exits", "hangs", "logging"] {
        shop.start(name, name, &json!({}))?;
        until_waiting(&shop.node, name);
    }
    let hung = report(&mut shop.check("new", &["--name=hangs", "--turn-timeout=1s"])?, 10)?;
    assert_eq!(hung["findings"][0]["kind"], "noResponse", "{hung}");

    // The check goes on with the next instance.
    shop.node.post("/v1.0/workflows/dapr/hangs/purge?force=true", &json!(null))?;
    let output = shop.check("new", &[])?.output()?;
    let exited: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(output.status.code(), Some(10));
    assert_eq!(findings(&exited).len(), 1, "{exited}");
    assert_eq!(exited["findings"][0]["kind"], "workerLost", "{exited}");
    assert_eq!(exited["instances"], 2, "{exited}");
    assert!(text(&output).contains("a panic"), "{}", text(&output));
    Ok(())
}

#[test]
fn exit_codes_without_a_replay() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let ends = |options: &[&str], script: &str| -> Result<_> {
        let output = check(&node, options)?.args(["/bin/sh", "-c", script]).output()?;
        Ok((output.status.code().unwrap_or_default(), text(&output)))
    };
    assert_eq!(ends(&[], "exit 1")?.0, 0);
    assert_eq!(ends(&["--fail-if-empty"], "exit 1")?.0, 3);
    assert_eq!(ends(&["--from=missing.jsonl"], "exit 1")?.0, 2);
    fs::write(node.home.join("old.jsonl"), r#"{"runtimeStatus":"RUNNING"}"#)?;
    assert!(ends(&["--from=old.jsonl"], "exit 1")?.1.contains("has no recording"));

    start(&node, "required-input", "pending", &json!({}))?;
    let (code, output) = ends(&[], "echo no such module; exit 1")?;
    assert!(code == 6 && output.contains("no such module"), "{code}: {output}");
    fs::write(node.home.join("open.jsonl"), stdout_of(&node, &["workflow", "export"])?)?;
    let idle =
        ["workflow", "check", "--from=open.jsonl", "--timeout=1s", "--", "/bin/sleep", "600"];
    assert_eq!(command(&node, &idle)?.output()?.status.code(), Some(6));

    // An instance that has had no turn would fail for good.
    let mut first_turn = check(&node, &[])?;
    first_turn.env("VERSION", "new").env("WORKFLOWS", "required-input").args(python_app()?);
    assert_eq!(report(&mut first_turn, 10)?["findings"][0]["place"], "at the start");
    Ok(())
}

/// The cases of `deploys.rs`, with the command line and the variables of its app for one SDK.
fn finds_the_bad_deploy(app: &[OsString], environment: &[(&str, PathBuf)]) -> Result<()> {
    let broken = ["inserts", "raises", "raises-later", "returns", "returns-later"];
    let cases = [&broken[..], &["unchanged", "patches", "declines"]].concat();
    let node = Start::sidecar("shop").ready()?;
    let folder = Folder::new("workflow-check")?;
    let mut old = Command::new(&app[0]);
    old.args(&app[1..]).envs(environment.iter().cloned());
    let _old = Worker::deploy(&mut old, &node, "old", &folder.join("output"))?;
    for case in &cases {
        start(&node, "order", case, &json!(case))?;
    }
    cases.iter().for_each(|case| until_waiting(&node, case));
    let mut new = check(&node, &["--every-instance"])?;
    new.env("VERSION", "new").envs(environment.iter().cloned()).args(app);
    let report = report(&mut new, 10)?;
    let ids = findings(&report).iter().filter_map(|it| it["instanceIDs"].as_array()).flatten();
    let mut ids = Vec::from_iter(ids.filter_map(Value::as_str));
    ids.sort_unstable();
    assert_eq!(ids, broken, "{report:#}");
    Ok(())
}

#[test]
fn go() -> Result<()> {
    finds_the_bad_deploy(&[tools::dapr_deploy()?.into()], &[])
}

#[test]
fn javascript() -> Result<()> {
    let (node, modules) = tools::node()?;
    let app = tools::root().join("tests/apps/javascript/workflow_deploy.js");
    finds_the_bad_deploy(&[node.into(), app.into()], &[("NODE_PATH", modules)])
}

#[test]
fn java() -> Result<()> {
    let classes = tools::java_workflows()?.join("*");
    let app = tools::root().join("tests/apps/java/WorkflowDeploy.java");
    let line = ["java".into(), "--class-path".into(), classes.into(), app.into()];
    finds_the_bad_deploy(&line, &[])
}

#[test]
fn a_rollout_goes_back_before_the_new_version_gets_a_turn() -> Result<()> {
    let shop = Shop::open(&["step-renamed", "logging"])?;
    for name in ["step-renamed", "logging"] {
        shop.start(name, name, &json!({}))?;
        until_waiting(&shop.node, name);
    }
    let status = || shop.node.get("/v1.0-alpha1/rollouts/shop").ok().map(|it| it.json());
    let roll_out = |options: &[&str]| {
        let start = [&["rollout", "start", "shop", "v2", "0%:manual"], options].concat();
        wait::within(TIMEOUT, "the rollout", || stdout_of(&shop.node, &start).ok());
    };
    let promote = || {
        wait::within(TIMEOUT, "the promotion", || {
            stdout_of(&shop.node, &["rollout", "promote", "shop"]).ok()
        });
        assert_eq!(status().map(|it| it["phase"].clone()), Some(json!("baking")));
    };
    roll_out(&[]);
    let new = Start::sidecar("shop").flag("--app-version", "v2").data(&shop.node.data).ready()?;
    let _worker = shop.deploy(&new, "new")?;
    let verdict =
        wait::within(TIMEOUT, "the rollback", || status().filter(|it| it["phase"] == "rolledBack"));
    let cause = verdict["cause"].as_str().unwrap_or_default();
    assert!(cause.contains("step-renamed diverges at step 2 (the activity charge)"), "{cause}");
    until_waiting(&shop.node, "step-renamed");

    roll_out(&["--skip-workflow-check"]);
    promote();
    stdout_of(&shop.node, &["rollout", "abort", "shop"])?;

    stdout_of(&shop.node, &["workflow", "terminate", "step-renamed"])?;
    roll_out(&[]);
    promote();
    Ok(())
}

#[test]
fn an_instance_that_the_old_version_cannot_replay_either_stops_no_rollout() -> Result<()> {
    let mut shop = Shop::open(&["workflow-removed", "logging"])?;
    shop.start("workflow-removed", "orphan", &json!({}))?;
    until_waiting(&shop.node, "orphan");
    // An earlier deploy has removed its workflow.
    shop.worker = None;
    let _old = shop.deploy(&shop.node, "new")?;

    let start = ["rollout", "start", "shop", "v2", "0%:manual"];
    wait::within(TIMEOUT, "the rollout", || stdout_of(&shop.node, &start).ok());
    let new = Start::sidecar("shop").flag("--app-version", "v2").data(&shop.node.data).ready()?;
    let _new = shop.deploy(&new, "new")?;
    let status = wait::within(TIMEOUT, "the end of the check", || {
        drop(stdout_of(&shop.node, &["rollout", "promote", "shop"]));
        let status = shop.node.get("/v1.0-alpha1/rollouts/shop").ok()?.json();
        (status["phase"] != "waiting" && status["phase"] != "stepping").then_some(status)
    });
    assert_eq!(status["phase"], "baking", "{status}");
    Ok(())
}

/// `CHECK_INSTANCES=100000` makes it the measurement, for which the binary should be optimised.
#[test]
fn many_instances_need_few_replays() -> Result<()> {
    const STARTERS: usize = 16;
    let count = std::env::var("CHECK_INSTANCES").map_or(Ok(5_000), |it| it.parse::<usize>())?;
    let node = Start::sidecar("shop").ready()?;
    let folder = Folder::new("workflow-check")?;
    let app = tools::dapr_deploy()?;
    let _old = Worker::deploy(&mut Command::new(&app), &node, "old", &folder.join("output"))?;
    std::thread::scope(|threads| {
        for first in 0..STARTERS {
            let node = &node;
            threads.spawn(move || {
                let ids = || (first..count).step_by(STARTERS).map(|at| format!("order-{at}"));
                ids().for_each(|id| start(node, "order", &id, &json!("inserts")).unwrap());
                ids().for_each(|id| until_waiting(node, &id));
            });
        }
    });
    let stopwatch = Stopwatch::start();
    let report = report(check(&node, &[])?.env("VERSION", "new").arg(&app), 10)?;
    eprintln!("checked {count} open instances in {:.1?}", stopwatch.elapsed());
    assert_eq!(report["findings"][0]["instances"], count, "{report}");
    assert!(report["replayed"].as_u64() < Some(100), "{report}");
    Ok(())
}
