//! Configuration through the API: changed at one runtime, followed at another one that shares its folder.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, wait::Stopwatch};
use serde_json::{Value, json};
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

const STORE: &str = "/v1.0-alpha1/configuration/configstore";

fn apply(node: &Node, changes: &Value) -> Result<Value> {
    let asked = json!({ "changes": changes, "author": "ann", "note": "why" });
    let answer = node.post(STORE, &asked)?;
    ensure!(answer.status == 200, "changing {changes} answered {answer:?}");
    Ok(answer.json())
}

#[test]
fn a_change_at_one_runtime_notifies_the_app_of_another() -> Result<()> {
    let data = Folder::new("configuration")?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/configuration/configstore/a%2Fb" => Reply::status(200),
        _ => Reply::status(404),
    })?;
    let writer = Start::sidecar("writer").data(data.path()).ready()?;
    let reader = Start::sidecar("reader").app_port(app.port).data(data.path()).ready()?;
    apply(
        &writer,
        &json!([{ "key": "a/b", "value": "0" }, { "key": "other", "value": { "n": 1 } }]),
    )?;
    let read = reader.get("/v1.0/configuration/configstore")?.json();
    ensure!(read["a/b"] == json!({ "value": "0", "version": "1" }), "{read}");
    ensure!(read["other"]["value"] == r#"{"n":1}"#, "{read}");

    let subscribe = || reader.get("/v1.0/configuration/configstore/subscribe?key=a%2Fb");
    let id = subscribe()?.json()["id"].as_str().context("no id")?.to_owned();
    // As an app does that starts again.
    ensure!(subscribe()?.json()["id"] == id.as_str());
    let path = "/configuration/configstore/a%2Fb";
    let mut fastest = Duration::MAX;
    for n in 1..=10 {
        let clock = Stopwatch::start();
        apply(&writer, &json!([{ "key": "a/b", "value": n.to_string() }]))?;
        let update = app.wait_for(path, n).pop().context("nothing was told")?;
        fastest = fastest.min(clock.elapsed());
        let item = json!({ "value": n.to_string(), "version": (n + 1).to_string() });
        ensure!(update == json!({ "id": id, "items": { "a/b": item } }), "{update}");
    }
    // Changes are pushed. With polling every one of them would be late, and a busy machine delays only some.
    ensure!(fastest < Duration::from_millis(500), "every change took {fastest:?} or more");

    let leave = format!("/v1.0/configuration/configstore/{id}/unsubscribe");
    ensure!(reader.get(&leave)?.json() == json!({ "ok": true }));
    ensure!(reader.get(&leave)?.code() == "ERR_CONFIGURATION_UNSUBSCRIBE");
    apply(&writer, &json!([{ "key": "a/b", "delete": true }]))?;
    eventually("the deletion", || {
        let read = reader.get("/v1.0/configuration/configstore?key=a%2Fb").ok()?;
        (read.status == 204).then_some(())
    });
    ensure!(app.bodies(path).len() == 10, "told after unsubscribing");
    writer.assert_no_panic();
    reader.assert_no_panic();
    Ok(())
}

#[test]
fn invalid_changes_are_rejected_without_effect() -> Result<()> {
    let node = Start::sidecar("careful").ready()?;
    apply(&node, &json!([{ "key": "a", "value": "1", "metadata": { "unit": "ms" } }]))?;
    for (changes, status, code) in [
        (json!([{ "key": "a", "value": "2", "ifVersion": "7" }]), 409, "ERR_CONFIGURATION_VERSION"),
        (json!([{ "key": "a" }]), 400, "ERR_MALFORMED_REQUEST"),
        (json!([{ "key": "a", "value": "2", "delete": true }]), 400, "ERR_MALFORMED_REQUEST"),
        (json!([{ "key": "", "value": "2" }]), 400, "ERR_MALFORMED_REQUEST"),
        (json!([{ "key": "a", "restore": 9 }]), 400, "ERR_MALFORMED_REQUEST"),
        (json!([{ "key": "a", "value": "2", "colour": 1 }]), 400, "ERR_MALFORMED_REQUEST"),
        (json!({ "a": "2" }), 400, "ERR_MALFORMED_REQUEST"),
    ] {
        let answer = node.post(STORE, &json!({ "changes": changes }))?;
        ensure!(answer.status == status && answer.code() == code, "{changes}: {answer:?}");
    }
    let past = node.get(&format!("{STORE}/a/history"))?.json();
    ensure!(past.as_array().is_some_and(|past| past.len() == 1), "{past}");
    ensure!(past[0]["author"] == "ann" && past[0]["metadata"]["unit"] == "ms", "{past}");
    let unknown = node.get("/v1.0/configuration/nowhere")?;
    ensure!(unknown.code() == "ERR_CONFIGURATION_STORE_NOT_FOUND", "{unknown:?}");
    let nobody = node.get("/v1.0/configuration/configstore/subscribe")?;
    ensure!(nobody.code() == "ERR_CONFIGURATION_SUBSCRIBE", "{nobody:?}");
    node.assert_no_panic();
    Ok(())
}

