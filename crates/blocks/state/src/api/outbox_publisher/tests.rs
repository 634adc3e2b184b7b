//! Several publishers of one app on one store, on simulated time.

use super::{OutboxPublisher, QUEUED_MAX, stop_counting, unattended_outboxes};
use crate::{
    ApplyError, Change, Encryption, EncryptionKey, ExternalStore, GetError, Item, KeyPrefix,
    Listing, Store,
};
use outrigger_events::{
    AnyBroker, External, ExternalBroker, NewMessage, PublishError, Reader, SubscribeError,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_keyspace::{Space, StoreFault, memory::Memory};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The store and the broker that all instances share.
struct Systems {
    world: Arc<dyn World>,
    store: Store,
    latency: Duration,
    is_listing_unavailable: AtomicBool,
    /// The broker refuses an event with this text.
    refused: Mutex<&'static str>,
    /// It fails for the events that begin with this text, with an error that does not say why.
    failing: Mutex<&'static str>,
    committed: Mutex<Vec<String>>,
    /// Whether the store has no operation that lists keys.
    is_pluggable: AtomicBool,
    published: Mutex<Vec<String>>,
    /// That of the publishers that start next.
    encryption: Mutex<Encryption>,
}

/// One instance's connections to the systems. While it is dead, nothing that it does has an effect.
struct Link {
    systems: Arc<Systems>,
    is_dead: AtomicBool,
    can_list: bool,
    /// What is put before the events that it publishes.
    label: String,
}

impl Link {
    async fn store(&self) -> &Store {
        while self.is_dead.load(Ordering::Relaxed) {
            self.systems.world.sleep(Duration::from_secs(1)).await;
        }
        &self.systems.store
    }
}

impl ExternalStore for Link {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move { self.store().await.get_many(keys).await })
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move { self.store().await.apply(changes, due).await.map(drop) })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(async move {
            if !self.can_list || self.systems.is_listing_unavailable.load(Ordering::Relaxed) {
                let why = if self.can_list { "a shard is away" } else { crate::DENIED };
                return Err(GetError::Store(StoreFault::Unavailable(why.to_owned())));
            }
            self.store().await.list(prefix, after, limit).await
        })
    }

    fn can_list(&self) -> bool {
        !self.systems.is_pluggable.load(Ordering::Relaxed)
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG", "TRANSACTIONAL"]
    }
}

impl ExternalBroker for Link {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let Systems { world, latency, refused, published, .. } = &*self.systems;
            world.sleep(*latency).await;
            self.store().await;
            if messages.iter().any(|one| one.data == *refused.lock()) {
                return Err(PublishError::External("it is too large".to_owned()));
            }

            let failing = *self.systems.failing.lock();
            if messages.iter().any(|one| one.data.starts_with(failing.as_bytes())) {
                return Err(PublishError::Status { code: 2, why: "it has failed".to_owned() });
            }
            let text = |one: NewMessage| self.label.clone() + str::from_utf8(&one.data).unwrap();
            published.lock().extend(messages.into_iter().map(text));
            Ok(())
        })
    }

    fn read<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async { Err(SubscribeError::Closed) })
    }
}

impl Systems {
    fn new(latency_seconds: u64) -> Arc<Self> {
        let world: Arc<dyn World> = SimWorld::new(1);
        let space = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
        Arc::new(Self {
            world,
            store: Store::new(space, "s".to_owned()),
            latency: Duration::from_secs(latency_seconds),
            is_listing_unavailable: false.into(),
            refused: Mutex::new("nothing"),
            failing: Mutex::new("nothing"),
            committed: Mutex::default(),
            is_pluggable: false.into(),
            published: Mutex::default(),
            encryption: Mutex::new(Encryption { is_external: true, ..Encryption::default() }),
        })
    }

    fn start(self: &Arc<Self>, can_list: bool) -> (OutboxPublisher, Arc<Link>) {
        self.start_as(("", "s"), "", can_list)
    }

