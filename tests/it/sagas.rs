//! Sagas on real processes. What faults do to them is tested in the simulation.

mod changes;
mod flow;
mod outcomes;
mod schedules;

use anyhow::{Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, app::subscriptions, eventually, wait::Stopwatch,
};
use serde_json::{Value, json};

const PAID: &str = "
  steps:
    - name: reserve
      locks: {store: statestore, keys: ['stock-${input.item}']}
      call: {app: shop, path: /do/reserve}
      compensate: {call: {app: shop, path: '/${input.undo}/reserve'}, retry: {attempts: 2, initialInterval: 10ms}}
    - {name: approve, wait: {signal: approval}}
    - name: charge
      call: {app: shop, path: '/${steps.approve}/charge'}
      retry: {attempts: 2, initialInterval: 10ms}
      compensate: {call: {app: shop, path: /undo/charge}}
  output: ${steps.charge.id}
";

fn document(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "apiVersion: outrigger.dev/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nscopes: [shop]\nspec:{spec}"
    )
}

/// An app that echoes. The first segment of a path says how it answers.
fn services() -> Result<App> {
    App::start(|incoming| match incoming.path.split('/').nth(1) {
        Some("do" | "undo") => Reply::status(200).body(incoming.body.clone()),
        Some("refuse") => Reply::status(402),
        Some("fail") => Reply::status(500),
        Some("on") => Reply::verdict("SUCCESS"),
        Some("dapr") if incoming.path == "/dapr/subscribe" => {
            Reply::json(&subscriptions("pubsub", &["asked", "news"]))
        }
        _ => Reply::status(404),
    })
}

fn shop(app: &App, spec: &str) -> Start {
    let start = Start::sidecar("shop").app_port(app.port).switch("--idempotency-keys");
    start.components().resource("order.yaml", &document("Saga", "order", spec))
}

fn accepted(node: &Node, path: &str, body: &Value) -> Result<Value> {
    let answer = node.post(path, body)?;
    ensure!(answer.status < 300, "{path}: {}", answer.text());
    Ok(answer.json())
}

fn start(node: &Node, id: &str, undo: &str) -> Result<Value> {
    let input = json!({"item": id, "undo": undo, "id": 9_223_372_036_854_775_807_u64});
    accepted(node, &format!("/v1.0-alpha1/sagas/order/start?instanceID={id}"), &input)
}

fn approve(node: &Node, id: &str, how: &str) -> Result<Value> {
    accepted(node, &format!("/v1.0/workflows/dapr/{id}/raiseEvent/approval"), &json!(how))
}

/// Waits until the instance has this status, and returns its properties.
fn becomes(node: &Node, id: &str, status: &str) -> Value {
    eventually(&format!("{id} is {status}"), || {
        let mut instance = node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.json();
        (instance["runtimeStatus"] == status).then(|| instance["properties"].take())
    })
}

/// The paths that the instance `id` has called.
fn calls(app: &App, id: &str) -> String {
    let seen = app
        .seen()
        .into_iter()
        .filter(|it| it.header("outrigger-saga-id") == Some(&format!("shop/{id}")));
    seen.map(|it| it.path).collect::<Vec<_>>().join(" ")
}

fn has_problem(node: &Node, kind: &str) -> Option<()> {
    let list = node.get("/v1.0-alpha1/problems").ok()?.json();
    list["problems"].as_array()?.iter().any(|it| it["kind"] == kind).then_some(())
}

