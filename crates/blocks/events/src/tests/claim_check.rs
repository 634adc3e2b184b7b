//! Large payloads in a blob store: delivered whole, and deleted exactly when no message needs them.

use super::{LONG, Recorder, Setup, message, options, subscribe};
use crate::{
    Batch, BlobStore, Broker, ClaimCheck, ConnectorError, DeadLetterAction, Filter, KeepHandled,
    NewMessage, Once, PublishError, SubscribeOptions, TopicGrants, Verdict,
    tables::{BLOBS, REFERRERS},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{Direction, Level, StoreFault};
use outrigger_resilience::Backoff;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Blobs {
    stored: Mutex<BTreeMap<String, Bytes>>,
    down: AtomicBool,
}

impl Blobs {
    /// Takes the payloads of `broker` that have more than `threshold_bytes`.
    pub(super) fn serve(
        self: &Arc<Self>,
        broker: Arc<Broker>,
        threshold_bytes: usize,
    ) -> Arc<Broker> {
        broker.set_claim_check(Some(ClaimCheck { store: Arc::clone(self) as _, threshold_bytes }));
        broker
    }

    pub(super) fn count(&self) -> usize {
        self.stored.lock().len()
    }

    fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T,
    ) -> BoxFuture<'_, Result<T, ConnectorError>> {
        let done = (!self.down.load(Ordering::Relaxed)).then(|| work(&mut self.stored.lock()));
        Box::pin(async { done.ok_or_else(|| ConnectorError::new("down")) })
    }
}

impl BlobStore for Blobs {
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), ConnectorError>> {
        self.with(|stored| drop(stored.insert(name.to_owned(), data)))
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, ConnectorError>> {
        self.with(|stored| stored.get(name).cloned())
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ConnectorError>> {
        self.with(|stored| drop(stored.remove(name)))
    }
}

fn start(setup: &Setup) -> (Arc<Broker>, Arc<Blobs>) {
    let blobs = Arc::<Blobs>::default();
    (blobs.serve(setup.broker(), 4), blobs)
}

async fn assert_collected(setup: &Setup, blobs: &Blobs) {
    setup.pass(MINUTE).await;
    assert_eq!(blobs.count(), 0);
    let snapshot = setup.space().snapshot(Level::Local).await.unwrap();
    for range in [BLOBS.range(&()), REFERRERS.range(&())] {
        assert!(snapshot.scan(&range, 1, Direction::Forward).await.unwrap().entries.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn blobs_are_deleted_after_the_last_group() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    subscribe(&broker, options("t", "b"), &Recorder::acks(&setup)).await.stop(LONG).await;

    // As in an outbox: behind other stamped writes.
    let mut writes = broker.plan("other", vec![message("x")]).await.unwrap();
    let messages = vec![
        NewMessage { urgent: true, ..message("large 1") },
        message("tiny"),
        message("large 2"),
    ];
    writes.extend(broker.plan("t", messages).await.unwrap());
    setup.space().write(writes).await.unwrap();
    broker.set_claim_check(None);
    setup.publish(&broker, "t", &["inline"]).await;
    for group in ["a", "b"] {
        setup.pass(MINUTE * 90).await;
        assert_eq!(blobs.count(), 2);
        let recorder = Recorder::acks(&setup);
        let handle = subscribe(&broker, options("t", group), &recorder).await;
        recorder.count(4).await;
        assert_eq!(recorder.texts(), ["large 1", "tiny", "large 2", "inline"]);
        handle.stop(LONG).await;
    }
    assert_collected(&setup, &blobs).await;
}

#[tokio::test(start_paused = true)]
async fn a_blob_survives_delay_retries_dead_letter_and_redrive() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    let not_before = Some(setup.world.wall().plus(MINUTE * 90));
    broker
        .publish("t", vec![NewMessage { not_before, ..message("large") }], setup.soon())
        .await
        .unwrap();
    setup.pass(MINUTE * 95).await;

    let failing = Recorder::new(&setup, |_| Verdict::retry("no"));
    let mut asked =
        SubscribeOptions { dead_letter_topic: Some("dead".into()), ..options("t", "g") };
    asked.retry.backoff = Backoff::Constant { delay: MINUTE };
    let handle = subscribe(&broker, asked.clone(), &failing).await;
    setup.pass(MINUTE * 10).await;
    assert_eq!(failing.texts(), ["large"; 4]);
    handle.stop(LONG).await;

    let filter = Filter { text: Some("arg".to_owned()), ..Filter::default() };
    let found = broker.dead_letters("dead", &filter, 9).await.unwrap().letters;
    assert_eq!((found[0].bytes, broker.payload(&found[0]).await), (5, Ok("large".into())));
    let action = DeadLetterAction::Redrive { delay: MINUTE, pause: Duration::ZERO, data: None };
    broker.settle_dead_letters("dead", &filter, 9, &action).await.unwrap();
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, asked, &recorder).await;
    assert_eq!(recorder.count(1).await[0].text, "large");
    assert_collected(&setup, &blobs).await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_fails_publishes_and_costs_no_attempt() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    let once = Some(Once { id: "1".to_owned(), within: LONG });
    let publish = || {
        broker.publish(
            "t",
            vec![NewMessage { once: once.clone(), ..message("large") }],
            setup.soon(),
        )
    };
    assert_eq!(publish().await.unwrap(), publish().await.unwrap());

    blobs.down.store(true, Ordering::Relaxed);
    assert!(matches!(publish().await, Err(PublishError::Unavailable(_))));
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(MINUTE).await;
    blobs.down.store(false, Ordering::Relaxed);
    setup.pass(MINUTE).await;
    assert_eq!(recorder.attempts(), [("large".to_owned(), 1)]);
    assert_eq!(blobs.count(), 1, "the duplicate looks like an upload in progress");
    setup.pass(MINUTE * 60).await;
    assert_collected(&setup, &blobs).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_blob_fails_its_message_and_keeps_the_order() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    let messages = ["a", "large", "b"].map(|text| NewMessage { key: "k".into(), ..message(text) });
    broker.publish("t", messages.into(), setup.soon()).await.unwrap();
    blobs.stored.lock().values_mut().for_each(|data| *data = "lerge".into());
    let batch = Some(Batch { max_messages: 3, max_wait: Duration::ZERO });
    let asked =
        SubscribeOptions { batch, dead_letter_topic: Some("dead".into()), ..options("t", "g") };
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, asked, &recorder).await;
    recorder.count(2).await;
    assert_eq!(recorder.attempts(), [("a".to_owned(), 1), ("b".to_owned(), 1)]);

    let found = broker.dead_letters("dead", &Filter::default(), 9).await.unwrap().letters;
    assert!(found[0].notes.reason.contains("damaged"), "{found:?}");
    broker
        .settle_dead_letters("dead", &Filter::default(), 9, &DeadLetterAction::Discard)
        .await
        .unwrap();
    assert_collected(&setup, &blobs).await;
}