    /// Starts a publisher for a namespace and a component, whose topic has the component's name.
    fn start_as(
        self: &Arc<Self>,
        (namespace, name): (&str, &str),
        label: &str,
        can_list: bool,
    ) -> (OutboxPublisher, Arc<Link>) {
        let systems = Arc::clone(self);
        let label = label.to_owned();
        let link = Arc::new(Link { systems, is_dead: false.into(), can_list, label });
        let world = || Arc::clone(&self.world);
        let broker = AnyBroker::External(External::new(Arc::clone(&link) as _, world(), ""));
        let to = (broker, name.to_owned());
        (
            OutboxPublisher::start(
                (Arc::clone(&link) as _, self.encryption.lock().clone()),
                to,
                (namespace, "app", name),
                &KeyPrefix::Namespace,
                world(),
            ),
            link,
        )
    }

    /// Commits a transaction with one event. Without `is_answered`, its outcome stays unknown to the publisher.
    async fn commit(&self, publisher: &OutboxPublisher, event: (&str, &str), is_answered: bool) {
        let key = event.0.to_owned();
        let data = event.1.to_owned().into();
        self.commit_all(publisher, &[NewMessage { key, data, ..Default::default() }], is_answered)
            .await;
    }

    async fn commit_all(
        &self,
        publisher: &OutboxPublisher,
        events: &[NewMessage],
        is_answered: bool,
    ) {
        let due = Deadline::after(&*self.world, Duration::from_secs(60));
        let fault =
            |status| outrigger_server::errors::malformed("").status(status, tonic::Code::Unknown);
        let apply = |mut changes: Vec<Change>| async move {
            // The first stands for the state.
            changes.remove(0);
            publisher.0.encryption.encrypt(&mut changes).unwrap();
            tokio::task::yield_now().await;
            self.store.apply(changes, due).await.map_err(|_| fault(http::StatusCode::CONFLICT))?;
            self.committed
                .lock()
                .extend(events.iter().map(|it| String::from_utf8_lossy(&it.data).into_owned()));
            if is_answered { Ok(()) } else { Err(fault(http::StatusCode::GATEWAY_TIMEOUT)) }
        };

        let state = [Change::Set(crate::Set::new("k", "1"))];
        let result = publisher.commit(&state, events, due, apply).await;
        assert_eq!(result.is_ok(), is_answered);
    }

