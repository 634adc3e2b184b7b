//! A stored event that a broker never takes, with an error that an outage gives too.

use super::{Setup, message, numbers};
use crate::{
    AnyBroker, DeadLetterAction, External, ExternalBroker, Filter, NewMessage, PublishError,
    Reader, Relay, StoredIn, SubscribeError,
    outbox::{Cipher, CipherError},
    relay::REFUSED_TOPIC,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, World};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

const MINUTE: Duration = Duration::from_secs(60);

/// A broker that fails with one error for each batch that has a message which begins with `failing`.
struct Vague {
    error: PublishError,
    failing: Mutex<&'static str>,
    got: Mutex<Vec<String>>,
}

impl ExternalBroker for Vague {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let failing = *self.failing.lock();
            if messages.iter().any(|one| one.data.starts_with(failing.as_bytes())) {
                return Err(self.error.clone());
            }
            let text = |one: NewMessage| String::from_utf8(one.data.to_vec()).unwrap();
            self.got.lock().extend(messages.into_iter().map(text));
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

fn status() -> PublishError {
    PublishError::Status { code: 2, why: "no reason".to_owned() }
}

fn all_errors() -> [PublishError; 4] {
    let why = || "no reason".to_owned();
    [
        status(),
        PublishError::Unknown(why()),
        PublishError::Unavailable(why()),
        PublishError::Full(why()),
    ]
}

/// Stores a payload backwards.
struct Reversing;

impl Cipher for Reversing {
    fn encrypt(&self, plain: &[u8]) -> Result<Option<Bytes>, CipherError> {
        self.decrypt(plain).map(Some)
    }

    fn decrypt(&self, stored: &[u8]) -> Result<Bytes, CipherError> {
        Ok(stored.iter().rev().copied().collect())
    }
}

struct Rig {
    setup: Setup,
    remote: Arc<Vague>,
    to: AnyBroker,
    relay: Relay,
}

impl Rig {
    fn new(error: PublishError, failing: &'static str) -> Self {
        Self::with_cipher(error, failing, None)
    }

    fn with_cipher(
        error: PublishError,
        failing: &'static str,
        cipher: Option<Arc<dyn Cipher>>,
    ) -> Self {
        let setup = Setup::new();
        let remote = Arc::new(Vague { error, failing: Mutex::new(failing), got: Mutex::default() });
        let external = External::new(Arc::clone(&remote) as _, Arc::clone(&setup.world) as _, "");
        let to = AnyBroker::External(external.with_store(setup.space(), "app/b"));
        let relay =
            Relay::start_with_cipher(setup.broker(), ("app", "t"), to.clone(), cipher).unwrap();
        Self { setup, remote, to, relay }
    }

    async fn commit(&self, key: &str, texts: &[impl AsRef<str>]) {
        let keyed = |text: &str| NewMessage { key: key.to_owned(), ..message(text) };
        let messages = Vec::from_iter(texts.iter().map(|text| keyed(text.as_ref())));
        self.setup.space().write(self.relay.plan(messages).await.unwrap()).await.unwrap();
    }

    /// What is published after `time` more.
    async fn after(&self, time: Duration) -> Vec<String> {
        self.setup.pass(time).await;
        self.remote.got.lock().clone()
    }

    async fn dead_letters(&self) -> usize {
        let store = self.to.dead_letter_store().unwrap();
        store.dead_letters(REFUSED_TOPIC, &Filter::default(), 99).await.unwrap().letters.len()
    }

