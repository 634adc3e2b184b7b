//! Bindings and secret stores.

use super::{post, sidecar};
use anyhow::Result;
use outrigger_tests::{App, Node, Reply, eventually, http, servers::System};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

fn invoke(node: &Node, operation: &str, data: &Value, metadata: &Value) -> Result<http::Response> {
    post(
        node,
        "/v1.0/bindings/tried",
        &json!({"operation": operation, "data": data, "metadata": metadata}),
    )
}

/// An event that the app fails once comes again.
fn carries_events(server: &System, kind: &str, entries: &[(&str, &str)]) -> Result<()> {
    let has_failed = AtomicBool::new(false);
    let app = App::start(move |request| match (request.method.as_str(), request.path.as_str()) {
        ("POST", "/tried") if !has_failed.swap(true, Ordering::Relaxed) => Reply::status(500),
        (_, "/tried") => Reply::status(200),
        _ => Reply::status(404),
    })?;
    let node = sidecar(&[server.component("tried", kind, entries)])?.app_port(app.port).ready()?;
    let event = json!({"order": 7});
    invoke(&node, "create", &event, &json!({}))?;
    eventually("a second delivery", || {
        let seen = app.seen();
        let events =
            seen.iter().filter(|request| request.method == "POST" && request.json() == event);
        (events.count() >= 2).then_some(())
    });
    Ok(())
}

