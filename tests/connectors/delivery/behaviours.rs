//! What holds for every source and receiver.

use super::{
    receivers::Role,
    rig::{Event, Rig, accepted, command, event, until},
    sources::Source,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{Start, wait};
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

type Behaviour = fn(&mut Rig) -> Result<()>;

/// They share one rig, in this order.
pub(super) const ALL: &[(&str, Behaviour)] = &[
    ("upcasting", upcasting),
    ("tracing", tracing),
    ("expiry", expiry),
    ("delay", delay),
    ("outbox", outbox),
    ("pause", pause),
    ("claim check", claim_check),
    ("retry and order", retry_and_order),
    ("dead letter and redrive", dead_letter_and_redrive),
    ("rollout", rollout),
    ("no duplicates without a crash", no_duplicates),
    ("restart", restart),
];

/// How long an event that must not be delivered is watched for.
const WATCHED_FOR: Duration = Duration::from_millis(400);
/// The first attempt and three retries.
const ATTEMPTS: usize = 4;

fn refused<T>(result: Result<T>, reason: &str) -> Result<()> {
    let message = format!("{:#}", result.err().context("it is not refused")?);
    ensure!(message.contains(reason), "it is refused for another reason: {message}");
    Ok(())
}

fn withheld(rig: &Rig, name: &str) -> Result<()> {
    let handled = wait::poll(WATCHED_FOR, || rig.handler.handled(name).pop());
    ensure!(handled.is_none(), "{name} has been handled");
    Ok(())
}

fn upcasting(rig: &mut Rig) -> Result<()> {
    ensure!(rig.pass(Event { is_old: true, ..event("old") })?.data["isUpcast"] == true);
    ensure!(rig.pass(event("new"))?.data["isUpcast"].is_null());
    Ok(())
}

fn tracing(rig: &mut Rig) -> Result<()> {
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let traceparent = format!("00-{trace}-00f067aa0ba902b7-01");
    rig.pass(Event { traceparent: Some(&traceparent), ..event("traced") })?;
    let name = format!("pubsub/{}", rig.topics.events);
    until("the span of the delivery", || {
        let batches = rig.collector.bodies("/spans");
        let mut spans = batches.iter().filter_map(|it| it.as_array()).flatten();
        spans.any(|span| span["traceId"] == trace && span["name"] == name).then_some(())
    })
}

fn expiry(rig: &mut Rig) -> Result<()> {
    let key = Some("expiry");
    let published =
        rig.publish(Event { key, expiration: Some("2020-01-01T00:00:00Z"), ..event("expired") });
    if rig.source == Source::Streams {
        return refused(published, "expiration");
    }
    published?;
    rig.pass(Event { key, expiration: Some("2220-01-01T00:00:00Z"), ..event("fresh") })?;
    withheld(rig, "expired")
}

fn delay(rig: &mut Rig) -> Result<()> {
    let cause = rig.next_cause();
    let query = format!(
        "metadata.deliverAfter=300ms&metadata.cloudevent.causationid={}",
        cause.as_str().unwrap()
    );
    let path = format!("/v1.0/publish/pubsub/{}?{query}", rig.topics.events);
    let since_publish = wait::Stopwatch::start();
    let published = accepted(rig.front.post(&path, &json!({"name": "delayed"}))?);
    if rig.source == Source::Streams {
        return refused(published, "ERR_TOPIC_KIND");
    }
    published?;
    rig.until_handled("delayed")?;
    ensure!(since_publish.elapsed() >= Duration::from_millis(300), "it is early");
    Ok(())
}

fn outbox(rig: &mut Rig) -> Result<()> {
    if rig.source == Source::Streams {
        // An append is itself a transaction, which may include state.
        return Ok(());
    }
    let metadata =
        json!({"cloudevent.causationid": rig.next_cause(), "contentType": "application/json"});
    let request = json!({"key": "k", "value": {"name": "committed"}, "metadata": metadata});
    let transaction = json!({"operations": [{"operation": "upsert", "request": request}]});
    accepted(rig.front.post("/v1.0/state/db/transaction", &transaction)?)?;
    rig.until_handled("committed").map(drop)
}

fn control_group(rig: &Rig, action: &str) -> Result<String> {
    command(rig.shop(), &["topic", action, "pubsub", &rig.topics.events, &rig.group()])
}

fn pause(rig: &mut Rig) -> Result<()> {
    if rig.source.is_external() {
        return refused(control_group(rig, "pause"), "another system");
    }
    control_group(rig, "pause")?;
    rig.publish(event("paused"))?;
    withheld(rig, "paused")?;
    control_group(rig, "resume")?;
    rig.until_handled("paused").map(drop)
}

fn claim_check(rig: &mut Rig) -> Result<()> {
    const PADDING: usize = 10_000;
    if rig.source.is_external() {
        let component = rig.source.component(&rig.topics, &[("claimCheckStore", "blobs")])?;
        return refused(
            Start::sidecar("shop").resource("pubsub.yaml", &component).ready(),
            "durable embedded store",
        );
    }
    control_group(rig, "pause")?;
    rig.publish(Event { padding: PADDING, ..event("large") })?;
    // A stream keeps its events whole, since they stay for ever.
    let blobs = rig.folder.join("blobs").read_dir().map_or(0, Iterator::count);
    ensure!(blobs == usize::from(rig.source != Source::Streams));
    control_group(rig, "resume")?;
    ensure!(rig.until_handled("large")?.data["padding"].as_str().map(str::len) == Some(PADDING));
    Ok(())
}

fn retry_and_order(rig: &mut Rig) -> Result<()> {
    let names = ["ordered-1", "ordered-2", "ordered-3"];
    let [first, second, third] = names.map(|name| Event { key: Some("ordered"), ..event(name) });
    rig.publish_failing(first)?;
    rig.publish(second)?;
    rig.publish(third)?;
    // The unit of order at other brokers is a partition or a whole topic.
    if !rig.source.is_external() {
        rig.pass(event("another-key"))?;
    }
    withheld(rig, "ordered")?;
    rig.fix()?;
    for name in names {
        rig.until_handled(name)?;
    }
    // Instances are started in order, and then run at the same time.
    let is_in_order = rig.handler.handled("ordered").iter().map(|it| &it.name).eq(names);
    ensure!(is_in_order || rig.receiver.role != Role::Subscriber);
    Ok(())
}

fn dead_letter_and_redrive(rig: &mut Rig) -> Result<()> {
    rig.has_dead_letters = true;
    if rig.receiver.role == Role::Reply {
        let deployed = rig.deploy("v1");
        rig.has_dead_letters = false;
        return refused(deployed, "deadLetterTopic");
    }
    rig.redeploy()?;
    let key = Some("poisoned");
    rig.publish_failing(Event { key, ..event("poison") })?;
    rig.has_dead_letters = false;
    let letters = format!("/v1.0-alpha1/dead-letters/pubsub/{}", rig.topics.dead_letters);
    let listed = |rig: &Rig| rig.shop().get(&letters).ok()?.json()["deadLetters"].get(0).cloned();
    if rig.is_projection() {
        rig.publish(Event { key, ..event("behind") })?;
        until("more attempts than a subscriber gets", || {
            rig.handler.executions().into_iter().filter(|it| it.name == "poison").nth(ATTEMPTS)
        })?;
        ensure!(listed(rig).is_none() && rig.handler.handled("behind").is_empty());
        rig.fix()?;
        rig.until_handled("behind")?;
    } else {
        let letter = until("the dead letter", || listed(rig))?;
        ensure!(letter["cause"] == "exhausted" && letter["attempts"] == ATTEMPTS, "{letter}");
        rig.pass(Event { key, ..event("behind") })?;
        rig.fix()?;
        // The event of a trigger is an old one, and its upcast makes an object of anything.
        if rig.receiver.role == Role::Subscriber {
            let against_the_schema = json!({"ids": [letter["id"]], "data": 7});
            refused(
                accepted(rig.shop().post(&format!("{letters}/redrive"), &against_the_schema)?),
                "schema",
            )?;
        }
        let redriven =
            accepted(rig.shop().post(&format!("{letters}/redrive"), &json!({"all": true}))?)?;
        ensure!(redriven["redriven"] == 1, "{redriven}");
    }
    rig.until_handled("poison")?;
    rig.redeploy()?;
    rig.pass(event("redeployed")).map(drop)
}

fn rollout(rig: &mut Rig) -> Result<()> {
    let start = || command(&rig.front, &["rollout", "start", "shop", "v2", "0%:manual"]);
    until("the rollout", || start().ok()).or_else(|_| start())?;
    let _held_back = rig.deploy("v2")?;
    let status =
        || rig.front.get("/v1.0-alpha1/rollouts/shop").map(|it| it.json()).unwrap_or_default();
    until("its first step", || (status()["phase"] == "stepping").then_some(()))?;
    for number in 0..8 {
        ensure!(rig.pass(event(&format!("rollout-{number}")))?.version == "v1");
    }
    Ok(())
}

fn no_duplicates(rig: &mut Rig) -> Result<()> {
    let handled = rig.handler.handled("");
    ensure!(BTreeSet::from_iter(handled.iter().map(|it| &it.name)).len() == handled.len());
    Ok(())
}

fn restart(rig: &mut Rig) -> Result<()> {
    rig.publish_failing(event("interrupted"))?;
    rig.shop.take().unwrap().node.kill()?;
    rig.publish(event("while-down"))?;
    rig.fix()?;
    rig.redeploy()?;
    rig.until_handled("interrupted")?;
    rig.until_handled("while-down").map(drop)
}
