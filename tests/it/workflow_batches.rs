//! Commands and requests that act on many workflows and sagas.

use anyhow::{Context, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{
    Folder, Node, Start, eventually,
    orders::{Shop, place, until_shown},
    tools,
};
use serde_json::{Value, json};
use std::process::{Command, Stdio};

const BATCHES: &str = "/v1.0-alpha1/workflow-batches";

fn command(node: &Node, line: &str) -> Result<Command> {
    let mut command = Command::new(tools::binary()?);
    command.arg("workflow").args(line.split(' ')).env("USER", "ada").env_remove("SUDO_USER");
    command.args(["--dapr-http-port", &node.ports.http.to_string()]).stdin(Stdio::null());
    Ok(command)
}

/// Runs `outrigger workflow LINE` without a terminal, and checks its exit code and that it prints `text`.
fn expect(node: &Node, line: &str, code: i32, text: &str) -> Result<()> {
    let output = command(node, line)?.output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert!(
        output.status.code() == Some(code) && printed.contains(text),
        "{line}: {}\n{printed}",
        output.status
    );
    Ok(())
}

fn ids(node: &Node, status: &str) -> Result<String> {
    let page = node.get(&format!("/v1.0-alpha1/workflows?status={status}"))?.json();
    let listed = page["workflows"].as_array().context("a list")?.iter();
    Ok(listed.filter_map(|it| it["instanceID"].as_str()).collect())
}

/// A runtime without a worker, with the instances `a` and `b` in Europe, and `c` elsewhere.
fn with_instances(start: Start) -> Result<Node> {
    let node = start.ready()?;
    for (id, region) in [("a", "eu"), ("b", "eu"), ("c", "us")] {
        let path = format!("/v1.0/workflows/dapr/order/start?instanceID={id}&tag.region={region}");
        node.post(&path, &Value::Null)?;
    }
    Ok(node)
}

#[test]
fn a_command_changes_nothing_without_a_selection_and_consent() -> Result<()> {
    let node = with_instances(Start::sidecar("shop"))?;
    for (line, code, text) in [
        ("terminate", 2, "--all"),
        ("terminate --yes", 2, "--all"),
        ("terminate a --all", 2, "either"),
        ("terminate --tag region=eu", 2, "2 instances match, and nothing was changed"),
        ("terminate --tag region=eu --tag region=us --yes", 2, "two values"),
        ("terminate --all --dry-run", 0, "3 instances match"),
        ("terminate a --dry-run", 0, "1 instance matches"),
        ("list --tag region=eu --tag region=us", 2, "two values"),
        ("terminate a typo --dry-run", 0, "1 instance matches"),
        ("terminate a typo --dry-run", 0, "typo: no instance has this id"),
        ("retry a --dry-run", 0, "a: it is pending, and retry would skip it"),
        ("pause --all --since 2020-01-31 --dry-run", 0, "3 instances match"),
        ("terminate --name ordr", 3, "nothing was changed"),
        ("terminate --name ordr --yes", 3, "nothing was changed"),
        ("terminate --status pendng --yes", 1, "did you mean pending"),
        ("retry --all", 3, "nothing was changed"),
        ("raise --all", 2, "the name of the event"),
        ("purge --all --force --yes", 1, "ids or status"),
        ("purge --all --force", 0, ""),
    ] {
        expect(&node, line, code, text)?;
    }
    assert_eq!(ids(&node, "pending")?, "abc");
    assert_eq!(node.get(BATCHES)?.json()["batches"], json!([]));

    expect(&node, "suspend --all --tag region=eu", 0, "suspend: 2 done, 0 skipped, 0 failed")?;
    assert_eq!(ids(&node, "suspended")?, "ab");
    expect(&node, "resume a c typo", 1, "resume: 1 done, 1 skipped, 1 failed")?;
    expect(&node, "resume a c", 0, "The skipped instances were not suspended")?;
    expect(&node, "raise a b packed", 0, "raise: 2 done")?;
    expect(&node, "terminate --name order --yes", 0, "terminate: 3 done")?;
    expect(&node, "purge --all-older-than 0s --dry-run", 0, "3 instances match")?;
    expect(&node, "purge --tag region=eu --yes", 0, "purge: 2 done")?;
    expect(&node, "purge --all", 0, "c is removed")?;
    expect(&node, "batch list -o json", 0, r#""startedBy":"user ada at app shop""#)
}

#[test]
fn a_request_that_is_not_fully_understood_changes_nothing() -> Result<()> {
    let start = Start::sidecar("shop").environment("OUTRIGGER_ADMIN_TOKEN", "hush-hush-hush-hush");
    let node = with_instances(start.switch("--idempotency-keys"))?;
    for (request, body, status) in [
        ("terminate/start", "", 400),
        ("terminate/start?all=false", "", 400),
        ("terminate/start?all=yes", "", 400),
        ("terminate/start?all=true&nmae=x", "", 400),
        ("terminate/start?all=true&tenant=x", "", 400),
        ("terminate/start?all=true&name=", "", 400),
        ("terminate/start?all=true&appID=", "", 400),
        ("terminate/start?all=true&name=%ff", "", 400),
        ("terminate/start?name=order&name=x", "", 400),
        ("terminate/start?all=true&dryRun=true", "", 400),
        ("terminate/start?all=true&rate=0", "", 400),
        ("terminate/start?all=true&rate=NaN", "", 400),
        ("terminate/start?all=true&event=go", "", 400),
        ("terminate/start?all=true", r#"{"status": "failed"}"#, 400),
        ("terminate/start?all=true", r#"{"ids": []}"#, 400),
        ("terminate/start?all=true", r#"{"ids": null}"#, 400),
        ("terminate/start", r#"{"ids": []}"#, 400),
        ("terminate/start?all=true", r#"["a"]"#, 400),
        ("termnate/start?all=true", "", 400),
        ("raise/start?all=true", "", 400),
        ("retry/start?name=order&from=1", "", 400),
        ("retry/start?name=order", r#"{"result": null}"#, 400),
        ("retry/start?name=order&failedStep=mail", r#"{"result": null}"#, 404),
        ("terminate/start?name=x", "", 404),
        ("terminate/start?all=true&asOf=1", "", 404),
        ("terminate/start?all=true&appID=pay", "", 403),
        ("terminate/count?all=true", "", 200),
    ] {
        let response = node.send("POST", &format!("{BATCHES}/{request}"), &[], body.as_bytes())?;
        assert_eq!(response.status, status, "{request} {body}: {}", response.text());
    }
    assert_eq!(node.get(BATCHES)?.json()["batches"], json!([]));

    let path = format!("{BATCHES}/raise/start?all=true&event=go");
    for _ in 0..2 {
        assert_eq!(node.send("POST", &path, &[("idempotency-key", "k")], b"")?.status, 202);
    }
    assert_eq!(node.get(BATCHES)?.json()["batches"].as_array().map(Vec::len), Some(1));
    Ok(())
}

#[test]
fn a_batch_of_sagas_outlives_its_command_and_its_runtime() -> Result<()> {
    const ORDERS: usize = 6;
    let shop = Shop::start()?;
    let data = Folder::new("batches")?;
    let mut node = shop.sidecar("1h").data(data.path()).ready()?;
    for number in 0..ORDERS {
        place(&node, &format!("o-{number}"))?;
    }
    // The second instance is not due for 100 seconds, unless another process takes over.
    let slow = "raise --name order approval --yes --rate 0.01";
    let following = command(&node, slow)?.stderr(Stdio::piped()).spawn()?;
    until_shown(&node, BATCHES, r#""done":1"#);
    kill(Pid::from_raw(following.id().try_into()?), Signal::SIGINT)?;
    let output = following.wait_with_output()?;
    let id = node.get(BATCHES)?.json()["batches"][0]["batchID"].take();
    let id = id.as_str().context("a batch")?;
    assert_eq!(output.status.code(), Some(130));
    assert!(String::from_utf8(output.stderr)?.contains(&format!("workflow batch wait {id}")));

    node.kill()?;
    let node = shop.sidecar("1h").data(data.path()).ready()?;
    eventually("the second instance", || {
        (node.get(&format!("{BATCHES}/{id}")).ok()?.json()["done"].as_u64()? >= 2).then_some(())
    });
    expect(&node, &format!("batch cancel {id}"), 0, id)?;
    expect(&node, &format!("batch wait {id}"), 1, "; cancelled")?;
    expect(&node, "raise --all approval", 0, " 0 failed")?;
    until_shown(
        &node,
        "/v1.0-alpha1/workflows/count?status=completed",
        &format!(r#""count":{ORDERS}"#),
    );
    Ok(())
}