fn keeps_files(file: String, name: &Value) -> Result<()> {
    let node = sidecar(&[file])?.ready()?;
    let content = json!({"order": 7});
    invoke(&node, "create", &content, name)?;
    assert_eq!(invoke(&node, "get", &Value::Null, name)?.json(), content);
    invoke(&node, "delete", &Value::Null, name)?;
    assert!(invoke(&node, "get", &Value::Null, name).is_err());
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_mail_goes_only_to_its_own_recipients() -> Result<()> {
    let server = System::smtp()?;
    let entries = [("emailFrom", "shop@example.test"), ("emailTo", "desk@example.test")];
    let node = sidecar(&[server.component("tried", "bindings.smtp", &entries)])?.ready()?;
    invoke(
        &node,
        "create",
        &json!("first text"),
        &json!({"subject": "1", "emailCC": "ann@example.test"}),
    )?;
    invoke(&node, "create", &json!("second text"), &json!({"subject": "2"}))?;
    let mails = server.log();
    let counts =
        ["first text", "second text", "desk@", "ann@"].map(|text| mails.matches(text).count());
    assert_eq!(counts, [1, 1, 2, 1], "{mails}");
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn mysql_runs_statements() -> Result<()> {
    let server = System::mariadb()?;
    let file = server.component("tried", "bindings.mysql", &[]).replace("connectionString", "url");
    let node = sidecar(&[file])?.ready()?;
    let statement = json!({"sql": "SELECT UPPER(?) AS word", "params": r#"["ahoy"]"#});
    assert_eq!(invoke(&node, "query", &Value::Null, &statement)?.json(), json!([{"word": "AHOY"}]));
    let run = |operation: &str, sql: &str, params: &str| {
        invoke(&node, operation, &Value::Null, &json!({"sql": sql, "params": params}))
    };
    run("exec", "CREATE DATABASE shop", "")?;
    run("exec", "CREATE TABLE shop.payments (id BIGINT, total DECIMAL(30, 2), note TEXT)", "")?;
    // Both ids are the same double.
    let rows = "[1234567890123456768, 12345678901234567.89, 1234567890123456789, 1]";
    run("exec", "INSERT INTO shop.payments (id, total) VALUES (?, ?), (?, ?)", rows)?;
    run("exec", "DELETE FROM shop.payments WHERE id = ?", "[1234567890123456789]")?;
    let left = json!([{"id": 1_234_567_890_123_456_768_i64, "total": "12345678901234567.89"}]);
    assert_eq!(run("query", "SELECT * FROM shop.payments", "")?.json(), left);
    // The subquery fails only for the second row.
    let cut_short = "SELECT (SELECT 1 UNION SELECT t.n) FROM (SELECT 1 AS n UNION SELECT 2) AS t";
    let error = run("query", cut_short, "").unwrap_err();
    assert!(error.to_string().contains("more than 1 row"), "{error}");
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn mqtt_carries_events() -> Result<()> {
    // A retained message arrives even if it is sent before the binding has subscribed.
    let entries = [("topic", "orders"), ("consumerID", "shop"), ("retain", "true")];
    carries_events(&System::mosquitto()?, "bindings.mqtt", &entries)
}

#[test]
#[ignore = "needs the companion"]
fn azure_keeps_files_and_carries_events() -> Result<()> {
    let blobs = System::azurite("blob")?;
    // Azurite rejects the empty header that the component sends without `deleteSnapshots`.
    keeps_files(
        blobs.component("tried", "bindings.azure.blobstorage", &[]),
        &json!({"blobName": "a", "deleteSnapshots": "include"}),
    )?;
    let node = sidecar(&[blobs.component("tried", "bindings.azure.blobstorage", &[])])?.ready()?;
    for name in ["a", "b", "c"] {
        invoke(&node, "create", &json!(name), &json!({"blobName": name}))?;
    }
    let mut marker = String::new();
    for (count, is_last) in [(2, false), (1, true)] {
        let page = invoke(&node, "list", &json!({"maxResults": 2, "marker": marker}), &json!({}))?;
        page.header("metadata.marker").unwrap_or_default().clone_into(&mut marker);
        assert_eq!(
            (page.json().as_array().map(Vec::len), marker.is_empty()),
            (Some(count), is_last)
        );
    }
    let entries = [("pollingInterval", "200ms"), ("visibilityTimeout", "2s")];
    carries_events(&System::azurite("queue")?, "bindings.azure.storagequeues", &entries)
}

#[test]
#[ignore = "needs the companion"]
fn aws_keeps_files_and_items_and_carries_events() -> Result<()> {
    let moto = System::moto()?;
    assert_eq!(http::send(moto.port, "PUT", "/files", &[], b"")?.status, 200);
    let bucket = [("bucket", "files"), ("forcePathStyle", "true")];
    keeps_files(moto.component("tried", "bindings.aws.s3", &bucket), &json!({"key": "a"}))?;
    let node = sidecar(&[moto.component("tried", "bindings.aws.s3", &bucket)])?.ready()?;
    invoke(&node, "create", &json!("/w=="), &json!({"key": "binary", "decodeBase64": "true"}))?;
    invoke(&node, "create", &json!("caf\u{e9}"), &json!({"key": "text"}))?;
    let both = json!({"items": [{"key": "binary"}, {"key": "text"}]});
    let found = invoke(&node, "bulkGet", &both, &json!({}))?.json();
    assert!(found[0]["error"].is_string() && found[0]["data"].is_null(), "{found}");
    assert_eq!(found[1], json!({"key": "text", "data": "caf\u{e9}"}));

    let queue = json!({"QueueName": "orders", "Attributes": {"VisibilityTimeout": "2"}});
    moto.aws("sqs", "AmazonSQS.CreateQueue", &queue)?;
    carries_events(&moto, "bindings.aws.sqs", &[("queueName", "orders")])?;

    let node = sidecar(&[moto.component("tried", "bindings.aws.dynamodb", &[])])?.ready()?;
    invoke(
        &node,
        "create",
        &json!({"key": "a", "ticks": 639_030_528_000_000_001_i64}),
        &json!({}),
    )?;
    let found = moto.aws("dynamodb", "DynamoDB_20120810.Scan", &json!({"TableName": "tests"}))?;
    assert_eq!(found["Items"], json!([{"key": {"S": "a"}, "ticks": {"N": "639030528000000001"}}]));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_notification_without_a_subject_arrives_without_one() -> Result<()> {
    const ARN_SUFFIX: &str = "us-east-1:123456789012:orders";
    let moto = System::moto()?;
    let queue = moto.aws("sqs", "AmazonSQS.CreateQueue", &json!({"QueueName": "orders"}))?;
    let topic = format!("arn:aws:sns:{ARN_SUFFIX}");
    moto.aws_form("sns", "Action=CreateTopic&Name=orders")?;
    let target = format!("Protocol=sqs&Endpoint=arn:aws:sqs:{ARN_SUFFIX}");
    moto.aws_form("sns", &format!("Action=Subscribe&TopicArn={topic}&{target}"))?;
    let file = moto.component("tried", "bindings.aws.sns", &[("topicArn", &topic)]);
    let node = sidecar(&[file])?.ready()?;

    let refusal = invoke(&node, "create", &json!({"order": 7}), &json!({})).unwrap_err();
    assert!(refusal.to_string().contains("must be a JSON object with"), "{refusal}");
    invoke(&node, "create", &json!({"message": {"order": 7}}), &json!({}))?;
    let received = moto.aws("sqs", "AmazonSQS.ReceiveMessage", &queue)?;
    let body: Value = serde_json::from_str(received["Messages"][0]["Body"].as_str().unwrap())?;
    assert_eq!((&body["Message"], &body["Subject"]), (&json!(r#"{"order":7}"#), &Value::Null));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn aws_has_secrets() -> Result<()> {
    let moto = System::moto()?;
    moto.aws(
        "secretsmanager",
        "secretsmanager.CreateSecret",
        &json!({"Name": "pin", "SecretString": "42"}),
    )?;
    let node =
        sidecar(&[moto.component("tried", "secretstores.aws.secretmanager", &[])])?.ready()?;
    assert_eq!(node.get("/v1.0/secrets/tried/pin")?.json(), json!({"pin": "42"}));
    assert_eq!(node.get("/v1.0/secrets/tried/bulk")?.json()["pin"], json!({"pin": "42"}));
    assert_ne!(node.get("/v1.0/secrets/tried/none")?.status, 200);
    Ok(())
}
