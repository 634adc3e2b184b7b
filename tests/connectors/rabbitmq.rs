//! What is particular to RabbitMQ: declarations, routing, its own dead letters and limits, and the binding.

use crate::{
    component::{component, due, world},
    pubsub::{self, Recorder, message},
};
use anyhow::{Context, Result, ensure};
use outrigger_events::{
    AnyBroker, NewMessage, PublishError, SubscribeOptions, SubscriptionHandle, Verdict,
    dead_letter::REDRIVE_GROUP,
};
use outrigger_kernel::World;
use outrigger_tests::{
    App, Reply, Start, app::subscriptions, components, eventually, servers::RabbitMq, wait::SOON,
};
use serde_json::{Value, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const KIND: &str = "pubsub.rabbitmq";
const PERMANENT: (&str, &str) = ("deletedWhenUnused", "false");
/// Events go back to a temporary queue after a second.
const SHORT_WAIT: (&str, &str) = ("consumerTimeout", "3s");
const ORDERED: (&str, &str) = ("concurrencyMode", "single");

fn server() -> &'static RabbitMq {
    RabbitMq::shared().unwrap()
}

fn broker(entries: &[(&str, &str)]) -> AnyBroker {
    pubsub::open(KIND, &[&[("connectionString", &*server().address())], entries].concat())
}

/// A subscription of the app's own group.
fn options(topic: &str, metadata: &[(&str, &str)]) -> SubscribeOptions {
    let metadata = metadata.iter().map(|&(name, text)| (name.into(), text.into())).collect();
    SubscribeOptions { metadata, ..SubscribeOptions::new(topic, "app") }
}

async fn subscribe(
    broker: &AnyBroker,
    options: SubscribeOptions,
    recorder: &Arc<Recorder>,
) -> Result<SubscriptionHandle> {
    Ok(broker.subscribe(options, Arc::clone(recorder) as _).await?)
}

async fn publish(broker: &AnyBroker, topic: &str, texts: &[&str]) -> Result<(), PublishError> {
    broker.publish(topic, texts.iter().copied().map(message).collect(), due()).await
}

fn with_entry(text: &str, name: &str, value: &str) -> NewMessage {
    NewMessage { metadata: [(name.into(), value.into())].into(), ..message(text) }
}

fn trigger() -> String {
    let trigger = json!({
        "apiVersion": "outrigger.dev/v1", "kind": "Workflow", "metadata": {"name": "ship"}, "scopes": ["shop"],
        "spec": {"triggers": [{"pubsub": "bus", "topic": "sold"}]},
    });
    trigger.to_string()
}

fn get(path: &str) -> Result<Value> {
    server().ask("GET", path, &Value::Null)
}

