//! The schema registry as people use it: with Confluent's serializers and the command line.

mod apache;
mod pairs;

use crate::commands::{run, stdout_of};
use anyhow::{Result, ensure};
use outrigger_tests::{Start, servers::Redis, tools};
use serde_json::{Value, json};
use std::{fs, thread, time::Duration};

const REGISTRY: &str = "/v1.0-alpha1/schema-registry";

#[test]
fn confluents_serializers_work() -> Result<()> {
    let python = tools::python()?;
    let app = tools::root().join("tests/apps/python/schemas_app.py");
    let start = Start::run("shop", &[python.as_os_str(), app.as_os_str()]);
    let mut node = start.environment("PYTHONDONTWRITEBYTECODE", "1").launch()?;
    let status = node.wait(Duration::from_secs(120))?;
    let log = node.log();
    let passed =
        ["avro", "json", "protobuf"].iter().all(|name| log.contains(&format!("check {name} ok")));
    ensure!(passed && status.success(), "{log}");
    Ok(())
}

#[test]
fn the_command_takes_files_as_they_are_saved() -> Result<()> {
    let node = Start::sidecar("shop").components().ready()?;
    let save = |name: &str, bytes: &[u8]| fs::write(node.home.join(name), bytes);
    let schema = |line: &str| {
        stdout_of(&node, &["schema"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    let refused = |line: &str, code: i32, cause: &str| {
        let output =
            run(&node, &["schema"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(code) && said.contains(cause),
            "{line}: {} {said}",
            output.status
        );
        Ok(())
    };
    let state = |symbols: &str| {
        format!("{{\"type\": \"enum\", \"name\": \"State\",\r\n\"symbols\": [{symbols}]}}")
    };
    let both = state(r#""NEW", "PAID""#);
    let wide: Vec<u8> =
        format!("\u{feff}{both}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    save("state.avsc", &wide)?;
    save("marked.txt", format!("\u{feff}{both}").as_bytes())?;
    save("fewer.avsc", state(r#""NEW""#).as_bytes())?;
    ensure!(schema("check state.avsc")?.contains("first version of state-value"));
    for line in ["add state.avsc", "add marked.txt --topic state"] {
        assert_eq!(schema(line)?, "state-value has it as version 1, with the id 1\n");
    }
    assert_eq!(schema("show state-value")?.trim_end(), both);
    schema("check marked.txt --topic state")?;
    refused("check fewer.avsc --topic state", 4, "lacks the symbol PAID")?;
    refused("add fewer.avsc --subject state-value", 4, "lacks the symbol PAID")?;

    save("line.proto", b"syntax = 'proto3'; message Line { int32 n = 1; }")?;
    save(
        "orders.proto",
        b"syntax = 'proto3'; import 'shop/line.proto'; message Order { Line line = 1; }",
    )?;
    save("names.json", br#"{"type": "string"}"#)?;
    refused("add orders.proto", 1, "'shop/line.proto' not found")?;
    schema("add line.proto --subject shop/line.proto")?;
    schema("add orders.proto --reference shop/line.proto")?;
    schema("check orders.proto --reference shop/line.proto=shop/line.proto@1")?;
    refused("add names.json", 2, "--type")?;
    schema("add names.json --type json")?;
    let listed: Vec<Value> = serde_json::from_str(&schema("list --json")?)?;
    ensure!(
        listed.iter().map(|row| &row["schemaType"]).eq(["JSON", "PROTOBUF", "PROTOBUF", "AVRO"]),
        "{listed:?}"
    );
    refused("delete shop/line.proto", 1, "version 1 of orders-value refers to it")?;
    assert_eq!(schema("delete orders-value 1")?, "version 1 of orders-value is gone\n");
    schema("delete shop/line.proto")?;
    refused("show orders", 3, "TOPIC-value")
}

#[test]
fn a_request_in_the_wrong_form_is_told_the_cause() -> Result<()> {
    let node = Start::sidecar("shop").components().ready()?;
    for (body, cause) in [
        (r#"{"type": "record", "name": "Order", "fields": []}"#, "a schema file as it is"),
        ("\u{feff}syntax = 'proto3'; message Order {}", "PROTOBUF"),
        (r#"{"schema": {"type": "string"}}"#, "must be a string"),
        (r#"{"schema": "{\"type\": \"object\"}"}"#, "looks like the schemaType JSON"),
        (r#"{"schema": "message Order {}"}"#, "looks like the schemaType PROTOBUF"),
        (r#"{"schemaType": "PROTOBUF"}"#, "has no member"),
    ] {
        let answer =
            node.send("POST", &format!("{REGISTRY}/subjects/s/versions"), &[], body.as_bytes())?;
        ensure!(answer.status == 422 && answer.text().contains(cause), "{body}: {answer:?}");
    }
    let latin = b"{\"type\": \"record\", \"name\": \"A\", \"doc\": \"Z\xfcrich\", \"fields\": []}";
    let answer = node.send("POST", &format!("{REGISTRY}/subjects/s/versions"), &[], latin)?;
    ensure!(answer.text().contains("a schema file as it is"), "{answer:?}");
    Ok(())
}

#[test]
fn a_tombstone_passes_the_schema_of_a_compacted_topic() -> Result<()> {
    let component = |name: &str, kind: &str, key: &str, value: &str| {
        let spec =
            json!({ "type": kind, "version": "v1", "metadata": [{ "name": key, "value": value }] });
        json!({ "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": name }, "spec": spec })
            .to_string()
    };
    let redis = Redis::start(&[])?;
    let node = Start::sidecar("shop")
        .resource("own.yaml", &component("own", "pubsub.outrigger", "keepNewest", "prices"))
        .resource("other.yaml", &component("other", "pubsub.redis", "redisHost", &redis.address()))
        .ready()?;
    for topic in ["prices", "orders"] {
        node.post(
            &format!("{REGISTRY}/subjects/{topic}-value/versions"),
            &json!({ "schema": "\"long\"" }),
        )?;
    }
    let event =
        r#"{"specversion": "1.0", "type": "t", "source": "s", "id": "1", "partitionkey": "k"}"#;
    for (target, content_type, body, status) in [
        ("own/prices?metadata.partitionKey=k", "application/json", "", 204),
        ("own/prices?metadata.partitionKey=k&metadata.rawPayload=true", "text/plain", "", 204),
        ("own/prices", "application/cloudevents+json", event, 204),
        ("own/prices", "application/json", "", 400),
        ("own/prices?metadata.partitionKey=k", "application/json", "{}", 400),
        ("own/orders?metadata.partitionKey=k", "application/json", "", 400),
        (
            "other/orders?metadata.partitionKey=k&metadata.rawPayload=true",
            "application/json",
            "null",
            204,
        ),
        ("other/orders?metadata.rawPayload=true", "application/json", "null", 400),
        ("other/orders?metadata.partitionKey=k", "application/json", "null", 400),
    ] {
        let path = format!("/v1.0/publish/{target}");
        let answer =
            node.send("POST", &path, &[("content-type", content_type)], body.as_bytes())?;
        ensure!(answer.status == status, "{target} {body}: {answer:?}");
    }
    Ok(())
}

#[test]
fn of_a_delete_and_a_new_reference_at_once_one_succeeds() -> Result<()> {
    let node = Start::sidecar("shop").components().ready()?;
    for round in 0..40 {
        let used = format!("{REGISTRY}/subjects/a{round}");
        let user = format!("{REGISTRY}/subjects/b{round}/versions");
        node.post(
            &format!("{used}/versions"),
            &json!({ "schema": r#"{"type": "fixed", "name": "Id", "size": 8}"# }),
        )?;
        let references = json!([{ "name": "Id", "subject": format!("a{round}"), "version": 1 }]);
        let (deleted, added) = thread::scope(|scope| {
            let deleted = scope.spawn(|| node.send("DELETE", &used, &[], b""));
            let added = node.post(&user, &json!({ "schema": "\"Id\"", "references": references }));
            (deleted.join().unwrap(), added)
        });
        let statuses = [deleted?.status, added?.status];
        ensure!(matches!(statuses, [200, 422] | [422, 200]), "{statuses:?}");
    }
    Ok(())
}

#[test]
fn lists_have_pages_and_rules_are_refused() -> Result<()> {
    let node = Start::sidecar("shop").components().ready()?;
    let add = |subject: &str, body: Value| {
        node.post(&format!("{REGISTRY}/subjects/{subject}/versions"), &body)
    };
    for (subject, text) in [("a", "\"int\""), ("a", "\"long\""), ("b", "\"int\""), ("c", "\"int\"")]
    {
        assert_eq!(
            add(subject, json!({ "schema": text, "ruleSet": { "domainRules": [] } }))?.status,
            200
        );
    }
    let rules = json!({ "domainRules": [{ "name": "pii", "type": "ENCRYPT" }] });
    assert_eq!(add("d", json!({ "schema": "\"int\"", "ruleSet": rules }))?.status, 422);
    assert_eq!(node.send("DELETE", &format!("{REGISTRY}/subjects/b"), &[], b"")?.status, 200);
    let version = |subject, version, id, text| json!({ "subject": subject, "version": version, "id": id, "schema": text });
    for (path, expected) in [
        ("subjects?limit=-1", json!(["a", "c"])),
        ("subjects?deleted=true&offset=1&limit=1", json!(["b"])),
        ("subjects/a/versions?offset=1", json!([2])),
        ("subjects/b/versions?deleted=true", json!([1])),
        ("schemas/ids/1/subjects?deleted=true&limit=2", json!(["a", "b"])),
        (
            "schemas?latestOnly=true",
            json!([version("a", 2, 2, "\"long\""), version("c", 1, 1, "\"int\"")]),
        ),
        ("schemas?subjectPrefix=b&deleted=true", json!([version("b", 1, 1, "\"int\"")])),
    ] {
        assert_eq!(node.get(&format!("{REGISTRY}/{path}"))?.json(), expected, "{path}");
    }
    Ok(())
}