#[test]
fn sagas_are_found_by_their_tags_their_signal_and_the_step_that_has_failed() -> Result<()> {
    let app = services()?;
    let node = shop(&app, &format!("{PAID}  tags: {{item: '${{input.item}}'}}\n")).ready()?;
    let count = |query: &str| {
        let counted = node.get(&format!("/v1.0-alpha1/workflows/count?{query}")).ok()?;
        counted.json()["count"].as_u64()
    };
    let cases = [("a", "fail"), ("b", "fail"), ("c", "refuse")];
    for (id, _) in cases {
        start(&node, id, "undo")?;
    }
    eventually("the waits", || (count("waitingFor=approval")? == 3).then_some(()));
    for (id, how) in cases {
        approve(&node, id, how)?;
        becomes(&node, id, "FAILED");
    }
    assert_eq!(count("tag.item=b&failedStep=charge&error=Compensated"), Some(1));
    let groups = node.get("/v1.0-alpha1/workflows/failures")?.json()["groups"].take();
    assert_eq!([&groups[0]["count"], &groups[1]["count"]], [2, 1], "{groups}");
    assert_eq!(groups[1]["sampleID"], "c");
    Ok(())
}

#[test]
fn a_saga_completes_or_is_compensated_and_holds_its_locks_until_then() -> Result<()> {
    let app = services()?;
    let node = shop(&app, PAID).ready()?;
    let cases = [
        ("do", "COMPLETED", "/do/reserve /do/charge"),
        ("refuse", "FAILED", "/do/reserve /refuse/charge /undo/reserve"),
        ("fail", "FAILED", "/do/reserve /fail/charge /fail/charge /undo/charge /undo/reserve"),
    ];
    for (id, status, expected) in cases {
        start(&node, id, "undo")?;
        eventually("the first step", || (!calls(&app, id).is_empty()).then_some(()));
        let read = |query: &str| {
            node.get(&format!("/v1.0/state/statestore/stock-{id}?metadata.onPending={query}"))
        };
        assert_eq!(read("proceed")?.header("outrigger-pending"), Some(id));
        assert_eq!(read("fail")?.code(), "ERR_STATE_PENDING");
        assert_eq!(read(&format!("fail&metadata.sagaId={id}"))?.status, 204);
        let write = json!([{"key": format!("stock-{id}"), "value": 1}]);
        assert_eq!(
            node.post("/v1.0/state/statestore?metadata.onPending=fail", &write)?.status,
            409
        );
        approve(&node, id, id)?;
        assert_eq!(read("wait")?.status, 204);
        let instance = node.get(&format!("/v1.0/workflows/dapr/{id}"))?.json();
        assert_eq!((&instance["runtimeStatus"], &*calls(&app, id)), (&json!(status), expected));
    }
    assert_eq!(becomes(&node, "do", "COMPLETED")["dapr.workflow.output"], "9223372036854775807");
    Ok(())
}

#[test]
fn an_instance_keeps_its_document_through_edits_a_deletion_and_a_crash() -> Result<()> {
    let app = services()?;
    let data = Folder::new("sagas")?;
    let mut node = shop(&app, PAID).data(data.path()).ready()?;
    let listed = |node: &Node| Some(node.get("/v1.0-alpha1/sagas").ok()?.json());
    let first = listed(&node);
    start(&node, "old", "undo")?;
    node.home.write(
        "resources/order.yaml",
        &document("Saga", "order", " {steps: [{name: again, saga: order}]}"),
    )?;
    eventually("the refusal of a cycle", || has_problem(&node, "reload-failed"));
    assert_eq!(listed(&node), first);
    node.home.write(
        "resources/order.yaml",
        &document("Saga", "order", &PAID.replace("/charge'", "/bill'")),
    )?;
    eventually("the new version", || (listed(&node) != first).then_some(()));
    start(&node, "new", "undo")?;
    drop(app.wait_for("/do/reserve", 2));
    let waits = |id| {
        node.get(&format!("/v1.0/workflows/dapr/{id}?waits=true"))
            .is_ok_and(|it| it.text().contains("approval"))
    };
    eventually("both wait", || (waits("old") && waits("new")).then_some(()));
    node.kill()?;
    let node = Start::sidecar("shop").app_port(app.port).components().data(data.path()).ready()?;
    assert_eq!(
        node.post("/v1.0-alpha1/sagas/order/start", &json!({}))?.code(),
        "ERR_SAGA_NOT_FOUND"
    );
    for (id, expected) in [("old", "/do/reserve /do/charge"), ("new", "/do/reserve /do/bill")] {
        approve(&node, id, "do")?;
        becomes(&node, id, "COMPLETED");
        assert_eq!(calls(&app, id), expected);
    }
    Ok(())
}