    /// What is published after `seconds` more.
    async fn after(&self, seconds: u64) -> Vec<String> {
        self.world.sleep(Duration::from_secs(seconds)).await;
        self.published.lock().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_broker_gets_each_event_once_while_instances_come_and_go() {
    let systems = Systems::new(25);
    let mut instances = vec![systems.start(true).0];
    let mut expected = Vec::new();
    for round in 0..4 {
        instances.push(systems.start(true).0);
        for n in 0..6 {
            expected.push(format!("{round}.{n}"));
            systems.commit(&instances[n % 2], ("", &expected[expected.len() - 1]), true).await;
            systems.after(3).await;
        }
        instances.remove(round % 2).close().await;
    }

    let mut published = systems.after(700).await;
    published.sort();
    assert_eq!(published, expected);
    instances[0].close().await;
    assert!(systems.store.list("", None, 10).await.unwrap().entries.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_events_of_a_dead_instance_are_published_once_within_seconds() {
    for dying in 0..3 {
        let systems = Systems::new(1);
        let instances = [(); 3].map(|()| systems.start(true));
        systems.after(60).await;
        for text in ["0", "1", "2"] {
            systems.commit(&instances[dying].0, ("k", text), true).await;
        }
        instances[dying].1.is_dead.store(true, Ordering::Relaxed);
        assert_eq!(systems.after(12).await, ["0", "1", "2"]);
        assert_eq!(systems.after(700).await.len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_comes_back_repeats_no_event_that_another_has_taken_over() {
    let systems = Systems::new(0);
    let [(first, link), _second] = [(); 2].map(|()| systems.start(true));
    systems.after(61).await;
    link.is_dead.store(true, Ordering::Relaxed);
    systems.after(2).await;
    systems.commit(&first, ("k", "0"), true).await;
    assert_eq!(systems.after(30).await, ["0"]);

    systems.commit(&first, ("k", "1"), true).await;
    link.is_dead.store(false, Ordering::Relaxed);
    systems.after(2).await;
    systems.commit(&first, ("k", "2"), true).await;
    assert_eq!(systems.after(15).await, ["0", "1", "2"]);
    assert_eq!(systems.after(700).await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn more_events_than_memory_holds_keep_their_order() {
    let systems = Systems::new(1);
    let (publisher, _) = systems.start(true);
    let texts: Vec<String> = (0..QUEUED_MAX.rows + 500).map(|n| n.to_string()).collect();
    for (n, text) in texts.iter().enumerate() {
        systems.commit(&publisher, ("k", text), true).await;
        if n > QUEUED_MAX.rows + 200 && n % 20 == 0 {
            systems.after(1).await;
        }
    }
    assert_eq!(systems.after(30).await, texts);
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_transaction_is_found_and_a_refused_event_delays_only_its_key() {
    let systems = Systems::new(0);
    let (publisher, _) = systems.start(true);
    systems.after(60).await;
    systems.commit(&publisher, ("", "unanswered"), false).await;
    assert_eq!(systems.after(6).await, ["unanswered"]);

    *systems.refused.lock() = "bad";
    for event in [("k", "bad"), ("k", "behind"), ("j", "other")] {
        systems.commit(&publisher, event, true).await;
    }
    assert_eq!(systems.after(100).await, ["unanswered", "other"]);
    let (since, cause) = publisher.trouble().unwrap();
    assert_eq!(systems.world.wall().since(since).as_secs(), 100);
    assert!(cause.contains("it is too large"), "{cause}");
    *systems.refused.lock() = "nothing";
    assert_eq!(systems.after(31).await, ["unanswered", "other", "bad", "behind"]);
    assert_eq!(publisher.trouble(), None);
}

#[tokio::test(start_paused = true)]
async fn an_event_that_fails_without_a_reason_delays_only_its_key_also_when_a_scan_finds_it() {
    for (key, is_answered) in [("k", true), ("k", false), ("", true), ("", false)] {
        let systems = Systems::new(0);
        let (publisher, _) = systems.start(true);
        systems.after(60).await;
        *systems.failing.lock() = "bad";

        // The bad event ends a full batch of the scan.
        let mut texts = Vec::from_iter((0..99).map(|number| number.to_string()));
        for text in &texts {
            systems.commit(&publisher, ("", text), is_answered).await;
        }
        systems.commit(&publisher, (key, "bad"), is_answered).await;
        systems.after(1).await;
        systems.commit(&publisher, ("j", "other"), is_answered).await;
        texts.push("other".to_owned());
        assert_eq!(systems.after(60).await, texts, "{key:?}, {is_answered}");
        assert!(publisher.trouble().unwrap().1.contains("it has failed"));

        *systems.failing.lock() = "nothing";
        texts.push("bad".to_owned());
        assert_eq!(systems.after(31).await, texts);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_that_gives_no_reason_keeps_the_order() {
    let systems = Systems::new(0);
    let (publisher, _) = systems.start(true);
    *systems.failing.lock() = "";
    let texts = Vec::from_iter((0..300).map(|number| number.to_string()));
    for text in &texts {
        systems.commit(&publisher, ("", text), true).await;
        systems.after(1).await;
    }
    *systems.failing.lock() = "nothing";
    assert_eq!(systems.after(5).await, texts);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_cannot_list_its_keys_publishes_too() {
    let systems = Systems::new(0);
    let (publisher, _) = systems.start(false);
    systems.after(1).await;
    systems.commit(&publisher, ("", "0"), true).await;
    assert_eq!(systems.after(1).await, ["0"]);
}

#[tokio::test(start_paused = true)]
async fn events_are_not_taken_over_by_another_namespace_or_component() {
    let systems = Systems::new(1);
    let _others = [("staging", "s"), ("", "s"), ("prod", "s2")]
        .map(|it| systems.start_as(it, "wrong ", true));
    let (first, link) = systems.start_as(("prod", "s"), "", true);
    systems.after(5).await;
    systems.commit(&first, ("", "paid"), true).await;
    link.is_dead.store(true, Ordering::Relaxed);
    assert_eq!(systems.after(700).await, [""; 0]);
    let _second = systems.start_as(("prod", "s"), "", true);
    assert_eq!(systems.after(12).await, ["paid"]);
}

#[tokio::test(start_paused = true)]
async fn records_without_a_scope_go_where_their_tag_and_envelope_point() {
    let systems = Systems::new(1);
    let event = |topic: &str| format!(r#"{{"pubsubname":"p","topic":"{topic}"}}"#);
    for (n, (tag, topic)) in [("app", "s2"), ("prod.app", "s"), ("app", "gone")].iter().enumerate()
    {
        let events = vec![NewMessage { data: event(topic).into(), ..Default::default() }];
        let record = super::Record {
            key: format!("outbox||app||{n:032x}{{{tag}||k}}"),
            events,
            links: Default::default(),
        };
        let due = Deadline::after(&*systems.world, Duration::from_secs(1));
        let set = record.change();
        systems.store.apply(vec![set], due).await.unwrap();
    }

    let _other = systems.start_as(("staging", "s"), "", true);
    assert_eq!(systems.after(20).await, [""; 0]);
    for (count, (namespace, name)) in [("staging", "s2"), ("prod", "s")].into_iter().enumerate() {
        let _owner = systems.start_as((namespace, name), "", true);
        assert_eq!(systems.after(20).await[count..], [event(name)]);
    }
    assert_eq!(systems.after(700).await[2..], [event("gone")]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_the_order_of_a_key() {
    for is_crash in [false, true] {
        let systems = Systems::new(0);
        let (first, link) = systems.start(true);
        systems.after(5).await;
        systems.commit(&first, ("k", "0"), false).await;
        link.is_dead.store(is_crash, Ordering::Relaxed);
        drop(first);
        systems.after(1).await;
        let (second, _) = systems.start(true);
        for event in [("k", "1"), ("j", "other"), ("k", "2")] {
            systems.commit(&second, event, true).await;
        }
        assert_eq!(systems.after(12).await, ["other", "0", "1", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_from_a_clock_that_was_ahead_is_published_first() {
    let systems = Systems::new(0);
    let (first, link) = systems.start(true);
    systems.after(5).await;
    first.0.backlog().newest.time_ms += 86_400_000;
    systems.commit(&first, ("k", "0"), false).await;
    link.is_dead.store(true, Ordering::Relaxed);
    drop(first);
    let (second, _) = systems.start(true);
    systems.commit(&second, ("k", "1"), true).await;
    assert_eq!(systems.after(15).await, ["0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn encrypted_events_wait_for_a_publisher_that_has_their_key() {
    let systems = Systems::new(0);
    let key = |name: &str| EncryptionKey::from_hex(name, &name.repeat(32));
    let start = |primary, secondary| {
        let encryption = Encryption { primary, secondary, is_external: true };
        *systems.encryption.lock() = encryption;
        systems.start(true).0
    };

    // One of two events is refused, so the record is written again.
    let first = start(key("a"), None);
    *systems.refused.lock() = "late";
    let event = |text: &'static str| NewMessage { data: text.into(), ..Default::default() };
    systems.commit_all(&first, &[event("early"), event("late")], true).await;
    assert_eq!(systems.after(5).await, ["early"]);
    first.close().await;
    let waiting = systems.store.list("", None, 10).await.unwrap().entries;
    assert!(waiting.iter().any(|entry| entry.item.data.ends_with(b"||a")), "{waiting:?}");
    *systems.refused.lock() = "nothing";

    let second = start(key("b"), None);
    systems.commit(&second, ("", "own"), false).await;
    assert_eq!(systems.after(60).await, ["early", "own"]);
    second.close().await;
    let _third = start(key("b"), key("a"));
    assert_eq!(systems.after(60).await, ["early", "own", "late"]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_the_order_of_a_key_while_a_part_of_the_store_is_unavailable() {
    let systems = Systems::new(0);
    let (first, link) = systems.start(true);
    systems.after(5).await;
    systems.commit(&first, ("k", "0"), false).await;
    link.is_dead.store(true, Ordering::Relaxed);
    systems.is_listing_unavailable.store(true, Ordering::Relaxed);
    let (second, _) = systems.start(true);
    systems.commit(&second, ("k", "1"), true).await;
    assert_eq!(systems.after(40).await, [""; 0]);
    assert!(second.trouble().unwrap().1.contains("a shard is away"));
    systems.is_listing_unavailable.store(false, Ordering::Relaxed);
    assert_eq!(systems.after(15).await, ["0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn instances_publish_a_key_in_commit_order_and_leave_nothing_behind() {
    for is_pluggable in [false, true] {
        let systems = Systems::new(1);
        systems.is_pluggable.store(is_pluggable, Ordering::Relaxed);
        let instances = [(); 3].map(|()| systems.start(!is_pluggable));
        systems.after(5).await;

        let commits = instances.iter().enumerate().map(async |(instance, (publisher, _))| {
            for number in 0..20 {
                systems
                    .commit(publisher, ("k", &format!("{instance}.{number}")), number != 7)
                    .await;
                systems.world.sleep(Duration::from_millis(10)).await;
            }
        });
        futures_util::future::join_all(commits).await;
        instances[0].1.is_dead.store(true, Ordering::Relaxed);
        systems.commit(&instances[1].0, ("j", "other"), true).await;
        assert!(systems.after(4).await.contains(&"other".to_owned()));

        let mut published = systems.after(120).await;
        published.retain(|text| text != "other");
        assert_eq!(published, systems.committed.lock()[..60]);
        assert_eq!(
            systems.store.list("", None, 10).await.unwrap().entries.len(),
            1,
            "only the members"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_outbox_is_unattended_only_if_its_publisher_may_have_left_events() {
    let systems = Systems::new(0);
    let space = systems.store.space();
    let unattended_after = async |seconds: u64| {
        systems.world.sleep(Duration::from_secs(seconds)).await;
        unattended_outboxes(space, &outrigger_kernel::StorageName::new("", "app")).await.unwrap()
    };
    let start = || {
        let (publisher, link) = systems.start(true);
        publisher.register_in(space);
        (publisher, link)
    };

    let (failing, _) = start();
    *systems.refused.lock() = "paid";
    systems.commit(&failing, ("k", "paid"), true).await;
    assert_eq!(unattended_after(1).await, 0);
    failing.close().await;
    assert_eq!(unattended_after(0).await, 1);

    *systems.refused.lock() = "nothing";
    let (idle, _) = start();
    for _ in 0..100 {
        assert_eq!(unattended_after(31).await, 0);
    }
    idle.close().await;
    assert_eq!(unattended_after(700).await, 0);

    let (crashing, link) = start();
    assert_eq!(unattended_after(1).await, 0);
    let key = (outrigger_kernel::StorageName::new("", "app"), "s".to_owned(), crashing.place());
    let soon = || Deadline::after(&*systems.world, Duration::from_secs(5));
    link.is_dead.store(true, Ordering::Relaxed);
    drop(crashing);
    assert_eq!(unattended_after(700).await, 1);
    stop_counting(space, &key, soon()).await;
    assert_eq!(unattended_after(0).await, 0);
}

#[tokio::test(start_paused = true)]
async fn events_that_one_of_two_stopping_publishers_leaves_count_if_they_can_be_found() {
    for (can_list, expected) in [(true, 1), (false, 0)] {
        let systems = Systems::new(0);
        let space = systems.store.space();
        let (idle, _) = systems.start(can_list);
        let (failing, _) = systems.start(can_list);
        idle.register_in(space);
        failing.register_in(space);
        systems.world.sleep(Duration::from_secs(100)).await;
        *systems.refused.lock() = "paid";
        systems.commit(&failing, ("k", "paid"), true).await;
        systems.world.sleep(Duration::from_secs(1)).await;
        failing.close().await;
        idle.close().await;
        let app = outrigger_kernel::StorageName::new("", "app");
        assert_eq!(unattended_outboxes(space, &app).await.unwrap(), expected, "{can_list}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_another_publisher_has_taken_over_no_longer_count() {
    let systems = Systems::new(0);
    let space = systems.store.space();
    let app = outrigger_kernel::StorageName::new("", "app");
    let [failing, heir, last] = [(); 3].map(|()| systems.start(true).0);
    for publisher in [&failing, &heir, &last] {
        publisher.register_in(space);
    }

    // By then, the periodic writes of the row are ten minutes apart.
    systems.after(1_300).await;
    *systems.refused.lock() = "paid";
    systems.commit(&failing, ("k", "paid"), true).await;
    systems.after(1).await;
    failing.close().await;
    systems.after(10).await;
    assert_eq!(unattended_outboxes(space, &app).await.unwrap(), 1);

    *systems.refused.lock() = "nothing";
    assert_eq!(systems.after(40).await, ["paid"]);
    heir.close().await;
    last.close().await;
    systems.after(700).await;
    assert_eq!(unattended_outboxes(space, &app).await.unwrap(), 0);
}
