//! The commands of the first five minutes, as the documentation shows them.

use anyhow::{Result, ensure};
use outrigger_tests::{App, Node, Reply, Start, eventually, tools};
use serde_json::Value;
use std::process::{Command, Output, Stdio};

/// A command of the binary in the home of a running node, as a second terminal would run it.
pub(crate) fn command(node: &Node, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(tools::binary()?);
    command.args(arguments).env_clear().env("HOME", node.home.path()).current_dir(node.home.path());
    command.env("DAPR_HTTP_PORT", node.ports.http.to_string());
    command.env("DAPR_GRPC_PORT", node.ports.grpc.to_string());
    command.stdin(Stdio::null());
    Ok(command)
}

pub(crate) fn run(node: &Node, arguments: &[&str]) -> Result<Output> {
    Ok(command(node, arguments)?.output()?)
}

pub(crate) fn stdout_of(node: &Node, arguments: &[&str]) -> Result<String> {
    let output = run(node, arguments)?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?} ended with {}: {complaint}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn start() -> Result<(App, Node)> {
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/hello" => Reply::status(200).body(format!("n is {}", incoming.json()["n"])),
        _ => Reply::status(404),
    })?;
    let node = Start::sidecar("app").app_port(app.port).components().ready()?;
    Ok((app, node))
}