    fn fail_for(&self, failing: &'static str) {
        *self.remote.failing.lock() = failing;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outbox_sets_the_event_aside_until_it_is_redriven() {
    for error in all_errors() {
        let grace_period = if error == status() { MINUTE } else { MINUTE * 15 };
        let rig = Rig::new(error, "bad");
        rig.commit("k", &["first", "bad", "behind"]).await;
        rig.setup.pass(Duration::from_secs(2)).await;
        rig.commit("j", &["other", "another"]).await;
        let mut published = rig.after(MINUTE / 2).await;
        published.sort();
        assert_eq!(published, ["another", "first", "other"]);
        assert_eq!(rig.dead_letters().await, 0);

        assert_eq!(rig.after(grace_period).await[3..], ["behind"]);
        assert_eq!(rig.dead_letters().await, 1);
        rig.fail_for("nothing");
        let redrive =
            DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
        rig.to.settle_dead_letters(REFUSED_TOPIC, &Filter::default(), 9, &redrive).await.unwrap();
        assert_eq!(rig.after(MINUTE).await[3..], ["behind", "bad"]);
    }
}

#[tokio::test(start_paused = true)]
async fn several_such_events_without_a_key_are_all_set_aside() {
    let rig = Rig::new(status(), "bad");
    rig.commit("", &["bad 1", "bad 2", "bad 3", "good 1", "good 2"]).await;
    assert_eq!(rig.after(MINUTE * 2).await, ["good 1", "good 2"]);
    assert_eq!(rig.dead_letters().await, 3);
}

#[tokio::test(start_paused = true)]
async fn an_outage_keeps_the_order_and_makes_no_dead_letter() {
    for error in all_errors() {
        for key in ["", "k"] {
            let rig = Rig::new(error.clone(), "");
            let texts = numbers(250);
            rig.commit(key, &texts).await;
            rig.setup.pass(MINUTE * 20).await;
            rig.fail_for("nothing");
            assert_eq!(rig.after(MINUTE).await, texts, "{error:?}, {key:?}");
            assert_eq!(rig.dead_letters().await, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_sets_no_encrypted_event_aside() {
    let rig = Rig::with_cipher(status(), "", Some(Arc::new(Reversing)));
    let texts = numbers(250);
    rig.commit("k", &texts).await;
    rig.setup.pass(MINUTE * 20).await;
    let queued = rig.to.outgoing().unwrap().queued_keys("t", ["k"].into()).await.unwrap();
    assert!(queued.is_empty());
    rig.fail_for("bad");
    assert_eq!(rig.after(MINUTE).await, texts);

    rig.commit("k", &["bad", "behind"]).await;
    rig.commit("j", &["other"]).await;
    assert_eq!(rig.after(MINUTE * 2).await[250..], ["other", "behind"]);
    assert_eq!(rig.dead_letters().await, 1);
}

#[tokio::test(start_paused = true)]
async fn other_keys_go_on_behind_a_long_run_of_its_key() {
    let rig = Rig::new(status(), "bad");
    rig.commit("k", &["bad"]).await;
    let behind = numbers(250);
    rig.commit("k", &behind).await;
    rig.commit("j", &["other"]).await;
    assert_eq!(rig.after(MINUTE * 5 / 2).await, ["other"]);
    assert_eq!(rig.after(MINUTE * 2).await[1..], behind);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_event_holds_up_no_other_key() {
    let rig = Rig::new(status(), "bad");
    let not_before = Some(rig.setup.world.wall().plus(Duration::from_secs(1)));
    let delayed =
        |(key, text): (&str, &str)| NewMessage { key: key.to_owned(), not_before, ..message(text) };
    let messages = [("a", "bad"), ("a", "behind"), ("b", "other")].map(delayed);
    rig.to.publish("t", messages.into(), rig.setup.soon()).await.unwrap();
    assert_eq!(rig.after(MINUTE / 2).await, ["other"]);
    assert_eq!(rig.after(MINUTE).await, ["other", "behind"]);
    assert_eq!(rig.dead_letters().await, 1);
}

/// As the announcements of workflows are.
#[tokio::test(start_paused = true)]
async fn an_event_that_is_relayed_alone_is_given_up_only_while_the_broker_takes_others() {
    let rig = Rig::new(status(), "bad");
    let relay = async |text: &str| {
        rig.setup.pass(MINUTE).await;
        rig.to.relay("t", &[message(text)], StoredIn::Runtime).await[0].is_ok()
    };
    for _ in 0..5 {
        assert!(!relay("bad").await);
    }
    assert!(relay("other").await);
    assert!(!relay("bad").await);

    rig.fail_for("");
    assert!(!relay("in an outage").await);
    assert!(!relay("bad").await);
    rig.fail_for("bad");
    assert!(relay("in an outage").await);
    assert!(relay("bad").await);
    assert_eq!(rig.dead_letters().await, 1);
}
