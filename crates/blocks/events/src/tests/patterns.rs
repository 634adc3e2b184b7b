//! Stored topic patterns: what the sweeper keeps for a group that has not found a topic yet.

use super::{Recorder, Setup, options, subscribe};
use crate::{
    Broker, Filter, SubscribeOptions, Verdict,
    patterns::{PatternScope, TopicSelection},
};
use outrigger_kernel::StorageName;
use outrigger_resources::TopicPattern;
use std::{sync::Arc, time::Duration};

/// Long enough for a sweep.
const SWEPT: Duration = Duration::from_secs(10);

/// Stores the pattern `t.*` for the group `all`, whose app may not read `t.secret`.
async fn store_pattern(broker: &Broker) -> TopicSelection {
    let scope = PatternScope { listed: vec!["t.secret".to_owned()], ..PatternScope::default() };
    let selection = TopicSelection { pattern: TopicPattern::parse("t.*").unwrap(), scope };
    selection.store_and_list(broker.space(), broker.name(), "all").await.unwrap();
    selection
}

/// Lets another group handle one event of `topic`. Returns how many events the topic has after a sweep.
async fn stored_after_handling(setup: &Setup, broker: &Broker, topic: &str) -> u64 {
    let other = Recorder::acks(setup);
    let _other = subscribe(broker, options(topic, "other"), &other).await;
    setup.publish(broker, topic, &["first"]).await;
    other.count(1).await;
    setup.pass(SWEPT).await;
    setup.lag(broker, topic, "other").await.1
}

#[tokio::test(start_paused = true)]
async fn the_first_event_of_a_new_topic_waits_for_an_app_that_is_down() {
    let setup = Setup::new();
    store_pattern(&setup.broker()).await;

    let broker = setup.broker();
    assert_eq!(stored_after_handling(&setup, &broker, "t.new").await, 1);
    assert_eq!(stored_after_handling(&setup, &broker, "t.secret").await, 0);
    assert_eq!(stored_after_handling(&setup, &broker, "unrelated").await, 0);
    setup.publish(&broker, "t.unread", &["old"]).await;
    setup.pass(setup.settings.retention + Duration::from_secs(2 * 60 * 60)).await;
    assert_eq!(setup.lag(&broker, "t.unread", "all").await, (1, 1));

    let late = Recorder::acks(&setup);
    let _late = subscribe(&broker, options("t.new", "all"), &late).await;
    late.count(1).await;
    setup.pass(SWEPT).await;
    assert_eq!(setup.lag(&broker, "t.new", "all").await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn deleting_its_group_retires_a_pattern() {
    let setup = Setup::new();
    let broker = setup.broker();
    store_pattern(&broker).await;
    assert_eq!(stored_after_handling(&setup, &broker, "t.one").await, 1);

    broker.forget("t.one", "all").await.unwrap();
    setup.pass(SWEPT).await;
    assert_eq!(setup.lag(&broker, "t.one", "other").await, (0, 0));
    assert_eq!(stored_after_handling(&setup, &broker, "t.two").await, 0);
}

#[tokio::test(start_paused = true)]
async fn dead_letters_stay_when_a_pattern_has_passed_over_them() {
    a_pattern_passes_over_a_dead_letter("").await;
}

#[tokio::test(start_paused = true)]
async fn they_also_stay_at_a_limit_of_their_topic() {
    a_pattern_passes_over_a_dead_letter("t.dead: maxEvents=1").await;
    a_pattern_passes_over_a_dead_letter("t.dead: maxAge=1s").await;
}

async fn a_pattern_passes_over_a_dead_letter(limits: &str) {
    let setup = Setup::new();
    let broker = setup.broker();
    let limits = crate::topic_limits::parse(limits).unwrap();
    broker.publisher.limits.set(&StorageName::from_text("shop"), limits);
    store_pattern(&broker).await;
    let passing = Recorder::acks(&setup);
    let _passing = subscribe(&broker, options("t.dead", "all"), &passing).await;

    let failing = Recorder::new(&setup, |_| Verdict::drop("no"));
    let dead_letter_topic = Some("t.dead".to_owned());
    let asked = SubscribeOptions { dead_letter_topic, ..options("orders", "other") };
    let _failing = subscribe(&broker, asked, &failing).await;
    setup.publish(&broker, "orders", &["poison"]).await;
    passing.count(1).await;
    setup.pass(SWEPT).await;

    let page = broker.dead_letters("t.dead", &Filter::default(), 10).await.unwrap();
    assert_eq!(page.letters.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_broker_in_memory_keeps_the_events_that_a_pattern_expects() {
    let mut setup = Setup::new();
    setup.settings.keeps_without_subscribers = false;
    let broker = setup.broker();
    let selection = Arc::new(store_pattern(&broker).await);
    broker.dispatchers.expect(&selection);
    assert_eq!(setup.publish(&broker, "t.new", &["kept"]).await.len(), 1);
    assert!(setup.publish(&broker, "unrelated", &["discarded"]).await.is_empty());

    drop(selection);
    assert!(setup.publish(&broker, "t.new", &["discarded"]).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_gets_a_consumer_id_keeps_the_events_that_it_was_retrying() {
    let setup = Setup::new();
    let broker = setup.broker();
    let app = StorageName::from_text("shop");
    broker.set_component_group(&app, "shop");
    let mut before = SubscribeOptions { app: app.clone(), ..options("t", "shop") };
    before.retry.max_retries = None;
    let failing = Recorder::new(&setup, |_| Verdict::retry("not yet"));
    let handle = subscribe(&broker, before, &failing).await;
    setup.publish(&broker, "t", &["retried"]).await;
    setup.pass(SWEPT).await;
    handle.stop(SWEPT).await;
    assert_eq!(setup.lag(&broker, "t", "shop").await.1, 0, "the event has left the log");

    let metadata = [("consumerID".to_owned(), "mail".to_owned())].into();
    let after = SubscribeOptions { app, metadata, ..options("t", "mail") };
    let handler = Recorder::acks(&setup);
    let _handler = subscribe(&broker, after, &handler).await;
    handler.count(1).await;
    assert_eq!(handler.texts(), ["retried"]);
}