#[test]
fn a_compensation_that_keeps_failing_waits_for_an_operator() -> Result<()> {
    let app = services()?;
    let node = shop(&app, PAID).ready()?;
    start(&node, "stuck", "fail")?;
    drop(app.wait_for("/do/reserve", 1));
    let order = |word| node.post(&format!("/v1.0-alpha1/sagas/stuck/{word}"), &Value::Null);
    assert_eq!(order("skip")?.code(), "ERR_SAGA_STATE");
    assert_eq!(order("cancel")?.status, 202);
    eventually("the problem", || has_problem(&node, "saga-needs-operator"));
    assert_eq!(app.bodies("/fail/reserve").len(), 2);
    assert_eq!(order("retry")?.status, 202);
    drop(app.wait_for("/fail/reserve", 4));
    eventually("the skip", || order("skip").ok().filter(|it| it.status == 202));
    becomes(&node, "stuck", "FAILED");
    assert_eq!(app.bodies("/fail/reserve").len(), 4);
    Ok(())
}

#[test]
fn a_workflow_retry_reaches_a_saga_that_waits_for_an_operator_and_no_other() -> Result<()> {
    let spec = "
  steps:
    - {name: charge, pivot: true, call: {app: shop, path: '/${input.undo}/charge'}}
    - name: ship
      call: {app: shop, path: /fail/ship}
      retry: {attempts: 1}
  output: ${steps.ship.parcel}
";
    let app = services()?;
    let node = shop(&app, spec).ready()?;
    let retry = |id, body| node.post(&format!("/v1.0-alpha1/workflows/dapr/{id}/retry"), &body);
    let accepted = |body: Value| retry("stuck", body).ok().filter(|it| it.status == 202);
    start(&node, "undone", "refuse")?;
    becomes(&node, "undone", "FAILED");
    assert!(retry("undone", json!({}))?.text().contains("has compensated"));

    start(&node, "stuck", "do")?;
    eventually("the problem", || has_problem(&node, "saga-needs-operator"));
    let outdated = retry("stuck", json!({"ifFailedBy": "2020-01-01T00:00:00Z"}))?;
    assert_eq!(outdated.code(), "ERR_WORKFLOW_NOT_FAILED");
    // Searches see its error, and Dapr's clients see no failure.
    let groups =
        node.get("/v1.0-alpha1/workflows/failures?failedStep=ship")?.json()["groups"].take();
    assert_eq!(groups[0]["sampleID"], "stuck", "{groups}");
    let query = groups[0]["query"].as_str().unwrap_or_default();
    let counted =
        node.post(&format!("/v1.0-alpha1/workflow-batches/retry/count?{query}"), &json!({}))?;
    assert_eq!(counted.json()["count"], 1, "{}", counted.text());
    assert_eq!(becomes(&node, "stuck", "RUNNING")["dapr.workflow.failure.error_type"], Value::Null);
    assert_eq!(retry("stuck", json!({}))?.status, 202);
    drop(app.wait_for("/fail/ship", 2));
    eventually("the result", || accepted(json!({"result": {"parcel": 7}})));
    assert_eq!(becomes(&node, "stuck", "COMPLETED")["dapr.workflow.output"], "7");
    assert_eq!(calls(&app, "stuck"), "/do/charge /fail/ship /fail/ship");
    assert_eq!(retry("stuck", json!({}))?.code(), "ERR_WORKFLOW_NOT_FAILED");
    Ok(())
}

