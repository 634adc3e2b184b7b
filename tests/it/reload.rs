//! Hot reload: resources that appear, change or go while the runtime serves.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, eventually,
    http::{self, Connection},
};
use serde_json::json;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::Builder,
};

fn memory(name: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: {name}\nspec:\n  \
         type: state.in-memory\n  version: v1\n  metadata: []\n"
    )
}

fn until_problems(node: &Node, kinds: &[&str]) {
    eventually(&format!("the problems {kinds:?}"), || {
        let list = node.get("/v1.0-alpha1/problems").ok()?.json();
        list["problems"].as_array()?.iter().map(|one| &one["kind"]).eq(kinds).then_some(())
    });
}

#[test]
fn components_come_and_go() -> Result<()> {
    let node = Start::sidecar("reload").components().ready()?;
    let status = |store: &str| {
        node.get(&format!("/v1.0/state/{store}/k")).map(|answer| answer.status).unwrap_or(0)
    };
    ensure!(status("late") == 400, "a store that does not exist answered {}", status("late"));
    let file = node.home.write("resources/late.yaml", &memory("late"))?;
    eventually("the new store", || (status("late") == 204).then_some(()));
    ensure!(status("statestore") == 204, "the old store is gone");
    std::fs::remove_file(file)?;
    eventually("the end of the store", || (status("late") == 400).then_some(()));
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_reload_keeps_the_uuid_of_a_group() -> Result<()> {
    let bus = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: bus}, spec: {type: pubsub.outrigger, version: v1, metadata: [{name: consumerID, value: '{uuid}'}]}}";
    let node = Start::sidecar("reload-uuid").resource("bus.yaml", bus).ready()?;
    let groups_after_a_pull = || {
        node.post("/v1.0-alpha1/topics/bus/t/receive", &json!({}))?;
        anyhow::Ok(node.get("/v1.0-alpha1/topics/bus/t")?.json()["groups"].take())
    };
    let before = groups_after_a_pull()?;
    ensure!(before[0]["group"].as_str().is_some_and(|name| name.len() == 36), "{before}");
    node.home.write("resources/late.yaml", &memory("late"))?;
    eventually("the reload", || node.get("/v1.0/state/late/k").ok().filter(|it| it.status == 204));
    let after = groups_after_a_pull()?;
    ensure!(after[1].is_null(), "{after}");
    Ok(())
}

#[test]
fn a_broken_file_changes_nothing_and_is_reported() -> Result<()> {
    let node = Start::sidecar("reload-broken").components().ready()?;
    node.post("/v1.0/state/statestore", &json!([{ "key": "k", "value": 1 }]))?;
    let file = node.home.write("resources/broken.yaml", "kind: Component\nspec: [unclosed\n")?;
    eventually("a report with the file's name", || {
        node.log().lines().any(|line| line.contains("broken.yaml")).then_some(())
    });
    let answer = node.get("/v1.0/state/statestore/k")?;
    ensure!(answer.status == 200, "the store answered {}", answer.status);
    until_problems(&node, &["reload-failed"]);
    std::fs::remove_file(file)?;
    until_problems(&node, &[]);
    node.assert_no_panic();
    Ok(())
}

#[test]
fn subscriptions_come_and_go() -> Result<()> {
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/on/late" => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    let node = Start::sidecar("reload-sub").app_port(app.port).components().ready()?;
    node.home.write(
        "resources/late.yaml",
        "apiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata:\n  name: late\nspec:\n  \
         pubsubname: pubsub\n  topic: late\n  route: /on/late\n",
    )?;
    eventually("a delivery to the new subscription", || {
        node.post("/v1.0/publish/pubsub/late", &json!({ "id": 1 })).ok();
        (!app.bodies("/on/late").is_empty()).then_some(())
    });
    let misspelt = node.home.write(
        "resources/misspelt.yaml",
        "apiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata: {name: misspelt}\n\
         spec: {pubsubname: pubsbu, topic: late, route: /on/late}\n",
    )?;
    until_problems(&node, &["subscription-failing"]);
    std::fs::remove_file(misspelt)?;
    until_problems(&node, &[]);
    node.home.write("resources/pattern.yaml", &subscription("orders.>.paid"))?;
    until_problems(&node, &["subscription-failing"]);
    Ok(())
}

fn subscription(topic: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata: {{name: s}}\n\
         spec: {{pubsubname: pubsub, topic: '{topic}', route: /on}}\n"
    )
}