fn set_policy(queue: &str, definition: &Value) -> Result<Value> {
    let policy = json!({"pattern": format!("^{queue}$"), "definition": definition});
    server().ask("PUT", &format!("policies/%2F/{queue}"), &policy)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_has_daprs_declaration_and_a_different_one_is_refused() -> Result<()> {
    let entries = [("enableDeadLetter", "true"), ("maxLen", "50")];
    let wanted = options("declared", &[("maxPriority", "3"), ("singleActiveConsumer", "true")]);
    let recorder = Recorder::acks(0);
    let _first = subscribe(&broker(&entries), wanted.clone(), &recorder).await?;
    let queue = get("queues/%2F/app-declared")?;
    let arguments = json!({
        "x-dead-letter-exchange": "dlx-app-declared", "x-max-length": 50, "x-max-priority": 3,
        "x-queue-type": "classic", "x-single-active-consumer": true,
    });
    assert_eq!(queue["arguments"], arguments);
    for made in [queue, get("queues/%2F/dlq-app-declared")?, get("exchanges/%2F/declared")?] {
        ensure!(made["durable"] == true && made["auto_delete"] == true, "{made}");
    }
    subscribe(&broker(&[entries[0], entries[1], PERMANENT]), wanted.clone(), &recorder).await?;
    let refused = subscribe(&broker(&entries[..1]), wanted, &recorder).await.err();
    assert!(refused.context("it is accepted")?.to_string().contains("x-max-length"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn events_follow_their_keys_and_an_exchange_that_has_gone_comes_back() -> Result<()> {
    let broker = broker(&[("exchangeKind", "topic")]);
    let recorder = Recorder::acks(0);
    let handle =
        subscribe(&broker, options("keyed", &[("routingKey", "eu.*,us")]), &recorder).await?;
    let events = ["eu.de", "asia", "us"].map(|key| with_entry(key, "routingKey", key));
    broker.publish("keyed", events.into(), due()).await?;
    assert_eq!(recorder.received(2).await?, ["eu.de", "us"]);
    handle.stop(SOON).await;
    broker.forget("keyed", "app").await?;
    eventually("the exchange is gone", || get("exchanges/%2F/keyed").err());
    Ok(publish(&broker, "keyed", &["to nobody"; 200]).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_succeeds_only_if_the_server_has_taken_it() -> Result<()> {
    set_policy("app-full", &json!({"max-length": 1, "overflow": "reject-publish"}))?;
    server().make_group("full", "app")?;
    let broker = broker(&[]);
    let large = "x".repeat(1_100_000);
    for bad in [
        message(&large),
        with_entry("", "note", &large),
        with_entry("", "routingKey", &large[..256]),
        with_entry("", "CC", "me"),
    ] {
        let error = broker.publish("full", vec![bad], due()).await.unwrap_err();
        ensure!(error.is_refusal(), "{error}");
    }
    let each = PublishError::each(publish(&broker, "full", &["first", "second"]).await, 2);
    ensure!(matches!(each[..], [Ok(()), Err(PublishError::Unknown(_))]), "{each:?}");
    assert_eq!(server().take("app-full").context("empty")?["properties"]["delivery_mode"], 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_given_up_goes_where_the_component_says() -> Result<()> {
    for (topic, switch, dead_letter_topic, kept_in) in [
        ("rejected", "enableDeadLetter", None, "dlq-app-rejected"),
        ("requeued", "requeueInFailure", None, "app-requeued"),
        ("moved", "enableDeadLetter", Some("unread"), "unrouted-unread"),
    ] {
        let broker = broker(&[(switch, "true"), PERMANENT]);
        let mut options = options(topic, &[]);
        options.retry.max_retries = Some(0);
        options.dead_letter_topic = dead_letter_topic.map(str::to_owned);
        let recorder = Recorder::new(20, |_| Verdict::retry("no"));
        let handle = subscribe(&broker, options, &recorder).await?;
        if topic == "rejected" {
            server().ask("DELETE", &format!("queues/%2F/{kept_in}"), &Value::Null)?;
        }
        publish(&broker, topic, &["bad"]).await?;
        if topic == "requeued" {
            eventually("it comes again", || recorder.texts().into_iter().nth(2));
            handle.stop(SOON).await;
        }
        assert_eq!(eventually(kept_in, || server().take(kept_in))["payload"], "bad");
        assert_eq!(server().take(&format!("dlq-app-{topic}")), None);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_events_do_not_use_up_the_prefetch_limit() -> Result<()> {
    for kind in ["classic", "quorum"] {
        let broker = broker(&[]);
        let recorder = Recorder::new(0, |_| Verdict::retry("no"));
        let _handle = subscribe(&broker, options(kind, &[("queueType", kind)]), &recorder).await?;
        publish(&broker, kind, &["1", "2", "3", "4", "5", "6", "last"]).await?;
        eventually("the last event", || recorder.texts().into_iter().find(|it| it == "last"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_outlives_the_delivery_limit_of_a_quorum_queue() -> Result<()> {
    let broker = broker(&[]);
    for restart in 0..25 {
        let recorder = Recorder::new(0, |_| Verdict::retry("no"));
        let handle =
            subscribe(&broker, options("often", &[("queueType", "quorum")]), &recorder).await?;
        if restart == 0 {
            publish(&broker, "often", &["bad"]).await?;
        }
        eventually(&format!("delivery {restart}"), || recorder.texts().pop());
        handle.stop(SOON).await;
    }
    eventually("the event", || server().take("app-often"));
    assert_eq!(server().take("app-often"), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_outlasts_the_consumer_timeout_runs_once() -> Result<()> {
    set_policy("app-slow", &json!({"consumer-timeout": 1_000}))?;
    // The handler ends while the news of the timeout is under way, so its acknowledgement is sent and ignored.
    let target = format!("127.0.0.1:{}", server().port);
    let port = outrigger_tests::proxy::start(&target, Duration::from_millis(100), Duration::ZERO)?;
    let address = format!("amqp://127.0.0.1:{port}");
    let entries = [("connectionString", &*address), ("consumerTimeout", "1s"), PERMANENT, ORDERED];
    let broker = pubsub::open(KIND, &entries);
    let is_held = Arc::new(AtomicBool::new(true));
    let recorder = Recorder::holding(0, &is_held);
    let _handle = subscribe(&broker, options("slow", &[]), &recorder).await?;
    publish(&broker, "slow", &["1", "2"]).await?;
    eventually("the timeout", || server().log().find("'app-slow' in vhost '/' has timed out"));
    is_held.store(false, Ordering::Relaxed);
    assert_eq!(recorder.received(2).await?, ["1", "2"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_subscriber_declares_its_deleted_queue_again() -> Result<()> {
    let broker = broker(&[]);
    let recorder = Recorder::acks(0);
    let paused = subscribe(&broker, options("paused", &[]), &recorder).await?;
    paused.pause();
    server().ask("DELETE", "queues/%2F/app-paused", &Value::Null)?;
    eventually("it is bound again", || {
        get("bindings/%2F/e/paused/q/app-paused").ok()?.get(0).cloned()
    });
    publish(&broker, "paused", &["1", "2", "3"]).await?;
    paused.resume();
    recorder.received(3).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_that_comes_before_the_reader_declares_its_temporary_queue_again() -> Result<()> {
    let broker = broker(&[]);
    let recorder = Recorder::acks(0);
    let _handle = subscribe(&broker, options("raced", &[]), &recorder).await?;
    server().ask("DELETE", "queues/%2F/app-raced", &Value::Null)?;
    publish(&broker, "raced", &["1"]).await?;
    recorder.received(1).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_whose_app_is_down_passes_on_its_events_and_its_role() -> Result<()> {
    let pass_on = async |topic: &str, is_single: &str| {
        let broker = broker(&[SHORT_WAIT, ORDERED]);
        let options = options(topic, &[("singleActiveConsumer", is_single)]);
        let holder = Recorder::new(0, |_| Verdict::retry("no"));
        let down = subscribe(&broker, options.clone(), &holder).await?;
        publish(&broker, topic, &["1", "2", "3"]).await?;
        eventually("the first attempt", || holder.texts().pop());
        down.pause();
        let recorder = Recorder::acks(0);
        let _up = subscribe(&broker, options, &recorder).await?;
        eventually("all events", || recorder.texts().into_iter().nth(2));
        recorder.received(3).await
    };
    pass_on("shared", "false").await?;
    assert_eq!(pass_on("single", "true").await?, ["1", "2", "3"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_event_does_not_make_healthy_ones_run_twice() -> Result<()> {
    let broker = broker(&[("consumerTimeout", "30s")]);
    let recorder = Recorder::new(1_000, |delivery| {
        if delivery.data == "bad" { Verdict::retry("no") } else { Verdict::Ack }
    });
    let parallel = || SubscribeOptions { max_in_flight: 16, ..options("mixed", &[]) };
    let _one = subscribe(&broker, parallel(), &recorder).await?;
    let _two = subscribe(&broker, parallel(), &recorder).await?;
    publish(&broker, "mixed", &["bad"]).await?;
    let sent = Vec::from_iter((0..150).map(|number| format!("{number:03}")));
    for text in &sent {
        publish(&broker, "mixed", &[text.as_str()]).await?;
        world().sleep(Duration::from_millis(100)).await;
    }
    let mut seen = eventually("all events", || {
        Some(recorder.texts()).filter(|seen| sent.iter().all(|text| seen.contains(text)))
    });
    seen.retain(|text| text != "bad");
    seen.sort();
    assert_eq!(seen, sent);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_waits_goes_back_and_one_in_a_handler_stays() -> Result<()> {
    let broker = broker(&[SHORT_WAIT]);
    let slow = Recorder::holding(0, &Arc::new(AtomicBool::new(true)));
    let _one = subscribe(&broker, options("split", &[]), &slow).await?;
    publish(&broker, "split", &["running"]).await?;
    slow.received(1).await?;
    publish(&broker, "split", &["waiting"]).await?;
    let other = Recorder::acks(0);
    let _two = subscribe(&broker, options("split", &[]), &other).await?;
    assert_eq!(other.received(1).await?, ["waiting"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_for_a_trigger_is_handled_by_any_instance() -> Result<()> {
    let broker = broker(&[("consumerID", "{podName}")]);
    let recorder = Recorder::acks(0);
    let options = SubscribeOptions::new("again", "pod-b--app--ship");
    let _handle = subscribe(&broker, options, &recorder).await?;
    broker.publish("again", vec![with_entry("1", REDRIVE_GROUP, "app--ship")], due()).await?;
    recorder.received(1).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_outlast_the_consumer_timeout_and_keep_their_order_and_count() -> Result<()> {
    set_policy("app-retried", &json!({"consumer-timeout": 15_000}))?;
    let broker = broker(&[SHORT_WAIT, ORDERED]);
    let mut options = options("retried", &[]);
    options.retry.max_retries = Some(5);
    let recorder = Recorder::new(3_000, |_| Verdict::retry("no"));
    let _handle = subscribe(&broker, options, &recorder).await?;
    publish(&broker, "retried", &["1", "2"]).await?;
    for (index, text) in ["1", "1", "1", "1", "1", "1", "2"].into_iter().enumerate() {
        assert_eq!(eventually("an attempt", || recorder.texts().into_iter().nth(index)), text);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_queue_keeps_its_order_through_a_reload() -> Result<()> {
    let broker = broker(&[ORDERED, ("prefetchCount", "10")]);
    let recorder = Recorder::acks(0);
    let failing = Recorder::new(0, |_| Verdict::retry("no"));
    let old = subscribe(&broker, options("kept", &[]), &failing).await?;
    publish(&broker, "kept", &["1", "2", "3"]).await?;
    eventually("the first attempt", || failing.texts().pop());
    old.stop(SOON).await;
    let _new = subscribe(&self::broker(&[ORDERED]), options("kept", &[]), &recorder).await?;
    assert_eq!(recorder.received(3).await?, ["1", "2", "3"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_queue_goes_after_its_last_reader() -> Result<()> {
    let broker = broker(&[]);
    let handle = subscribe(&broker, options("left", &[]), &Recorder::acks(0)).await?;
    get("queues/%2F/app-left")?;
    handle.stop(SOON).await;
    eventually("the queue is gone", || get("queues/%2F/app-left").err());
    Ok(())
}

#[test]
fn the_queue_of_a_trigger_is_permanent_whatever_the_consumer_id() -> Result<()> {
    let entries =
        [("host", &*server().address()), ("consumerID", "{uuid}"), ("queueType", "quorum")];
    let _node = Start::sidecar("shop")
        .resource("bus.yaml", &components::component("bus", KIND, "v1", &entries))
        .resource("ship.yaml", &trigger())
        .ready()?;
    assert_eq!(
        eventually("the queue", || get("queues/%2F/shop--ship-sold").ok())["type"],
        "quorum"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_their_cause_and_no_password() {
    let url = format!("amqp://guest:sesame@127.0.0.1:{}", server().port);
    let refused = publish(&pubsub::open(KIND, &[("host", &url)]), "t", &["x"]).await;
    let mut errors = vec![(refused.unwrap_err().to_string(), "refuses the login")];
    for (entry, cause) in [
        (("connectionString", "guest:sesame@127.0.0.1"), "not a URL"),
        (("protocol", "amqps"), "both amqp and amqps"),
        (("caCert", "text"), "not encrypted"),
    ] {
        let issue = component(KIND, &[("host", &url), entry], |settings, context| {
            outrigger_connectors::pubsub::open(KIND, settings, context).err().unwrap()
        });
        errors.push((issue.to_string(), cause));
    }
    for (error, cause) in errors {
        assert!(error.contains(cause) && !error.contains("sesame"), "{error}");
    }
}

#[test]
fn the_binding_retries_a_failure_and_declares_a_deleted_queue_again() -> Result<()> {
    check_binding("classic")?;
    check_binding("quorum")
}

fn check_binding(queue_type: &str) -> Result<()> {
    let queue = format!("tasks-{queue_type}");
    let is_first = AtomicBool::new(true);
    let app = App::start(move |request| {
        let fails = request.json() == "first" && is_first.swap(false, Ordering::Relaxed);
        Reply::status(if fails { 500 } else { 200 })
    })?;
    let entries = [
        ("host", &*server().address()),
        ("queueName", &queue),
        ("quorum", &(queue_type == "quorum").to_string()),
        ("durable", "true"),
    ];
    let binding = components::component("tasks", "bindings.rabbitmq", "v1", &entries);
    let node = Start::sidecar("shop").app_port(app.port).resource("a.yaml", &binding).ready()?;
    let send = |text: &str| {
        let request = json!({"operation": "create", "data": text, "metadata": {"colour": "green"}});
        let response = node.post("/v1.0/bindings/tasks", &request).unwrap();
        assert!(response.status < 300, "{}", response.text());
    };
    let seen = |text: &str, index| app.seen().into_iter().filter(|it| it.json() == text).nth(index);
    send("first");
    assert_eq!(eventually("the retry", || seen("first", 1)).header("colour"), Some("green"));
    let path = format!("queues/%2F/{queue}");
    assert_eq!(get(&path)?["type"], queue_type);
    server().ask("DELETE", &path, &Value::Null)?;
    send("second");
    eventually("the second message", || seen("second", 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_bound_again_after_its_exchange_was_deleted() -> Result<()> {
    let broker = broker(&[]);
    let recorder = Recorder::acks(0);
    let _handle = subscribe(&broker, options("cut", &[]), &recorder).await?;
    server().ask("DELETE", "exchanges/%2F/cut", &Value::Null)?;
    eventually("the binding", || get("bindings/%2F/e/cut/q/app-cut").ok()?.get(0).cloned());
    publish(&broker, "cut", &["1"]).await?;
    recorder.received(1).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_exchange_refuses_readers_of_all_events() -> Result<()> {
    let entries = [("host", &*server().address()), ("exchangeKind", "direct")];
    let start = Start::sidecar("shop")
        .resource("bus.yaml", &components::component("bus", KIND, "v1", &entries))
        .resource("ship.yaml", &trigger());
    let refusal = start.ready().err().context("it starts")?.to_string();
    ensure!(refusal.contains("trigger 1 of ship would miss"), "{refusal}");
    let all = SubscribeOptions::new("direct", "app--ship");
    let refused = subscribe(&broker(&entries[1..]), all, &Recorder::acks(0)).await.err();
    assert!(refused.context("it is accepted")?.to_string().contains("a direct exchange"));
    Ok(())
}

#[test]
fn an_event_from_an_outbox_has_its_routing_key() -> Result<()> {
    server().make_group("saved", "app")?;
    let bus = components::component("bus", KIND, "v1", &[("host", &*server().address())]);
    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "saved")];
    let store = components::component("store", "state.outrigger", "v1", &outbox);
    let node =
        Start::sidecar("shop").resource("a.yaml", &bus).resource("b.yaml", &store).ready()?;
    for operation in ["upsert", "publish"] {
        let request = json!({"key": "saved", "value": 1, "metadata": {"routingKey": "eu.DE"}});
        let body = json!({"operations": [{"operation": operation, "request": request}]});
        assert_eq!(node.post("/v1.0/state/store/transaction", &body)?.status, 204);
        assert_eq!(eventually(operation, || server().take("app-saved"))["routing_key"], "eu.DE");
    }
    Ok(())
}

#[test]
fn daprs_message_id_does_not_deduplicate() -> Result<()> {
    server().make_group("named", "app")?;
    let bus = components::component("bus", KIND, "v1", &[("host", &*server().address())]);
    let node = Start::sidecar("shop").resource("a.yaml", &bus).ready()?;
    for (spelling, count) in [("messageID", 3), ("messageId", 1)] {
        let path = format!("/v1.0/publish/bus/named?metadata.{spelling}=one");
        for number in 0..3 {
            assert_eq!(node.post(&path, &json!(number))?.status, 204);
        }
        let taken = Vec::from_iter(std::iter::from_fn(|| server().take("app-named")));
        assert_eq!(taken.len(), count, "{spelling}");
        assert_eq!(taken[0]["properties"]["message_id"], "one");
    }
    Ok(())
}

#[test]
fn two_groups_that_name_one_queue_are_reported() -> Result<()> {
    server().make_group("parcels", "shop-eu")?;
    let list = subscriptions("bus", &["eu-parcels"]);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let entries = [("connectionString", &*server().address()), PERMANENT];
    let file = components::component("bus", KIND, "v1", &entries);
    let node = Start::sidecar("shop").resource("bus.yaml", &file).app_port(app.port).ready()?;
    node.post("/v1.0/publish/bus/parcels", &json!(1))?;
    eventually("the warning", || node.log().find("If the group shop-eu reads that topic"));
    Ok(())
}

/// A virtual host of the shared node whose default queue type is `queue_type`. Returns its address.
fn virtual_host(name: &str, queue_type: &str) -> Result<String> {
    server().ask("PUT", &format!("vhosts/{name}"), &json!({"default_queue_type": queue_type}))?;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    server().ask("PUT", &format!("permissions/{name}/guest"), &all)?;
    Ok(format!("{}/{name}", server().address()))
}

/// Writes a message to a binding of the queue `queue`.
fn write_to_binding(address: &str, queue: &str, entries: &[(&str, &str)]) -> Result<()> {
    let entries = [&[("host", address), ("queueName", queue), ("direction", "output")], entries];
    let binding = components::component("out", "bindings.rabbitmq", "v1", &entries.concat());
    let node = Start::sidecar("shop").resource("a.yaml", &binding).ready()?;
    let response = node.post("/v1.0/bindings/out", &json!({"operation": "create", "data": 1}))?;
    ensure!(response.status < 300, "{}", response.text());
    Ok(())
}

#[test]
fn a_durable_binding_has_a_permanent_queue_where_quorum_is_the_default_type() -> Result<()> {
    let address = virtual_host("replicated", "quorum")?;
    write_to_binding(&address, "urgent", &[("durable", "true"), ("maxPriority", "5")])?;
    let queue = get("queues/replicated/urgent")?;
    ensure!(queue["auto_delete"] == false && queue["type"] == "classic", "{queue}");

    let classic = json!({"durable": true, "arguments": {"x-queue-type": "classic"}});
    server().ask("PUT", "queues/replicated/older", &classic)?;
    write_to_binding(&address, "older", &[("durable", "true")])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_event_reaches_a_dead_letter_queue_that_is_a_quorum_queue() -> Result<()> {
    for (host, default_type) in [("by-default", "quorum"), ("by-operator", "classic")] {
        let address = virtual_host(host, default_type)?;
        let letters = format!("queues/{host}/dlq-app-t");
        if host == "by-operator" {
            let quorum = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}});
            server().ask("PUT", &letters, &quorum)?;
        }
        let entries = [("connectionString", &*address), ("enableDeadLetter", "true"), PERMANENT];
        let broker = pubsub::open(KIND, &entries);
        let recorder = Recorder::new(0, |_| Verdict::drop("unwanted"));
        let wanted = options("t", &[("queueType", "quorum")]);
        let _handle = subscribe(&broker, wanted, &recorder).await?;
        publish(&broker, "t", &["x"]).await?;
        let take = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        eventually("the dead letter", || {
            server().ask("POST", &format!("{letters}/get"), &take).ok()?.get(0).cloned()
        });
        let queue = get(&letters)?;
        ensure!(queue["auto_delete"] == false && queue["type"] == "quorum", "{queue}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_the_server_finds_invalid_is_not_made_with_another_flag() -> Result<()> {
    let wanted = options("invalid", &[("queueType", "quorum"), ("maxPriority", "3")]);
    let refused = subscribe(&broker(&[]), wanted, &Recorder::acks(0)).await.err();
    let why = refused.context("it is accepted")?.to_string();
    ensure!(why.contains("RabbitMQ refuses") && why.contains("x-max-priority"), "{why}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_denies_transient_queues_gets_durable_ones() -> Result<()> {
    let server = RabbitMq::start("deprecated_features.permit.transient_nonexcl_queues = false")?;
    let address = server.address();
    let broker = pubsub::open(KIND, &[("connectionString", &*address), ("durable", "false")]);
    let recorder = Recorder::acks(0);
    let _first = subscribe(&broker, options("first", &[]), &recorder).await?;
    let _second = subscribe(&broker, options("second", &[]), &recorder).await?;
    publish(&broker, "first", &["a"]).await?;
    publish(&broker, "second", &["b"]).await?;
    assert_eq!(recorder.received(2).await?.len(), 2);
    // The second runtime finds the queue that the first has made.
    write_to_binding(&address, "tasks", &[])?;
    write_to_binding(&address, "tasks", &[])
}