#[test]
fn an_event_starts_a_saga_that_asks_by_event_and_announces_itself() -> Result<()> {
    let spec = "
  triggers: [{pubsub: pubsub, topic: orders, when: event.data.cents > 0, id: 'order-${event.data.id}'}]
  announce: {pubsub: pubsub, topic: news}
  steps: [{name: ask, publish: {pubsub: pubsub, topic: asked, replyTopic: answers}}]
";
    let app = services()?;
    let node = shop(&app, spec).ready()?;
    for (id, cents) in [(0, 0), (7, 5), (7, 5)] {
        accepted(
            &node,
            "/v1.0/publish/pubsub/orders?metadata.cloudevent.correlationid=c",
            &json!({"id": id, "cents": cents}),
        )?;
    }
    assert_eq!(app.wait_for("/on/asked", 1)[0]["correlationid"], "c");
    let seen = app.seen();
    let baggage =
        seen.iter().filter(|it| it.path == "/on/asked").find_map(|it| it.header("baggage"));
    let headers = [("baggage", baggage.unwrap_or_default()), ("content-type", "application/json")];
    node.send("POST", "/v1.0/publish/pubsub/answers", &headers, b"true")?;
    let news = app.wait_for("/on/news", 2);
    let kinds: Vec<_> = news.iter().map(|it| &it["type"]).collect();
    assert_eq!(kinds, ["outrigger.workflow.started", "outrigger.workflow.completed"]);
    assert_eq!([&news[1]["subject"], &news[1]["correlationid"]], ["order-7", "c"]);
    assert_eq!(news[1]["data"]["output"], json!({"ask": true}));
    assert_eq!(app.bodies("/on/asked").len(), 1);
    Ok(())
}

#[test]
fn events_of_several_streams_with_one_id_each_start_one_saga() -> Result<()> {
    let spec = " {triggers: [{pubsub: log, topic: orders}], steps: [{name: a, call: {app: shop, path: /do/charge}}]}";
    let log = outrigger_tests::components::component(
        "log",
        "pubsub.outrigger",
        "v1",
        &[("streams", "orders")],
    );
    let app = services()?;
    let node = shop(&app, spec).resource("log.yaml", &log).ready()?;
    let placed = json!({"events": [{"id": "placed", "type": "placed", "data": {"cents": 5}}]});
    for stream in ["a", "b", "c"] {
        accepted(&node, &format!("/v1.0-alpha1/streams/log/orders/{stream}"), &placed)?;
    }
    drop(app.wait_for("/do/charge", 3));

    accepted(
        &node,
        "/v1.0-alpha1/topics/log/orders/replay",
        &json!({"group": "shop--order", "place": "start"}),
    )?;
    eventually("the replay", || {
        (node.get("/v1.0-alpha1/topics/log/orders").ok()?.json()["lag"] == 0).then_some(())
    });
    let listed = node.get("/v1.0-alpha1/workflows?name=order")?.json();
    assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(3), "{listed}");
    Ok(())
}

#[test]
fn a_schedule_starts_one_workflow_at_each_time_on_two_runtimes() -> Result<()> {
    let app = services()?;
    let data = Folder::new("sagas")?;
    let spec = " {triggers: [{schedule: '@every 1s'}]}";
    let ticks = " {triggers: [{schedule: '* * * * * *', input: '${time}'}], steps: [{name: tick, call: {app: shop, path: /do/tick}}]}";
    // The two write their schedules differently, as during a deploy.
    let node = |every| {
        shop(&app, &ticks.replace("* * * * * *", every))
            .resource("code.yaml", &document("Workflow", "code", spec))
            .data(data.path())
            .ready()
    };
    let nodes = [node("* * * * * *")?, node("*/1 * * * * *")?];
    let times = app.wait_for("/do/tick", 4);
    assert!(
        times.iter().all(|time| times.iter().filter(|it| *it == time).count() == 1),
        "{times:?}"
    );
    let listed = nodes[0].get("/v1.0-alpha1/workflows?name=code")?.text();
    assert!(listed.contains("PENDING"), "{listed}");
    Ok(())
}

