//! The outbox relay: order and keys of forwarded messages.

use super::{Setup, delayed::Remote, machine::Machine, message, numbers};
use crate::{
    AnyBroker, External, ExternalBroker, NewMessage, PublishError, Reader, Relay, SubscribeError,
    relay::Gate,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_keyspace::Space;
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// A broker with a different latency for each publish, which sometimes fails.
struct Slow {
    world: Arc<SimWorld>,
    got: Mutex<Vec<(String, String)>>,
}

impl ExternalBroker for Slow {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            self.world.sleep(Duration::from_millis(self.world.random() % 300)).await;
            if self.world.random().is_multiple_of(4) {
                return Err(PublishError::Unavailable("it is busy".to_owned()));
            }
            let text = |one: NewMessage| (one.key, String::from_utf8(one.data.to_vec()).unwrap());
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

#[tokio::test(start_paused = true)]
async fn relayed_messages_arrive_in_order_with_their_keys() {
    for seed in 0..20 {
        let setup = Setup::seeded(seed);
        let world = Arc::clone(&setup.world);
        let broker = setup.broker();
        let to = Arc::new(Slow { world, got: Mutex::default() });
        let mut relays = Vec::new();
        // As two runtimes that share a store have them.
        for _ in 0..2 {
            let shared = Arc::clone(&to) as Arc<dyn ExternalBroker>;
            let world = || Arc::clone(&setup.world) as Arc<dyn World>;
            let to = AnyBroker::External(External::new(shared, world(), ""));
            relays.push(Relay::start(Arc::clone(&broker), ("app", "t"), to).unwrap());
        }

        let key = |n| if n % 3 == 0 { "k" } else { "" }.to_owned();
        let sent: Vec<_> = (0..100).map(|n| (key(n), n.to_string())).collect();
        for (n, (key, text)) in sent.iter().enumerate() {
            let one = NewMessage { key: key.clone(), ..message(text) };
            setup.space().write(relays[n % 2].plan(vec![one]).await.unwrap()).await.unwrap();
            setup.pass(Duration::from_millis(setup.world.random() % 50)).await;
        }

        let mut waited = 0;
        while to.got.lock().len() < sent.len() && waited < 1_000 {
            setup.pass(Duration::from_millis(100)).await;
            waited += 1;
        }
        assert_eq!(*to.got.lock(), sent, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn another_process_takes_over_when_the_relaying_one_dies() {
    let machine = Machine::new();
    let world = || Arc::clone(&machine.world) as Arc<dyn World>;
    let to = Arc::new(Slow { world: Arc::clone(&machine.world), got: Mutex::default() });
    let start = async |name: &str| {
        let broker = machine.start(name);
        let space = broker.space().clone();
        let to = AnyBroker::External(External::new(Arc::clone(&to) as _, world(), ""));
        (Relay::start(broker, ("app", "t"), to).unwrap(), space)
    };

    let commit = async |(relay, space): &(Relay, Space), texts: &[String]| {
        let messages = texts.iter().map(|text| message(text)).collect();
        space.write(relay.plan(messages).await.unwrap()).await.unwrap();
    };
    let first = start("a").await;
    let second = start("b").await;
    let texts = numbers(20);
    commit(&second, &texts[..10]).await;
    world().sleep(Duration::from_secs(60)).await;
    machine.kill("a");
    drop(first);
    commit(&second, &texts[10..]).await;
    world().sleep(Duration::from_secs(8)).await;
    let got: Vec<String> = to.got.lock().iter().map(|(_, text)| text.clone()).collect();
    assert_eq!(got, texts);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_relays_messages_stored_without_one_but_not_those_of_the_default() {
    let setup = Setup::new();
    let world = || Arc::clone(&setup.world) as Arc<dyn World>;
    let slow = || Arc::new(Slow { world: Arc::clone(&setup.world), got: Mutex::default() });
    let to =
        |slow: &Arc<Slow>| AnyBroker::External(External::new(Arc::clone(slow) as _, world(), ""));
    let unscoped = setup.broker();
    let of_prod = slow();
    let of_default = slow();
    unscoped.publish("t", vec![message("unscoped")], setup.soon()).await.unwrap();

    let scoped = crate::Broker::open(setup.space(), "prod", setup.settings.clone());
    let mut prod = Relay::start(scoped, ("app", "t"), to(&of_prod)).unwrap();
    prod.adopt(Arc::clone(&unscoped), to(&of_prod));
    setup.pass(Duration::from_secs(20)).await;
    let default = Relay::start(unscoped, ("app", "t"), to(&of_default)).unwrap();
    for (relay, text) in [(&prod, "prod"), (&default, "default")].repeat(4) {
        setup.space().write(relay.plan(vec![message(text)]).await.unwrap()).await.unwrap();
        setup.pass(Duration::from_secs(10)).await;
    }

    let texts = |slow: &Slow| slow.got.lock().iter().map(|it| it.1.clone()).collect::<Vec<_>>();
    assert_eq!(texts(&of_prod), ["unscoped", "prod", "prod", "prod", "prod"]);
    assert_eq!(texts(&of_default), ["default"; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_message_holds_back_only_its_key() {
    let setup = Setup::new();
    let remote = Remote::new(&setup, Duration::ZERO);
    *remote.failing.lock() = "bad";
    let to = AnyBroker::External(remote.open(&setup));
    let relay = Relay::start(setup.broker(), ("app", "t"), to).unwrap();
    let commit = async |key: &str, text: &str| {
        let one = NewMessage { key: key.to_owned(), ..message(text) };
        setup.space().write(relay.plan(vec![one]).await.unwrap()).await.unwrap();
    };
    commit("k", "bad").await;

    // More than the relay takes at once.
    let behind: Vec<_> = (0..250).map(|number| format!("behind {number}")).collect();
    for text in &behind {
        commit("k", text).await;
    }
    setup.pass(Duration::from_secs(5)).await;
    let mut texts = numbers(300);
    for text in &texts {
        commit("j", text).await;
    }
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!(remote.texts(), texts);

    *remote.failing.lock() = "nothing";
    commit("k", "last").await;
    setup.pass(Duration::from_secs(4)).await;
    texts.extend([vec!["bad".to_owned()], behind, vec!["last".to_owned()]].concat());
    assert_eq!(remote.texts(), texts);
}

#[tokio::test(start_paused = true)]
async fn messages_reach_the_broker_of_their_app_also_after_its_topic_has_changed() {
    let setup = Setup::new();
    let broker = setup.broker();
    let remotes = [(); 2].map(|()| Remote::new(&setup, Duration::ZERO));
    let start = async |app: usize, topic| {
        let to = AnyBroker::External(remotes[app].open(&setup));
        Relay::start(Arc::clone(&broker), (&app.to_string(), topic), to).unwrap()
    };
    let first = start(0, "t").await;
    let second = start(1, "t").await;
    *remotes[1].failing.lock() = "t";
    for (relay, text) in [(&first, "0"), (&second, "1")].repeat(3) {
        setup.space().write(relay.plan(vec![message(text)]).await.unwrap()).await.unwrap();
        setup.pass(Duration::from_secs(5)).await;
    }
    drop(second);

    let _second = start(1, "u").await;
    setup.pass(Duration::from_secs(5)).await;
    assert!(remotes[1].texts().is_empty());

    *remotes[1].failing.lock() = "nothing";
    setup.pass(Duration::from_secs(5)).await;
    assert_eq!([remotes[0].texts(), remotes[1].texts()], [["0"; 3], ["1"; 3]]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_stays_refused_becomes_a_dead_letter_that_can_be_edited() {
    use crate::{DeadLetterAction, Filter, relay::REFUSED_TOPIC};
    let setup = Setup::new();
    let remote = Remote::new(&setup, Duration::ZERO);
    *remote.failing.lock() = "bad";
    let to = AnyBroker::External(remote.open(&setup));
    let relay = Relay::start(setup.broker(), ("app", "t"), to.clone()).unwrap();
    let both = ["bad", "behind"].map(|text| NewMessage { key: "k".to_owned(), ..message(text) });
    setup.space().write(relay.plan(both.into()).await.unwrap()).await.unwrap();

    let all = Filter::default();
    let redrive = async |text: &'static str| {
        let letters = to
            .dead_letter_store()
            .unwrap()
            .dead_letters(REFUSED_TOPIC, &all, 9)
            .await
            .unwrap()
            .letters;
        assert_eq!(
            Vec::from_iter(letters.iter().map(|it| (&*it.notes.cause, &*it.notes.topic))),
            [("refused", "t")]
        );

        let paced = DeadLetterAction::Redrive {
            delay: Duration::from_secs(1),
            pause: Duration::ZERO,
            data: Some(text.into()),
        };
        assert_eq!(to.settle_dead_letters(REFUSED_TOPIC, &all, 9, &paced).await.unwrap().moved, 1);
        setup.pass(Duration::from_secs(30)).await;
    };
    setup.pass(Duration::from_secs(8 * 86_400)).await;
    assert_eq!(remote.texts(), ["behind"]);

    redrive("bad").await;
    redrive("fixed").await;
    assert_eq!(remote.texts(), ["behind", "fixed"]);
}

#[tokio::test(start_paused = true)]
async fn a_runtime_that_awaits_subscribers_publishes_nothing_and_holds_up_no_other() {
    const A_WHILE: Duration = Duration::from_secs(10);
    let setup = Setup::new();
    let outbox = setup.broker();
    let start = |gate| {
        let remote = Remote::new(&setup, Duration::ZERO);
        let to = AnyBroker::External(remote.open_behind(&setup, gate));
        let relay = Relay::start(Arc::clone(&outbox), ("app", "t"), to.clone()).unwrap();
        (remote, to, relay)
    };

    let (remote, to, relay) = start(Gate::closed(Duration::ZERO));
    let store_events = async || {
        setup.space().write(relay.plan(vec![message("outbox")]).await.unwrap()).await.unwrap();
        let not_before = Some(setup.world.wall().plus(A_WHILE / 2));
        let delayed = NewMessage { not_before, ..message("delayed") };
        to.publish("t", vec![delayed], setup.soon()).await.unwrap();
        setup.pass(A_WHILE).await;
    };

    let published_by = async |remote: &Remote| {
        setup.pass(A_WHILE).await;
        let mut texts = remote.texts();
        texts.sort();
        texts
    };

    store_events().await;
    assert!(relay.has_messages_from(setup.world.wall()).await.unwrap());
    let running = start(Gate::open());
    assert_eq!(published_by(&running.0).await, ["delayed", "outbox"]);
    drop(running);
    setup.pass(A_WHILE).await;

    store_events().await;
    assert!(published_by(&remote).await.is_empty());
    to.gate().unwrap().opened.cancel();
    assert_eq!(published_by(&remote).await, ["delayed", "outbox"]);
}
