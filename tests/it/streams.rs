//! Event streams on real processes. What faults do to them is tested in the simulation.

use crate::commands::stdout_of;
use anyhow::Result;
use outrigger_tests::{
    App, Folder, Node, Reply, Start, app::subscriptions, components::component, eventually, http,
};
use serde_json::{Value, json};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

const STREAMS: &str = "/v1.0-alpha1/streams/pubsub/accounts";

fn bank(streams: &str) -> Start {
    let start = Start::sidecar("bank")
        .resource("state.yaml", &component("db", "state.outrigger", "v1", &[]));
    start.resource(
        "pubsub.yaml",
        &component("pubsub", "pubsub.outrigger", "v1", &[("streams", streams)]),
    )
}

fn append(
    node: &Node,
    stream: &str,
    expected: Option<u64>,
    ids: &[&str],
) -> Result<http::Response> {
    let events: Vec<_> =
        ids.iter().map(|id| json!({"id": id, "type": "noted", "data": u64::MAX})).collect();
    node.post(
        &format!("{STREAMS}/{stream}"),
        &json!({"expectedVersion": expected, "events": events}),
    )
}

fn ids(node: &Node, path: &str) -> Result<String> {
    let page = node.get(&format!("{STREAMS}/{path}"))?.json();
    Ok(page["events"].as_array().into_iter().flatten().filter_map(|it| it["id"].as_str()).collect())
}

#[test]
fn an_append_checks_the_version_and_recognises_a_repeat() -> Result<()> {
    let node = bank("accounts").ready()?;
    let first = append(&node, "a-7", Some(0), &["a", "b"])?.json();
    assert_eq!(first["version"], 2);
    assert_eq!(append(&node, "a-7", None, &["c"])?.json()["version"], 3);
    for expected in [Some(0), Some(3), None] {
        assert_eq!(append(&node, "a-7", expected, &["a", "b"])?.json(), first);
    }
    assert_eq!(append(&node, "a-7", Some(2), &["d"])?.code(), "ERR_STREAM_VERSION");
    assert_eq!(append(&node, "a-7", Some(3), &["b", "d"])?.code(), "ERR_STREAM_DUPLICATE_ID");
    assert_eq!(node.post("/v1.0/publish/pubsub/accounts", &json!(1))?.code(), "ERR_TOPIC_KIND");
    assert_eq!(node.get("/v1.0-alpha1/streams/pubsub/acounts/a-7")?.code(), "ERR_TOPIC_KIND");
    let page = node.get(&format!("{STREAMS}/a-7?limit=1"))?.json();
    assert_eq!([&page["version"], &page["latestVersion"], &page["next"]], [1, 3, 2]);
    assert_eq!(page["events"][0]["data"], u64::MAX);
    assert_eq!(
        [ids(&node, "a-7")?, ids(&node, "a-7?from=2&to=2")?, ids(&node, "new")?],
        ["abc", "b", ""]
    );
    Ok(())
}

#[test]
fn state_changes_with_the_events_or_not_at_all() -> Result<()> {
    let node = bank("accounts").ready()?;
    let open = |stream: &str| {
        let claim = json!({"key": "ada@example.com", "value": stream, "options": {"concurrency": "first-write"}});
        let state =
            json!({"store": "db", "operations": [{"operation": "upsert", "request": claim}]});
        node.post(
            &format!("{STREAMS}/{stream}"),
            &json!({"events": [{"id": "x", "type": "opened"}], "state": state}),
        )
    };
    let first = open("a")?.json();
    assert_eq!((open("a")?.json(), open("b")?.status), (first, 409));
    assert_eq!([ids(&node, "a")?, ids(&node, "b")?], ["x", ""]);
    assert_eq!(node.get("/v1.0/state/db/ada@example.com")?.json(), "a");
    Ok(())
}

#[test]
fn a_read_begins_at_a_snapshot_or_ends_in_the_past() -> Result<()> {
    let node = bank("accounts").ready()?;
    append(&node, "s", None, &["a", "b"])?;
    let time = node.get(&format!("{STREAMS}/s"))?.json()["events"][1]["time"].take();
    for id in ["c", "d", "e"] {
        outrigger_tests::wait::WaitLimit::of(outrigger_tests::wait::SOON).pause();
        append(&node, "s", None, &[id])?;
    }
    let save = |version: u64| {
        let snapshot = json!({"version": version, "schema": "v2", "data": version}).to_string();
        node.send("PUT", &format!("{STREAMS}/s/snapshot"), &[], snapshot.as_bytes())
            .map(|it| it.status)
    };
    assert_eq!([save(4)?, save(3)?, save(6)?], [204, 204, 409]);
    assert_eq!(node.get(&format!("{STREAMS}/s?schema=v2"))?.json()["snapshot"]["data"], 4);
    let as_of = format!("s?schema=v2&asOf={}", time.as_str().unwrap_or_default());
    let paths = ["s?schema=v2", "s?schema=v1", "s?schema=v2&to=3", &as_of, "s?asOf=1h"];
    assert_eq!(paths.map(|path| ids(&node, path).unwrap()), ["e", "abcde", "abc", "ab", ""]);
    Ok(())
}