#[test]
fn what_needs_the_port_of_an_app_without_one_is_a_problem() -> Result<()> {
    let node = Start::sidecar("portless").components().ready()?;
    let cron = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: tick}\n\
                spec: {type: bindings.cron, version: v1, metadata: [{name: schedule, value: '@every 1h'}]}\n";
    node.home.write("resources/tick.yaml", cron)?;
    until_problems(&node, &["binding-stalled"]);
    node.home.write("resources/tick.yaml", &subscription("orders"))?;
    until_problems(&node, &["subscription-failing"]);
    let listed = node.get("/v1.0/metadata")?.json()["subscriptions"][0].to_string();
    ensure!(listed.contains("--app-port"), "{listed}");
    node.home.write("resources/tick.yaml", &(subscription("orders") + "scopes: [other]\n"))?;
    until_problems(&node, &[]);
    Ok(())
}

fn rules(denied: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata:\n  name: rules\nspec:\n  \
         accessControl:\n    defaultAction: allow\n    trustDomain: public\n    policies:\n    - \
         appId: guarded\n      defaultAction: allow\n      trustDomain: public\n      namespace: \
         default\n      operations:\n      - name: {denied}\n        httpVerb: [\"*\"]\n        \
         action: deny\n"
    )
}

#[test]
fn access_rules_change_without_dropping_calls() -> Result<()> {
    let gate = Arc::new(AtomicBool::new(false));
    let opened = Arc::clone(&gate);
    let app = App::start(move |incoming| {
        if incoming.path == "/slow" {
            eventually("the gate", || opened.load(Ordering::Acquire).then_some(()));
        }
        Reply::status(200).body("done")
    })?;
    let folder = Folder::new("rules")?;
    let file = folder.write("rules.yaml", &rules("/nothing"))?;
    let config = file.to_str().context("a path that is text")?;
    let node = Start::sidecar("guarded").app_port(app.port).flag("--config", config).ready()?;
    let port = node.ports.http;
    let call = move |method: &str| {
        let path = format!("/v1.0/invoke/guarded/method/{method}");
        http::send(port, "GET", &path, &[], b"").map(|answer| answer.status)
    };
    ensure!(call("secret")? == 200, "denied before there is a rule");

    // One call stays in flight throughout, and others run in sequence on one connection.
    let slow = Builder::new().spawn(move || call("slow"))?;
    eventually("the slow call", || {
        app.seen().iter().any(|seen| seen.path == "/slow").then_some(())
    });
    let over = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&over);
    let steady = Builder::new().spawn(move || -> Result<usize> {
        let mut connection = Connection::open(port)?;
        let mut count = 0;
        while !ended.load(Ordering::Acquire) {
            let path = "/v1.0/invoke/guarded/method/open";
            let answer = connection.request("GET", path, &[], b"")?;
            ensure!(answer.status == 200, "call {count} was answered {answer:?}");
            count += 1;
        }
        Ok(count)
    })?;

    folder.write("rules.yaml", &rules("/secret"))?;
    eventually("the rule", || call("secret").ok().filter(|status| *status == 403));
    folder.write("rules.yaml", "kind: Configuration\nspec: [broken\n")?;
    eventually("a report of the broken file", || node.log().contains("not reloaded").then_some(()));
    ensure!(call("secret")? == 403, "a broken file opened what was closed");
    folder.write("rules.yaml", &rules("/nothing"))?;
    eventually("the end of the rule", || call("secret").ok().filter(|status| *status == 200));

    over.store(true, Ordering::Release);
    let count = steady.join().map_err(|_| anyhow::anyhow!("the caller panicked"))??;
    ensure!(count > 0, "no call was made meanwhile");
    gate.store(true, Ordering::Release);
    let status = slow.join().map_err(|_| anyhow::anyhow!("the slow caller panicked"))??;
    ensure!(status == 200, "the call that was under way was answered {status}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn an_app_that_does_not_tell_its_subscriptions_is_a_problem() -> Result<()> {
    let app = App::start(|_| Reply::status(401))?;
    let node = Start::sidecar("guarded").app_port(app.port).components().ready()?;
    until_problems(&node, &["subscription-failing"]);
    Ok(())
}

#[test]
fn an_entry_of_the_apps_subscriptions_that_cannot_be_used_is_a_problem() -> Result<()> {
    let list = json!([{ "pubsub_name": "pubsub", "topic": "orders", "route": "/orders" }]);
    let app = App::start(move |_| Reply::json(&list))?;
    let node = Start::sidecar("misspelt").app_port(app.port).components().ready()?;
    until_problems(&node, &["subscription-failing"]);
    Ok(())
}

#[test]
fn a_default_component_does_not_replace_one_whose_file_is_gone() -> Result<()> {
    let store = outrigger_tests::components::component("statestore", "state.in-memory", "v1", &[]);
    let node = Start::sidecar("shop").resource("store.yaml", &store).ready()?;
    node.post("/v1.0/state/statestore", &json!([{"key": "k", "value": 1}]))?;
    node.home.write("resources/store.yaml", "# gone")?;
    eventually("the refusal", || node.log().contains("replaced by the default one").then_some(()));
    assert_eq!(node.get("/v1.0/state/statestore/k")?.text(), "1");
    Ok(())
}
