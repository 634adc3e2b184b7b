//! The binary started as `dapr`: the lines that tutorials expect on standard output, and flag parsing.

use crate::harness::{Sandbox, eventually, free_port, plain_app, set, stderr, stdout, try_http};
use std::{
    io::Write,
    os::unix::process::CommandExt,
    process::{Command, Output, Stdio},
};

fn command(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = sandbox.command(arguments);
    command.arg0("dapr");
    command
}

fn output(sandbox: &Sandbox, arguments: &[&str]) -> Output {
    command(sandbox, arguments).output().unwrap()
}

/// Asserts that `printed` has lines containing each of `expected`, in that order.
fn assert_lines_in_order(printed: &str, expected: &[&str]) {
    let mut lines = printed.lines();
    for wanted in expected {
        assert!(
            lines.any(|line| line.contains(wanted)),
            "{wanted:?} does not follow in:\n{printed}"
        );
    }
}

#[test]
fn run_prints_the_lines_that_tutorials_expect() {
    let sandbox = Sandbox::new();
    sandbox.file("app.sh", "echo hello; echo oops >&2; echo http $DAPR_HTTP_PORT");
    // Flags are also read after the command, and a default port skips an explicitly configured one.
    let line = ["run", "--app-id", "one", "--dapr-grpc-port", "3500", "sh", "app.sh"];
    let line = [&line[..], &["--ephemeral", "--metrics-port", "0"]].concat();
    // Runtimes of other tests take that port by default, each for a few seconds.
    let mut attempts = std::iter::repeat_with(|| output(&sandbox, &line)).take(1_000);
    let ended = attempts.find(|ended| !stderr(ended).contains("OUTR-0004")).unwrap();
    assert_eq!(ended.status.code(), Some(0), "{}", stderr(&ended));

    let printed = stdout(&ended);
    assert_lines_in_order(
        &printed,
        &["Starting Dapr with id one. HTTP Port: ", "You're up and running! Both Dapr and"],
    );
    assert_lines_in_order(
        &printed,
        &["== APP == hello", "Exited App successfully", "Exited Dapr successfully"],
    );
    assert_lines_in_order(&printed, &["== APP == oops"]);
    assert!(!printed.contains("http 3500"), "{printed}");
}

#[test]
fn run_prints_the_log_lines_that_scripts_wait_for() {
    let sandbox = Sandbox::new();
    let port = plain_app();
    let printed = sandbox.file("printed", "");
    sandbox.file("app.sh", "until grep -q 'up and running' printed; do sleep 0.1; done");
    let line = ["run", "--ephemeral", "--app-port", &port, "--", "timeout", "60", "sh", "app.sh"];
    let file = std::fs::File::create(&printed).unwrap();
    let ended = command(&sandbox, &line).stdout(file).output().unwrap();
    assert_eq!(ended.status.code(), Some(0), "{}", stderr(&ended));
    assert_lines_in_order(
        &std::fs::read_to_string(printed).unwrap(),
        &[&format!("application discovered on port {port}"), "dapr initialized. Status: Running."],
    );
}

#[test]
fn one_app_of_a_run_file_can_be_stopped() {
    let sandbox = Sandbox::new();
    let app = |id: &str, port: u16| {
        format!(
            "- {{appID: {id}, appDirPath: ., daprHTTPPort: {port}, command: [sleep, \"600\"]}}\n"
        )
    };
    let one = free_port();
    let other = free_port();
    let file = format!("version: 1\napps:\n{}{}", app("one", one), app("other", other));
    let mut run = command(&sandbox, &["run", "-f", "-", "--ephemeral", "--app-id", "ignored"]);
    // The user who started the runtime can stop it without the API token.
    run.env("DAPR_API_TOKEN", "secret");

    let mut run =
        run.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    run.stdin.take().unwrap().write_all(file.as_bytes()).unwrap();
    eventually("both serve", || {
        stdout(&output(&sandbox, &["list", "-o", "name"])) == "one\nother\n"
    });

    let stopped = output(&sandbox, &["stop", "--app-id", "one"]);
    assert_eq!(
        stdout(&stopped),
        "\u{2705}  app stopped successfully: one\n",
        "{}",
        stderr(&stopped)
    );
    assert!(try_http(one, "GET", "/v1.0/healthz", "").is_none());
    assert_eq!(stdout(&output(&sandbox, &["list", "-o", "name"])), "other\n");
    assert_eq!(set(other, "k", "1"), 401);
    assert_eq!(output(&sandbox, &["stop", "--app-id", "other"]).status.code(), Some(0));

    let ended = run.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(0));
    let printed = stdout(&ended);
    assert_lines_in_order(&printed, &["should be configured in the run file instead: app-id"]);

    for id in ["one", "other"] {
        let started = format!("Started Dapr with app id \"{id}\". HTTP Port: ");
        let started = [format!("Validating config and starting app \"{id}\""), started];
        assert_lines_in_order(
            &printed,
            &[&*started[0], &*started[1], "Writing log files to directory"],
        );
    }
    assert_lines_in_order(
        &printed,
        &["Exited Dapr successfully", "Exited App successfully"].repeat(2),
    );
}

#[test]
fn the_named_app_stops_after_an_earlier_one_has_stopped() {
    let sandbox = Sandbox::new();
    let app = |id| format!("- {{appID: {id}, appDirPath: ., command: [sleep, \"600\"]}}\n");
    let file = format!("version: 1\napps:\n{}", ["a", "b", "c"].map(app).concat());
    let mut run = command(&sandbox, &["run", "-f", "-", "--ephemeral"]);
    let mut run =
        run.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    run.stdin.take().unwrap().write_all(file.as_bytes()).unwrap();

    let listed = || stdout(&output(&sandbox, &["list", "-o", "name"]));
    eventually("all serve", || listed() == "a\nb\nc\n");
    let left = ["a", "c", "b"].map(|id| {
        output(&sandbox, &["stop", "--app-id", id]);
        listed()
    });
    assert_eq!(left[..2], ["b\nc\n", "b\n"]);
    assert_eq!(run.wait().unwrap().code(), Some(0));
}