#[test]
fn no_policy_hides_an_attempt_and_only_an_operator_gives_up_a_pivot() -> Result<()> {
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {timeouts: {t: 1m}, retries: {r: {policy: constant, duration: 10ms, maxRetries: 500}}}, targets: {apps: {shop: {timeout: t, retry: r}}}}}";
    let app = services()?;
    let spec = PAID.replace("compensate: {call: {app: shop, path: /undo/charge}}", "pivot: true");
    let node = shop(&app, &spec.replace("app: shop", "app: shop.default"))
        .resource("policy.yaml", policy)
        .ready()?;
    let input = json!({"item": 1, "undo": "undo"});
    accepted(&node, "/v1.0-alpha1/sagas/order/start?instanceID=a%20b", &input)?;
    approve(&node, "a%20b", "fail")?;
    eventually("the problem", || has_problem(&node, "saga-needs-operator"));
    let read = |saga| {
        node.get(&format!(
            "/v1.0/state/statestore/stock-1?metadata.onPending=fail&metadata.sagaId={saga}"
        ))
    };
    assert_eq!(
        [read("other/a%20b")?.status, read("a%20b")?.status, read("shop/a%2520b")?.status],
        [409, 204, 204]
    );
    let order = |word| node.post(&format!("/v1.0-alpha1/sagas/a%20b/{word}"), &Value::Null);
    assert_eq!((&*order("cancel")?.code(), order("fail")?.status), ("ERR_SAGA_STATE", 202));
    becomes(&node, "a%20b", "FAILED");
    assert_eq!(calls(&app, "a%20b"), "/do/reserve /fail/charge /fail/charge /undo/reserve");
    Ok(())
}

#[test]
fn an_event_that_cannot_start_its_instance_is_a_dead_letter() -> Result<()> {
    let spec = "
  triggers: [{pubsub: pubsub, topic: orders, when: event.data.cents > 0, id: taken, deadLetterTopic: news}]
  steps: [{name: ask, wait: {signal: never}}]
";
    let app = services()?;
    let node = shop(&app, spec).ready()?;
    accepted(&node, "/v1.0/workflows/dapr/other/start?instanceID=taken", &Value::Null)?;
    for (count, data) in (1..).zip([json!({"Cents": 5}), json!({"cents": 5})]) {
        accepted(&node, "/v1.0/publish/pubsub/orders", &data)?;
        assert_eq!(app.wait_for("/on/news", count)[count - 1]["data"], data);
    }
    Ok(())
}

#[test]
fn a_reply_that_came_while_no_runtime_ran_is_in_time() -> Result<()> {
    let spec = " {steps: [{name: ask, timeout: 2s, publish: {pubsub: pubsub, topic: asked, replyTopic: answers}}]}";
    let app = services()?;
    let data = Folder::new("sagas")?;
    let mut node = shop(&app, spec).data(data.path()).ready()?;
    start(&node, "late", "")?;
    let asked = app.wait_for("/on/asked", 1).remove(0);
    let outage = Stopwatch::start();
    node.stop()?;
    let service = Start::sidecar("service").components().data(data.path()).ready()?;
    let cause = asked["id"].as_str().unwrap_or_default();
    accepted(
        &service,
        &format!("/v1.0/publish/pubsub/answers?metadata.cloudevent.causationid={cause}"),
        &json!(1),
    )?;
    eventually("the timeout", || (outage.elapsed().as_secs() >= 4).then_some(()));
    becomes(&shop(&app, spec).data(data.path()).ready()?, "late", "COMPLETED");
    Ok(())
}

