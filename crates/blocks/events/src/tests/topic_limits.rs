//! Limits of topics: what counts, what publishers see, and what is dropped.

mod dropping;
mod floods;

use super::{LONG, Recorder, Setup, message, numbers, options, subscribe};
use crate::{
    Broker, KeepHandled, NewMessage, Once, PublishError, SubscribeOptions, Verdict,
    api::{problems::Findings, readers::Readers},
    topic_limits::parse,
};
use futures_util::future::{join, join_all};
use outrigger_kernel::{Deadline, StorageName, World};
use outrigger_server::problems::Apps;
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

const SECOND: Duration = Duration::from_secs(1);

fn limit(broker: &Broker, app: &str, text: &str) {
    broker.publisher.limits.set(&StorageName::from_text(app), parse(text).unwrap());
}

/// A broker whose app has these limits.
fn limited(setup: &Setup, text: &str) -> Arc<Broker> {
    let broker = setup.broker();
    limit(&broker, "shop", text);
    broker
}

async fn send(setup: &Setup, broker: &Broker, text: &str) -> Result<(), PublishError> {
    broker.publish("t", vec![message(text)], setup.soon()).await.map(drop)
}

/// Publishes the numbers below `count` one by one, and returns how many were accepted. The others must be refused for a limit.
async fn accepted(setup: &Setup, broker: &Broker, count: usize) -> usize {
    let mut accepted = 0;
    for text in numbers(count) {
        match send(setup, broker, &text).await {
            Ok(()) => accepted += 1,
            Err(error) => assert!(matches!(error, PublishError::TopicFull(_)), "{error}"),
        }
    }
    accepted
}

/// A consumer that acknowledges a message for each permit.
fn on_permit(setup: &Setup) -> (Arc<Recorder>, Arc<Semaphore>) {
    let permits = Arc::new(Semaphore::new(0));
    let inner = Arc::clone(&permits);
    let recorder = Recorder::slow(setup, move |_| {
        let permits = Arc::clone(&inner);
        async move {
            permits.acquire().await.unwrap().forget();
            Verdict::Ack
        }
    });
    (recorder, permits)
}

/// Options with which a failed message is retried for ever.
fn retrying() -> SubscribeOptions {
    let mut asked = options("t", "g");
    asked.retry.max_retries = None;
    asked
}

async fn problem_kinds(setup: &Setup) -> Vec<String> {
    let readers = Readers { store: Some(setup.space()), ..Readers::default() };
    let findings = Findings::read(&readers, &Apps::default()).await.unwrap();
    let problems = findings.problems(&readers, setup.world.wall());
    let kinds = problems.into_iter().map(|problem| problem.kind);
    kinds.filter(|kind| kind.starts_with("topic-")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_full_topic_refuses_until_its_slowest_group_goes_on() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=10");
    let fast = Recorder::acks(&setup);
    let (slow, permits) = on_permit(&setup);
    let _fast = subscribe(&broker, options("t", "fast"), &fast).await;
    let _slow = subscribe(&broker, options("t", "slow"), &slow).await;

    assert_eq!(accepted(&setup, &broker, 30).await, 10);
    let refusal = send(&setup, &broker, "more").await.unwrap_err();
    assert!(refusal.to_string().contains("maxEvents=10") && !refusal.is_refusal(), "{refusal}");
    assert_eq!(problem_kinds(&setup).await, ["topic-full"]);
    setup.publish(&broker, "other", &["free"]).await;

    permits.add_permits(4);
    setup.pass(SECOND * 3).await;
    assert!(problem_kinds(&setup).await.is_empty());
    assert_eq!(accepted(&setup, &broker, 30).await, 4);
}

#[tokio::test(start_paused = true)]
async fn concurrent_publishers_of_one_process_do_not_pass_the_limit() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=10");
    let results = join_all((0..100).map(|_| send(&setup, &broker, "x"))).await;
    assert_eq!(results.iter().flatten().count(), 10);
}

#[tokio::test(start_paused = true)]
async fn bytes_are_limited_and_an_empty_topic_takes_any_bulk() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxSize=10Ki; bulk: maxEvents=2");
    let large = "x".repeat(1024);
    for _ in 0..10 {
        send(&setup, &broker, &large).await.unwrap();
    }
    let refusal = send(&setup, &broker, &large).await.unwrap_err();
    assert!(refusal.to_string().contains("maxSize=10240"), "{refusal}");

    assert_eq!(setup.publish(&broker, "bulk", &["a", "b", "c", "d"]).await.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn an_old_backlog_refuses_publishers_and_is_not_deleted() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxAge=1m");
    send(&setup, &broker, "first").await.unwrap();
    setup.pass(SECOND * 50).await;
    send(&setup, &broker, "second").await.unwrap();
    setup.pass(SECOND * 12).await;
    assert_eq!(accepted(&setup, &broker, 1).await, 0);

    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(SECOND).await;
    assert_eq!(recorder.texts(), ["first", "second"]);
    assert_eq!(accepted(&setup, &broker, 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_for_a_retry_count() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=10");
    let failing = Recorder::new(&setup, |_| Verdict::retry("status 500"));
    let _handle = subscribe(&broker, retrying(), &failing).await;
    assert_eq!(accepted(&setup, &broker, 6).await, 6);
    setup.pass(SECOND * 5).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (6, 0), "they have left the log");

    let results = join_all((0..10).map(|_| send(&setup, &broker, "x"))).await;
    assert_eq!(results.iter().flatten().count(), 4);
}

#[tokio::test(start_paused = true)]
async fn retained_messages_give_way_to_publishers() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=20");
    broker.keep_handled(KeepHandled { time: LONG, ..KeepHandled::default() });
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;

    for _ in 0..20 {
        assert_eq!(accepted(&setup, &broker, 10).await, 10);
        setup.pass(SECOND / 20).await;
    }
    setup.pass(SECOND * 5).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 18));
}