#[test]
fn a_run_file_is_stopped_by_its_folder() {
    let sandbox = Sandbox::new();
    let script = "echo variable $TOLD; exec sleep 600";
    sandbox.file(
        "dapr.yaml",
        &format!(
            "version: 1\ncommon: {{env: {{TOLD: both}}}}\napps:\n- {{appID: same, appDirPath: ., command: [sh, -c, \"{script}\"]}}\n\
             - {{appID: same, appDirPath: ., command: [sh, -c, \"{script}\"]}}\n"
        ),
    );

    let mut running = crate::harness::start(command(&sandbox, &["run", "-f", ".", "--ephemeral"]));
    running.until("== APP - same == variable both");
    running.until("== APP - same == variable both");
    let port = stdout(&output(&sandbox, &["list", "-o", "jsonl"]));
    let port: serde_json::Value = serde_json::from_str(port.lines().next().unwrap()).unwrap();
    let port = u16::try_from(port["httpPort"].as_u64().unwrap()).unwrap();
    let secret = try_http(port, "GET", "/v1.0/secrets/secretstore/TOLD", "").unwrap();
    assert_eq!(secret.body, r#"{"TOLD":"both"}"#);

    let stopped = output(&sandbox, &["stop", "-f", "."]);
    assert!(stdout(&stopped).contains("Dapr and app processes stopped successfully"));
    assert_eq!(running.end().0, 0);
    let again = [["stop", "-f", "."], ["stop", "--app-id", "same"], ["stop", "-f", "other.yaml"]];
    assert_eq!(again.map(|line| output(&sandbox, &line).status.code().unwrap()), [0, 0, 3]);
}

#[test]
fn publish_works_and_unneeded_commands_print_an_explanation() {
    let sandbox = Sandbox::new();
    let (_running, _) = sandbox.sidecar(&["--ephemeral"]);
    let file = sandbox.file("event.json", r#"{"n":1}"#);
    let metadata = r#"{"rawPayload":"true"}"#;
    let line = ["publish", "--publish-app-id", "app", "--pubsub", "pubsub", "--topic", "t"];
    let more = ["--data-file", file.to_str().unwrap(), "--metadata", metadata];
    let published = output(&sandbox, &[&line[..], &more].concat());
    assert_eq!(
        stdout(&published),
        "\u{2705}  Event published successfully\n",
        "{}",
        stderr(&published)
    );

    for (word, code) in
        [("init", 0), ("uninstall", 0), ("upgrade", 0), ("dashboard", 1), ("logs", 1)]
    {
        let answered = output(&sandbox, &[word, "--all", "-k"]);
        assert_eq!(answered.status.code(), Some(code), "{word}");
        assert!(!answered.stderr.is_empty(), "{word}");
    }
}

/// Runs the words of `line`, which must succeed, and returns what is printed.
fn printed(sandbox: &Sandbox, line: &str) -> String {
    let ended = output(sandbox, &line.split(' ').collect::<Vec<_>>());
    assert!(ended.status.success(), "{line}: {}", stderr(&ended));
    stdout(&ended)
}

#[test]
fn the_commands_for_workflows_have_the_names_of_daprs() {
    let sandbox = Sandbox::new();
    let (_running, _) = sandbox.sidecar(&["--ephemeral"]);
    let run = |line: &str| printed(&sandbox, line);
    for id in ["a", "b", "c", "d"] {
        run(&format!("workflow run order --app-id app --instance-id {id} -x 1"));
    }
    run("wf raise-event a/paid -a app --input 7");
    run("workflow suspend a --reason later");
    for id in ["b", "c"] {
        run(&format!("workflow terminate {id}"));
    }

    let ended = run("workflow list --filter-status TERMINATED --filter-name order -m 1h -o ids");
    assert_eq!(ended, "c\nb\n");
    assert_eq!(run("workflow purge --all-older-than 1h"), "");
    // An instance that has not ended is refused, and the one after it is still purged.
    let partly = output(&sandbox, &["workflow", "purge", "d", "b"]);
    assert_eq!((partly.status.success(), &*stdout(&partly)), (false, "b is removed\n"));
    assert_eq!(run("workflow purge --all --force"), "c is removed\n");
    assert_eq!(run("workflow purge d --force"), "d is removed\n");
    assert_eq!(run("workflow ls -o ids"), "a\n");
    assert_eq!(output(&sandbox, &["workflow", "purge"]).status.code(), Some(2));
}

#[test]
fn the_scheduler_command_reaches_the_jobs_of_running_apps() {
    let sandbox = Sandbox::new();
    let (_running, _) = sandbox.sidecar(&["--ephemeral"]);
    let run = |line: &str| printed(&sandbox, line);
    for name in ["nightly-report", "other", "third"] {
        run(&format!("job add {name} --due 1h"));
    }

    run("scheduler delete app/app/other");
    assert_eq!(run("scheduler list -o name"), "app/app/nightly-report\napp/app/third\n");
    assert_eq!(run("scheduler list --filter actor -o name"), "");
    assert!(run("scheduler get app/app/third -o json").contains("1h"));
    assert_eq!(output(&sandbox, &["scheduler", "delete-all", "workflow"]).status.code(), Some(2));
    run("scheduler delete-all app/app");
    assert_eq!(run("job list -o name"), "");
}