#[test]
fn a_projection_is_awaited_and_rebuilt_without_what_was_deleted() -> Result<()> {
    let fails = Arc::new(AtomicBool::new(true));
    let data = Folder::new("streams")?;
    let failing = Arc::clone(&fails);
    let app = App::start(move |incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["accounts"])),
        _ if incoming.json()["id"] == "b" && failing.load(SeqCst) => Reply::status(500),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let node = bank("accounts").data(data.path()).ready()?;
    // Its component does not list the topic, and would delete what has been handled.
    let projector = bank("").app_port(app.port).data(data.path()).ready()?;
    let wait = |appended: &Value, seconds| {
        let position = appended["position"].as_str().unwrap_or_default();
        node.get(&format!("/v1.0-alpha1/projections/pubsub/accounts/bank?reached={position}&waitInSeconds={seconds}"))
    };
    let held = append(&node, "x", None, &["a", "b", "c"])?.json();
    let other = append(&node, "y", None, &["secret"])?.json();
    assert_eq!(
        (wait(&other, 20)?.status, wait(&held, 1)?.code()),
        (204, "ERR_PROJECTION_BEHIND".to_owned())
    );
    fails.store(false, SeqCst);
    assert_eq!(wait(&held, 20)?.status, 204);
    let deleted = node.send("DELETE", &format!("{STREAMS}/y"), &[], b"")?.json();
    assert_eq!([wait(&deleted, 20)?.status, append(&node, "y", None, &["z"])?.status], [204, 410]);
    let before = app.bodies("/on/accounts").len();
    stdout_of(&projector, &["stream", "rebuild", "pubsub", "accounts", "bank"])?;
    let again = eventually("the rebuild", || {
        Some(app.bodies("/on/accounts").split_off(before)).filter(|it| it.len() >= 4)
    });
    let of = |stream, field| {
        again
            .iter()
            .filter(|it| it["subject"] == stream)
            .map(|it| it[field].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (of("x", "streamversion"), of("y", "type")),
        (vec![json!(1), json!(2), json!(3)], vec![json!("outrigger.stream.deleted")])
    );
    Ok(())
}

#[test]
fn a_key_makes_a_repeat_whatever_the_ids() -> Result<()> {
    let node = bank("accounts").ready()?;
    let send = |id: &str, data: u8| {
        let body = json!({"events": [{"id": id, "type": "noted", "data": data}]}).to_string();
        node.send("POST", &format!("{STREAMS}/s"), &[("idempotency-key", "k")], body.as_bytes())
    };
    assert_eq!(send("a", 1)?.json(), send("b", 1)?.json());
    assert_eq!([send("c", 2)?.code(), ids(&node, "s")?], ["ERR_STREAM_DUPLICATE_ID", "a"]);
    Ok(())
}