#[tokio::test(start_paused = true)]
async fn waiting_publishers_go_on_in_the_order_of_their_arrival() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=1, whenFull=wait");
    let (recorder, permits) = on_permit(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;

    let texts = numbers(8);
    let publishing = join_all(texts.iter().map(|text| send(&setup, &broker, text)));
    let consuming = async {
        setup.pass(SECOND * 5).await;
        assert_eq!(setup.lag(&broker, "t", "g").await, (1, 1));
        permits.add_permits(8);
    };
    let (results, ()) = join(publishing, consuming).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    recorder.count(8).await;
    assert_eq!(recorder.texts(), texts);
}

#[tokio::test(start_paused = true)]
async fn waiting_is_bounded_in_time_and_number() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=1, whenFull=wait, maxWait=30s");
    send(&setup, &broker, "fills").await.unwrap();
    let seconds_until_refusal = async |timeout: Duration| {
        let begun = setup.world.mono();
        let deadline = Deadline::after(&*setup.world, timeout);
        let result = broker.publish("t", vec![message("x")], deadline).await;
        assert!(matches!(result, Err(PublishError::TopicFull(_))), "{result:?}");
        setup.world.mono().since(begun).as_secs()
    };

    assert_eq!(seconds_until_refusal(SECOND * 5).await, 4, "before the caller gives up");
    let waits = join_all((0..300).map(|_| seconds_until_refusal(LONG))).await;
    assert_eq!(waits.iter().filter(|seconds| **seconds == 30).count(), 256);
    assert_eq!(waits.iter().filter(|seconds| **seconds == 0).count(), 44);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_publisher_goes_on_when_the_limit_is_removed() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=1, whenFull=wait");
    send(&setup, &broker, "fills").await.unwrap();
    let removing = async {
        setup.pass(SECOND).await;
        limit(&broker, "shop", "");
    };
    join(send(&setup, &broker, "waits"), removing).await.0.unwrap();

    setup.pass(SECOND).await;
    assert_eq!(accepted(&setup, &setup.broker(), 5).await, 5);
    assert!(!broker.publisher.limits.may_apply_to("t"));
}

#[tokio::test(start_paused = true)]
async fn a_retry_of_an_accepted_publish_succeeds_in_a_full_topic() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=1");
    let publish = async |id: &str| {
        let once = Some(Once { id: id.to_owned(), within: LONG });
        broker.publish("t", vec![NewMessage { once, ..message("x") }], setup.soon()).await
    };
    let first = publish("a").await.unwrap();
    assert!(matches!(publish("b").await, Err(PublishError::TopicFull(_))));
    assert_eq!(publish("a").await.unwrap(), first);
}

#[tokio::test(start_paused = true)]
async fn a_limit_binds_other_processes_and_one_app_cannot_make_it_drop() {
    let setup = Setup::new();
    let owner = limited(&setup, "t: maxEvents=5");
    setup.pass(SECOND).await;
    assert_eq!(problem_kinds(&setup).await, ["topic-limit-unused"]);
    drop(owner);

    // Also its very first publishes, and although its own file has no limit.
    let other = setup.broker();
    assert_eq!(accepted(&setup, &other, 10).await, 5);
    assert!(other.publisher.keys_to_append("t", &message("x"), setup.world.wall()).is_none());

    limit(&other, "ads", "t: maxEvents=2, whenFull=dropOldest");
    setup.pass(SECOND * 5).await;
    assert_eq!(accepted(&setup, &other, 1).await, 0);
    assert_eq!(other.topic_stats("t").await.unwrap().unwrap().stored, 5);
    assert_eq!(problem_kinds(&setup).await, ["topic-full", "topic-limits-differ"]);
}

#[tokio::test(start_paused = true)]
async fn an_old_instance_brings_its_limits_back_only_when_the_new_one_has_gone() {
    let setup = Setup::new();
    let old = limited(&setup, "t: maxEvents=2, whenFull=dropOldest");
    setup.pass(SECOND).await;
    let new = limited(&setup, "t: maxEvents=5");
    setup.pass(SECOND).await;
    let stored = async || old.topic_stats("t").await.unwrap().unwrap().stored;

    assert_eq!(accepted(&setup, &old, 10).await, 5);
    setup.pass(SECOND * 3_600).await;
    assert_eq!(stored().await, 5);

    drop(new);
    setup.pass(SECOND * 3_600).await;
    assert_eq!(stored().await, 2);
}