#[test]
fn a_schedule_that_comes_back_makes_up_for_no_time_at_which_it_was_off() -> Result<()> {
    let steps = "steps: [{name: tick, call: {app: shop, path: /do/tick}}]";
    let on = format!(" {{triggers: [{{schedule: '* * * * * *', input: '${{time}}'}}], {steps}}}");
    let app = services()?;
    let node = shop(&app, &on).ready()?;
    let put =
        |spec: &str| node.home.write("resources/order.yaml", &document("Saga", "order", spec));
    put(&format!(" {{{steps}}}"))?;
    eventually("the reload", || node.log().contains("resources reloaded").then_some(()));
    let switched_off = jiff::Timestamp::now();
    let off = Stopwatch::start();
    eventually("some times", || (off.elapsed().as_secs() >= 9).then_some(()));
    // Not the time of the reload's log line: the schedule may have begun a while before that.
    let switched_on = jiff::Timestamp::now();
    put(&on)?;
    let times = eventually("two new times", || {
        let ticks = app.bodies("/do/tick");
        let times: Option<Vec<jiff::Timestamp>> =
            ticks.iter().map(|time| time.as_str()?.parse().ok()).collect();
        times.filter(|times| times.iter().filter(|time| **time > switched_on).count() >= 2)
    });
    // A start that was decided just before the removal is finished now. Its time is one at which the schedule was on.
    let while_off = switched_off.as_second() + 1..switched_on.as_second();
    assert!(!times.iter().any(|time| while_off.contains(&time.as_second())), "{times:?}");
    Ok(())
}

#[test]
fn an_event_without_a_reply_is_delivered_again_and_binary_data_is_kept() -> Result<()> {
    let spec = " {steps: [{name: ask, pivot: true, timeout: 200ms, publish: {pubsub: pubsub, topic: asked, replyTopic: answers}}]}";
    let app = services()?;
    let node = shop(&app, spec).ready()?;
    start(&node, "again", "")?;
    let asked = app.wait_for("/on/asked", 2);
    assert_eq!(asked[0]["id"], asked[1]["id"]);
    let path = format!(
        "/v1.0/publish/pubsub/answers?metadata.cloudevent.causationid={}",
        asked[0]["id"].as_str().unwrap_or_default()
    );
    node.send("POST", &path, &[("content-type", "application/octet-stream")], b"\x08\x96\x01")?;
    assert_eq!(becomes(&node, "again", "COMPLETED")["dapr.workflow.output"], r#"{"ask":"CJYB"}"#);
    Ok(())
}

#[test]
fn an_instance_announces_itself_as_the_runtime_that_started_it_says() -> Result<()> {
    let app = services()?;
    let data = Folder::new("sagas")?;
    let plain = || Start::sidecar("shop").app_port(app.port).components().data(data.path());
    let announcing = document("Workflow", "code", " {announce: {pubsub: pubsub, topic: news}}");
    let mut first = plain().resource("code.yaml", &announcing).ready()?;
    accepted(&first, "/v1.0/workflows/dapr/code/start?instanceID=a", &json!(1))?;
    first.stop()?;
    let second = plain().ready()?;
    accepted(&second, "/v1.0/workflows/dapr/a/terminate", &json!(null))?;
    let has_ended = |it: &Value| it["type"] == "outrigger.workflow.terminated";
    eventually("its end", || app.bodies("/on/news").iter().any(has_ended).then_some(()));
    Ok(())
}

#[test]
fn a_burst_of_sagas_passes_one_key_on_without_idling() -> Result<()> {
    let spec = " {steps: [{name: hold, locks: {store: statestore, keys: [k], wait: 30s}, wait: {for: 100ms}}]}";
    let app = services()?;
    let node = shop(&app, spec).ready()?;
    let ids: Vec<_> = (0..40).map(|number| format!("s{number}")).collect();
    ids.iter().try_for_each(|id| start(&node, id, "undo").map(drop))?;
    ids.iter().for_each(|id| drop(becomes(&node, id, "COMPLETED")));
    Ok(())
}

#[test]
fn a_step_waits_as_long_as_its_service_asks() -> Result<()> {
    let app = App::start(|_| Reply::status(503).with("retry-after", "600"))?;
    let spec = " {steps: [{name: a, call: {app: shop, path: /busy}, timeout: 2s, retry: {initialInterval: 10ms}}]}";
    let node = shop(&app, spec).ready()?;
    start(&node, "s", "undo")?;
    becomes(&node, "s", "FAILED");
    assert_eq!(app.seen().iter().filter(|it| it.path == "/busy").count(), 1);
    Ok(())
}

#[test]
fn a_compensation_waits_for_its_step_whatever_the_key_and_the_method() -> Result<()> {
    let spec = "
  steps:
    - name: reserve
      timeout: 500ms
      call: {app: shop, path: /slow, headers: {Idempotency-Key: 'own-${saga.id}'}}
      compensate: {call: {app: shop, path: /release, method: GET}, retry: {maxInterval: 1s}}
";
    let (ended, ends) = std::sync::mpsc::channel();
    let app = App::start(move |incoming| {
        if incoming.path == "/slow" {
            std::thread::park_timeout(std::time::Duration::from_secs(2));
        }
        ended.send(incoming.path.clone()).ok();
        Reply::status(if incoming.path.starts_with("/dapr") { 404 } else { 200 })
    })?;
    let node = shop(&app, spec).ready()?;
    start(&node, "a", "")?;
    becomes(&node, "a", "FAILED");
    let paths: Vec<_> = ends.try_iter().filter(|it| !it.starts_with("/dapr")).collect();
    assert_eq!(paths, ["/slow", "/release"]);
    Ok(())
}

#[test]
fn a_renamed_saga_leaves_the_history_of_its_topic_alone_unless_it_asks_for_it() -> Result<()> {
    let log = outrigger_tests::components::component(
        "log",
        "pubsub.outrigger",
        "v1",
        &[("streams", "orders")],
    );
    let app = services()?;
    let data = Folder::new("sagas")?;
    for (name, history, instances) in
        [("first", false, 1), ("renamed", false, 1), ("audit", true, 3)]
    {
        let spec = format!(
            " {{triggers: [{{pubsub: log, topic: orders, history: {history}}}], steps: [{{name: a, call: {{app: shop, path: /do/{name}}}}}]}}"
        );
        let start = Start::sidecar("shop").app_port(app.port).data(data.path());
        let node = start
            .resource("log.yaml", &log)
            .resource("saga.yaml", &document("Saga", name, &spec))
            .ready()?;
        accepted(
            &node,
            "/v1.0-alpha1/streams/log/orders/a",
            &json!({"events": [{"type": "placed", "data": name}]}),
        )?;
        eventually(name, || {
            app.bodies(&format!("/do/{name}")).contains(&json!(name)).then_some(())
        });
        let listed = node.get(&format!("/v1.0-alpha1/workflows?name={name}"))?.json();
        assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(instances), "{listed}");
    }
    Ok(())
}