/// The app fails under one variant; no client reports anything.
#[test]
fn a_roll_out_whose_calls_fail_stops_itself() -> Result<()> {
    let data = Folder::new("flags-outcomes")?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/on" => Reply::status(500).with("outrigger-flags", "checkout=on"),
        _ => Reply::status(200).with("outrigger-flags", "checkout=off, other=on"),
    })?;
    let shop = Start::sidecar("shop").app_port(app.port).data(data.path()).ready()?;
    let caller = Start::sidecar("caller").data(data.path()).ready()?;
    let steps = json!([{ "percent": 50, "seconds": 3600 }, { "percent": 100 }]);
    let flag = json!({ "rollout": { "variant": "on", "steps": steps } });
    let path = "/v1.0-alpha1/flags/checkout";
    ensure!(shop.send("PUT", path, &[], flag.to_string().as_bytes())?.status == 200);
    eventually("the flag to be known", || {
        let asked = json!({ "context": { "targetingKey": "ann" } });
        let answer = shop.post("/ofrep/v1/evaluate/flags/checkout", &asked).ok()?;
        (answer.status == 200).then_some(())
    });
    for (way, status) in [("on", 500), ("off", 200)].repeat(40) {
        let answer = caller.get(&format!("/v1.0/invoke/shop/method/{way}"))?;
        ensure!(answer.status == status, "{answer:?}");
        ensure!(answer.header("outrigger-flags").is_none(), "{answer:?}");
    }
    let flag = eventually("the roll-out to stop", || {
        let flag = caller.get(path).ok()?.json();
        flag["flag"]["rollout"]["stopped"].is_object().then_some(flag)
    });
    ensure!(flag["author"] == "roll-out", "{flag}");
    // The rollout stops as soon as there are enough calls, however many come in the same second.
    let treated = &flag["rollout"]["treated"];
    ensure!(treated["succeeded"] == 0 && treated["failed"].as_u64() >= Some(30), "{flag}");
    Ok(())
}

#[test]
fn an_uncaught_exception_counts_against_the_variant_of_its_trace() -> Result<()> {
    const FLAG: &str = "/v1.0-alpha1/flags/checkout";
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/pay" => Reply::status(500),
        _ => Reply::status(200).with("outrigger-flags", "checkout=off"),
    })?;
    let shop = Start::sidecar("shop").app_port(app.port).ready()?;
    let steps = json!([{ "percent": 50, "seconds": 3600 }, { "percent": 100 }]);
    let flag = json!({ "rollout": { "variant": "on", "steps": steps } });
    ensure!(shop.send("PUT", FLAG, &[], flag.to_string().as_bytes())?.status == 200);

    shop.get("/v1.0/invoke/shop/method/browse")?;
    let trace = [("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")];
    let served = eventually("the flag to be known", || {
        let context = br#"{"context": {"targetingKey": "ann"}}"#;
        let response =
            shop.send("POST", "/ofrep/v1/evaluate/flags/checkout", &trace, context).ok()?;
        response.json()["value"].as_bool()
    });
    ensure!(shop.send("POST", "/v1.0/invoke/shop/method/pay", &trace, b"")?.status == 500);
    let group = if served { "treated" } else { "others" };
    eventually("the failure to be counted", || {
        (shop.get(FLAG).ok()?.json()["rollout"][group]["failed"] == 1).then_some(())
    });
    Ok(())
}