#[test]
fn invoke_state_and_publish() -> Result<()> {
    let (_app, node) = start()?;
    let answer = stdout_of(&node, &["invoke", "app", "hello", "-d", r#"{"n":1}"#])?;
    ensure!(answer.trim() == "n is 1", "invoke printed {answer}");
    stdout_of(&node, &["state", "set", "statestore", "k", r#"{"v":1}"#])?;
    let value = stdout_of(&node, &["state", "get", "statestore", "k"])?;
    ensure!(value.trim() == r#"{"v":1}"#, "state get printed {value}");
    stdout_of(&node, &["state", "delete", "statestore", "k"])?;
    let missing = run(&node, &["state", "get", "statestore", "k"])?;
    ensure!(missing.status.code() == Some(3), "a missing key ended with {}", missing.status);
    stdout_of(&node, &["publish", "pubsub", "orders", r#"{"id":7}"#])?;
    let unknown = run(&node, &["publish", "nowhere", "orders", "{}"])?;
    let complaint = String::from_utf8_lossy(&unknown.stderr).into_owned();
    ensure!(!unknown.status.success() && complaint.contains("OUTR-"), "{complaint}");
    Ok(())
}

#[test]
fn a_redrive_that_leaves_dead_letters_fails() -> Result<()> {
    let subscriptions = r#"[{"pubsubname": "pubsub", "topic": "work", "route": "/work", "deadLetterTopic": "dead"}]"#;
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::status(200).body(subscriptions),
        "/work" => Reply::verdict("DROP"),
        _ => Reply::status(404),
    })?;
    let node = Start::sidecar("app").app_port(app.port).components().ready()?;
    eventually("a dead letter", || {
        stdout_of(&node, &["publish", "pubsub", "work", "{}"]).ok()?;
        let listed = node.get("/v1.0-alpha1/dead-letters/pubsub/dead").ok()?.json();
        listed["deadLetters"].get(0).map(drop)
    });
    let redrive =
        ["dead-letter", "redrive", "pubsub", "dead", "--group", "app", "--to-group", "nobody"];
    let output = run(&node, &redrive)?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(1) && said.contains("stay"), "{output:?}");
    Ok(())
}

#[test]
fn numbers_keep_every_digit() -> Result<()> {
    const NUMBERS: [&str; 3] =
        ["1234567890123456789", "1234567890123456789012345", "0.12345678901234567890123"];
    let (_app, node) = start()?;
    let list = format!("[{}]", NUMBERS.join(","));
    let check = |what: &dyn std::fmt::Debug, text: &str| {
        let words: Vec<&str> = text.split(|c: char| " \n[],'".contains(c)).collect();
        ensure!(NUMBERS.iter().all(|number| words.contains(number)), "{what:?} gave {text}");
        Ok(())
    };
    let post = |path: &str, body: &str| -> Result<String> {
        let json = [("content-type", "application/json")];
        Ok(node.send("POST", path, &json, body.as_bytes())?.text())
    };
    stdout_of(&node, &["state", "set", "statestore", "k", &list])?;
    for format in ["table", "json", "yaml", "env"] {
        check(&format, &stdout_of(&node, &["state", "get", "statestore", "k", "-o", format])?)?;
    }
    let flag = format!(r#"{{"variants":{{"on":{list},"off":0}}}}"#);
    stdout_of(&node, &["flag", "set", "f", &flag])?;
    stdout_of(&node, &["flag", "on", "f"])?;
    let changes = format!(r#"{{"changes":[{{"key":"k","value":{list}}}]}}"#);
    post("/v1.0-alpha1/configuration/configstore", &changes)?;
    stdout_of(&node, &["publish", "pubsub", "orders", &list])?;
    check(&"a pull", &post("/v1.0-alpha1/topics/pubsub/orders/receive", "{}")?)?;
    for command in
        [["flag", "get", "f"], ["flag", "evaluate", "f"], ["config", "get", "configstore"]]
    {
        check(&command, &stdout_of(&node, &command)?)?;
    }
    Ok(())
}

#[test]
fn a_topic_can_be_watched() -> Result<()> {
    let (_app, node) = start()?;
    let mut tail = command(&node, &["topic", "tail", "pubsub", "orders", "-n", "1"])?;
    let file = node.home.join("tail");
    let mut tail = tail.stdout(std::fs::File::create(&file)?).spawn()?;
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        eventually("the tail to print the event", || {
            node.post("/v1.0/publish/pubsub/orders", &serde_json::json!({ "id": 7 })).ok();
            tail.try_wait().ok().flatten()
        })
    }));
    if outcome.is_err() {
        tail.kill().ok();
        tail.wait().ok();
    }
    let printed = std::fs::read_to_string(&file)?;
    ensure!(outcome.is_ok() && printed.contains('7'), "printed {printed}");
    Ok(())
}

#[test]
fn configuration_is_changed_and_rolled_back() -> Result<()> {
    let (_app, node) = start()?;
    let store = "configstore";
    let value = |key: &str| -> Result<Value> {
        let printed = stdout_of(&node, &["config", "get", store, key, "-o", "json"])?;
        Ok(serde_json::from_str::<Value>(&printed)?[0]["value"].clone())
    };
    stdout_of(&node, &["config", "set", store, "colour=red", "size=a=b"])?;
    stdout_of(
        &node,
        &["config", "set", store, "colour=blue", "--if-version", "1", "--note", "calmer"],
    )?;
    ensure!(value("colour")? == "blue" && value("size")? == "a=b");
    let late = run(&node, &["config", "set", store, "colour=green", "--if-version", "1"])?;
    ensure!(late.status.code() == Some(4), "a late change ended with {}", late.status);
    let past = stdout_of(&node, &["config", "history", store, "colour"])?;
    ensure!(past.lines().count() == 3 && past.contains("calmer"), "{past}");
    stdout_of(&node, &["config", "rollback", store, "colour"])?;
    ensure!(value("colour")? == "red");
    stdout_of(&node, &["config", "delete", store, "colour"])?;
    let missing = run(&node, &["config", "get", store, "colour"])?;
    ensure!(missing.status.code() == Some(3), "a missing key ended with {}", missing.status);
    stdout_of(&node, &["config", "rollback", store, "colour", "--to", "2"])?;
    ensure!(value("colour")? == "blue");
    Ok(())
}

#[test]
fn a_flag_is_switched_and_rolled_out() -> Result<()> {
    let (_app, node) = start()?;
    let served = |value: bool| {
        eventually(&format!("the flag is {value}"), || {
            let printed =
                stdout_of(&node, &["flag", "evaluate", "beta", "ann", "-o", "json"]).ok()?;
            let printed: Value = serde_json::from_str(&printed).ok()?;
            (printed[0]["value"] == value).then_some(())
        });
    };
    stdout_of(&node, &["flag", "on", "beta"])?;
    served(true);
    stdout_of(&node, &["flag", "off", "beta", "--note", "it burns"])?;
    served(false);
    stdout_of(&node, &["flag", "set", "beta", r#"{"owner":"shop"}"#])?;
    let late = run(&node, &["flag", "set", "beta", "{}", "--if-version", "1"])?;
    ensure!(late.status.code() == Some(4), "a late change ended with {}", late.status);
    stdout_of(&node, &["flag", "rollout", "beta", "100%"])?;
    served(true);
    let list = stdout_of(&node, &["flag", "list"])?;
    ensure!(list.contains("rolling out on at 100%") && list.contains("shop"), "{list}");
    ensure!(!list.contains("paused"), "{list}");
    stdout_of(&node, &["flag", "off", "beta"])?;
    served(false);
    let list = stdout_of(&node, &["flag", "list"])?;
    ensure!(list.contains("rolling out on at 100% (paused)"), "{list}");
    stdout_of(&node, &["flag", "on", "beta"])?;
    served(true);
    stdout_of(&node, &["flag", "rollout", "beta", "--stop"])?;
    served(false);
    let past = stdout_of(&node, &["flag", "history", "beta"])?;
    ensure!(past.lines().count() == 8 && past.contains("it burns"), "{past}");
    stdout_of(&node, &["flag", "delete", "beta"])?;
    eventually("the flag to be gone", || {
        let gone = run(&node, &["flag", "evaluate", "beta"]).ok()?;
        (gone.status.code() == Some(3)).then_some(())
    });
    Ok(())
}

#[test]
fn read_commands_print_json() -> Result<()> {
    let (_app, node) = start()?;
    for arguments in
        [&["metadata", "-o", "json"][..], &["list", "-o", "json"], &["config", "-o", "json"]]
    {
        let printed = stdout_of(&node, arguments)?;
        let value: Value = serde_json::from_str(&printed)?;
        ensure!(!value.is_null(), "{arguments:?} printed {printed}");
    }
    Ok(())
}

#[test]
fn doctor_reports_problems() -> Result<()> {
    let (_app, node) = start()?;
    let output = run(&node, &["doctor"])?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(matches!(output.status.code(), Some(0 | 10)), "ended with {}", output.status);
    ensure!(printed.contains("Status check results are"), "{printed}");
    Ok(())
}

#[test]
fn wrong_usage_exits_with_2() -> Result<()> {
    let (_app, node) = start()?;
    for arguments in
        [&["--no-such-flag"][..], &["no-such-verb"], &["sidecar", "--app-port", "many"]]
    {
        let output = run(&node, arguments)?;
        ensure!(output.status.code() == Some(2), "{arguments:?} ended with {}", output.status);
        ensure!(!output.stderr.is_empty(), "{arguments:?} said nothing");
    }
    Ok(())
}

#[test]
fn output_to_a_pipe_is_plain() -> Result<()> {
    let (_app, node) = start()?;
    let output = run(&node, &["list"])?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(!printed.contains(&0x1b), "{}", String::from_utf8_lossy(&printed));
    Ok(())
}

#[test]
fn an_app_id_and_a_port_must_agree() -> Result<()> {
    let (_app, node) = start()?;
    let with_port = |port: u16| {
        run(&node, &["transaction", "list", "-a", "app", "--dapr-http-port", &port.to_string()])
    };
    assert_eq!(with_port(node.ports.http)?.status.code(), Some(0));
    assert_eq!(with_port(outrigger_tests::ports::free())?.status.code(), Some(3));
    Ok(())
}