#[test]
fn a_trigger_keeps_its_failed_events_when_its_consumer_id_changes() -> Result<()> {
    [false, true].into_iter().try_for_each(change_consumer_id)
}

fn change_consumer_id(history: bool) -> Result<()> {
    let app = services()?;
    let data = Folder::new("sagas")?;
    let start = |consumer_id, member: &str| {
        let log = outrigger_tests::components::component(
            "log",
            "pubsub.outrigger",
            "v1",
            &[("consumerID", consumer_id)],
        );
        let spec = format!(
            " {{triggers: [{{pubsub: log, topic: orders, history: {history}, when: event.data.{member}}}], steps: [{{name: a, call: {{app: shop, path: /do/charge}}}}]}}"
        );
        shop(&app, &spec).resource("log.yaml", &log).data(data.path()).ready()
    };
    let mut first = start("pod-1", "typo")?;
    accepted(&first, "/v1.0/publish/log/orders", &json!({"paid": true}))?;
    eventually("its failure", || has_problem(&first, "event-failing"));
    first.stop()?;
    let second = start("pod-2", "paid")?;
    assert_eq!(app.wait_for("/do/charge", 1), [json!({"paid": true})]);
    let topics = second.get("/v1.0-alpha1/topics/log")?.json();
    assert_eq!(topics["topics"][0]["groups"], 1, "{topics}");
    Ok(())
}