#[test]
fn a_subscription_is_told_nothing_while_its_store_is_out_of_scope() -> Result<()> {
    let scoped = |apps: &str| {
        format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: configstore}}, scopes: [{apps}], spec: {{type: configuration.outrigger, version: v1}}}}"
        )
    };
    let app = App::start(|_| Reply::status(200))?;
    let start = |id| Start::sidecar(id).resource("store.yaml", &scoped("writer, reader"));
    let writer = start("writer").ready()?;
    let reader = start("reader").app_port(app.port).data(&writer.data).ready()?;
    ensure!(reader.get("/v1.0/configuration/configstore/subscribe")?.status == 200);
    reader.home.write("resources/store.yaml", &scoped("writer"))?;
    eventually("the reload", || reader.get(STORE).ok().filter(|it| it.status >= 400));
    for value in ["secret", "open"] {
        apply(&writer, &json!([{ "key": "a", "value": value }]))?;
    }
    let path = "/configuration/configstore/a";
    ensure!(
        outrigger_tests::wait::poll(Duration::from_millis(300), || app.bodies(path).pop())
            .is_none()
    );
    reader.home.write("resources/store.yaml", &scoped("writer, reader"))?;
    ensure!(app.wait_for(path, 1)[0]["items"]["a"]["value"] == "open");
    Ok(())
}

#[test]
fn a_change_is_sent_again_to_an_app_that_is_busy() -> Result<()> {
    let path = "/configuration/configstore/a";
    let statuses = [408, 425, 429, 200];
    let attempts = AtomicUsize::new(0);
    let app = App::start(move |incoming| {
        if incoming.path != path {
            return Reply::status(404);
        }
        Reply::status(statuses[attempts.fetch_add(1, Ordering::Relaxed) % statuses.len()])
    })?;
    let node = Start::sidecar("busy").app_port(app.port).ready()?;
    ensure!(node.get("/v1.0/configuration/configstore/subscribe")?.status == 200);
    apply(&node, &json!([{ "key": "a", "value": "1" }]))?;
    let updates = app.wait_for(path, statuses.len());
    ensure!(updates.iter().all(|update| update["items"]["a"]["value"] == "1"), "{updates:?}");
    Ok(())
}

#[test]
fn flags_that_a_new_component_hides_are_a_problem() -> Result<()> {
    let component = |name: &str| {
        format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {{name: {name}}}, spec: {{type: configuration.outrigger, version: v1}}}}"
        )
    };
    let node = Start::sidecar("shop").resource("store.yaml", &component("configstore")).ready()?;
    let is_listed = || {
        let problems = node.get("/v1.0-alpha1/problems").ok()?.json();
        Some(problems.to_string().contains("flags-hidden"))
    };
    let flag = "/v1.0-alpha1/flags/checkout";
    ensure!(node.send("PUT", flag, &[], b"{}")?.status == 200);
    node.home.write("resources/new.yaml", &component("basics"))?;
    eventually("the problem", || is_listed()?.then_some(()));
    node.home.write("resources/new.yaml", &component("settings"))?;
    eventually("the flag", || node.get(flag).ok().filter(|answer| answer.status == 200));
    ensure!(is_listed() == Some(false));
    Ok(())
}

#[test]
fn flag_store_keeps_the_flags_through_a_rename_and_beside_other_components() -> Result<()> {
    let store = |name: &str, entries: &[(&str, &str)]| {
        outrigger_tests::components::component(name, "configuration.outrigger", "v1", entries)
    };
    let node = Start::sidecar("shop").resource("store.yaml", &store("old", &[])).ready()?;
    let flag = "/v1.0-alpha1/flags/checkout";
    let until_status = |status| {
        eventually("the reload", || (node.get(flag).ok()?.status == status).then_some(()));
    };
    ensure!(node.send("PUT", flag, &[], b"{}")?.status == 200);
    node.home.write("resources/store.yaml", &store("new", &[]))?;
    eventually("the warning", || node.log().find("flagStore with the value old"));
    until_status(404);

    let both = [store("basics", &[]), store("new", &[("flagStore", "old")])];
    node.home.write("resources/store.yaml", &both.join("\n---\n"))?;
    until_status(200);
    node.home.write("resources/more.yaml", &store("more", &[("flagStore", "more")]))?;
    eventually("the refusal", || node.log().find("has it too"));
    ensure!(node.get(flag)?.status == 200);
    Ok(())
}