#[tokio::test(start_paused = true)]
async fn blobs_count_towards_limits_in_bytes() {
    let mut setup = Setup::new();
    setup.settings.in_flight_bytes = 15_000;
    let (broker, blobs) = start(&setup);
    broker.keep_handled(KeepHandled { time: LONG, bytes: Some(35_000), ..KeepHandled::default() });
    setup.publish(&broker, "t", &[&*"x".repeat(10_000); 9]).await;
    let stuck = Recorder::slow(&setup, |_| std::future::pending());
    let asked = SubscribeOptions { max_in_flight: 9, ..options("t", "g") };
    let handle = subscribe(&broker, asked.clone(), &stuck).await;
    setup.pass(MINUTE).await;
    assert_eq!(stuck.texts().len(), 2);

    handle.stop(Duration::ZERO).await;
    let _handle = subscribe(&broker, asked, &Recorder::acks(&setup)).await;
    setup.pass(MINUTE).await;
    assert_eq!(blobs.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_redrive_keeps_the_blob_of_a_message_that_was_never_retried() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    setup.publish(&broker, "t", &["large"]).await;

    let recorder = Recorder::new(&setup, |_| Verdict::drop("no"));
    let asked = SubscribeOptions { dead_letter_topic: Some("dead".into()), ..options("t", "g") };
    let _handle = subscribe(&broker, asked, &recorder).await;
    for data in [None, Some("edited".into())] {
        setup.pass(MINUTE * 2).await;
        let action = DeadLetterAction::Redrive { delay: MINUTE, pause: Duration::ZERO, data };
        broker.settle_dead_letters("dead", &Filter::default(), 9, &action).await.unwrap();
    }
    assert_collected(&setup, &blobs).await;
    recorder.count(3).await;
    assert_eq!(recorder.texts(), ["large", "large", "edited"]);
}

struct Granted(&'static str);

impl TopicGrants for Granted {
    fn topics_of<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<BTreeSet<String>, StoreFault>> {
        Box::pin(async { Ok([self.0.to_owned()].into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_granted_topic_keeps_its_payloads() {
    let setup = Setup::new();
    let (broker, blobs) = start(&setup);
    broker.set_grants(Arc::new(Granted("granted")));
    setup.publish(&broker, "granted", &["large"]).await;
    assert_eq!(blobs.count(), 0);
    setup.publish(&broker, "other", &["large"]).await;
    assert_eq!(blobs.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_granted_dead_letter_gets_its_payload_back_unless_the_blob_store_is_down() {
    for is_down in [false, true] {
        let setup = Setup::new();
        let (broker, blobs) = start(&setup);
        broker.set_grants(Arc::new(Granted("dead")));
        let expires_at = Some(setup.world.wall().plus(MINUTE));
        let expiring = NewMessage { expires_at, ..message("large") };
        broker.publish("t", vec![expiring], setup.soon()).await.unwrap();
        setup.pass(MINUTE * 2).await;

        blobs.down.store(is_down, Ordering::Relaxed);
        let asked =
            SubscribeOptions { dead_letter_topic: Some("dead".into()), ..options("t", "g") };
        let _handle = subscribe(&broker, asked, &Recorder::acks(&setup)).await;
        setup.pass(MINUTE).await;
        let letters = broker.dead_letters("dead", &Filter::default(), 9).await.unwrap().letters;
        assert_eq!(letters.len(), 1);

        blobs.down.store(false, Ordering::Relaxed);
        setup.pass(MINUTE * 2).await;
        assert_eq!(blobs.count(), usize::from(is_down));
        assert_eq!(broker.payload(&letters[0]).await, Ok("large".into()));
    }
}