#[test]
fn a_condition_in_the_wrong_place_is_refused() -> Result<()> {
    let node = bank("accounts").ready()?;
    append(&node, "s", None, &["a"])?;
    for (method, query, body) in [
        ("POST", "?expectedVersion=0", r#"{"events": [{"type": "noted"}]}"#),
        ("DELETE", "", r#"{"expectedVersion": 0}"#),
        ("DELETE", "?expected_version=0", ""),
    ] {
        let answer = node.send(method, &format!("{STREAMS}/s{query}"), &[], body.as_bytes())?;
        assert_eq!(answer.status, 400, "{method} {query}");
    }
    assert_eq!(
        node.send("DELETE", &format!("{STREAMS}/s?expectedVersion=1"), &[], b"")?.status,
        200
    );
    Ok(())
}

#[test]
fn a_deletion_frees_a_projection_that_fails_at_its_stream() -> Result<()> {
    let app = App::start(|incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["accounts"])),
        _ if incoming.json()["type"] == "noted" => Reply::status(500),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let node = bank("accounts").app_port(app.port).ready()?;
    append(&node, "s", None, &["a", "b"])?;
    assert_eq!(app.wait_for("/on/accounts", 2)[1]["id"], "a");
    node.send("DELETE", &format!("{STREAMS}/s"), &[], b"")?;
    let seen = || app.bodies("/on/accounts");
    eventually("the deletion", || seen().into_iter().find(|it| it["type"] != "noted"));
    assert!(seen().iter().all(|it| it["id"] != "b"));
    Ok(())
}

#[test]
fn events_of_an_older_schema_are_upcast() -> Result<()> {
    let node = bank("accounts").ready()?;
    for (title, upcast) in [("euros", ""), ("cents", "{'amount': data.amount * 100}")] {
        let schema = json!({"title": title, "type": "object"}).to_string();
        let version = json!({"schemaType": "JSON", "schema": schema, "upcast": upcast});
        node.post("/v1.0-alpha1/schema-registry/subjects/accounts-value/versions", &version)?;
    }
    let old = json!({"type": "paid", "data": {"amount": 2}, "metadata": {"outriggerschema": "1"}});
    let events = json!({"events": [old, {"type": "paid", "data": {"amount": 300}}]});
    assert_eq!(node.post(&format!("{STREAMS}/a-7"), &events)?.status, 200);
    let page = node.get(&format!("{STREAMS}/a-7"))?.json();
    assert_eq!([0, 1].map(|at| page["events"][at]["data"]["amount"].clone()), [200, 300]);
    Ok(())
}

#[test]
fn pages_of_large_events_end_early_and_leave_none_out() -> Result<()> {
    let node = bank("accounts").ready()?;
    let events = json!({"events": [{"type": "scanned", "data": "x".repeat(1 << 20)}]});
    (0..12).try_for_each(|_| node.post(&format!("{STREAMS}/a-7"), &events).map(drop))?;
    let mut from = Some(1);
    let mut sizes = Vec::new();
    while let Some(version) = from {
        let page = node.get(&format!("{STREAMS}/a-7?from={version}"))?.json();
        sizes.extend(page["events"].as_array().map(Vec::len));
        from = page["next"].as_u64();
    }
    assert!(sizes.iter().sum::<usize>() == 12 && sizes.iter().all(|it| *it <= 8), "{sizes:?}");
    Ok(())
}

#[test]
fn a_projection_without_its_route_waits_until_an_operator_skips_the_event() -> Result<()> {
    let app = App::start(|incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["accounts"])),
        _ if incoming.json()["id"] == "b" => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    let node = bank("accounts").app_port(app.port).ready()?;
    let stuck = append(&node, "s", None, &["a"])?.json();
    let last = append(&node, "s", None, &["b"])?.json();
    let reach = |seconds: u32| {
        let position = last["position"].as_str().unwrap_or_default();
        node.get(&format!("/v1.0-alpha1/projections/pubsub/accounts/bank?reached={position}&waitInSeconds={seconds}"))
    };
    assert!(app.wait_for("/on/accounts", 3).iter().all(|event| event["id"] == "a"));
    assert_eq!(reach(0)?.code(), "ERR_PROJECTION_BEHIND");
    stdout_of(
        &node,
        &[
            "topic",
            "skip",
            "pubsub",
            "accounts",
            "bank",
            stuck["position"].as_str().unwrap_or_default(),
        ],
    )?;
    assert_eq!(reach(20)?.status, 204);

    let without_the_setting = Start::sidecar("other").data(&node.data).ready()?;
    assert_eq!(
        without_the_setting.post("/v1.0/publish/pubsub/accounts", &json!(1))?.code(),
        "ERR_TOPIC_KIND"
    );
    Ok(())
}

#[test]
fn a_skip_leaves_the_deliveries_of_other_streams_alone() -> Result<()> {
    let node = bank("accounts").ready()?;
    let post = |action: &str, body: Value| {
        node.post(&format!("/v1.0-alpha1/topics/pubsub/accounts/{action}"), &body).unwrap().json()
    };
    let receive =
        || eventually("an event", || post("receive", json!({}))["events"].get(0).cloned());
    let settle = |event: &Value, status| {
        post("settle", json!({"receipts": [event["receipt"]], "status": status}))["done"].take()
    };
    append(&node, "healthy", None, &["slow"])?;
    let slow = receive();
    append(&node, "failing", None, &["bad", "next"])?;
    let bad = receive();
    settle(&bad, "RETRY");
    eventually("the skip", || {
        stdout_of(&node, &["topic", "skip", "pubsub", "accounts", "bank", bad["id"].as_str()?]).ok()
    });
    assert_eq!(receive()["message"]["id"], "next");
    assert_eq!(settle(&slow, "SUCCESS"), 1);

    let into_streams = node.post(
        "/v1.0-alpha1/topics/pubsub/other/receive",
        &json!({"deadLetterTopic": "accounts"}),
    )?;
    assert!(into_streams.text().contains("holds event streams"), "{into_streams:?}");
    Ok(())
}
