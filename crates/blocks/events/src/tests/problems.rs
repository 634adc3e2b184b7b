//! The problems, gauges and backlog that the store shows.

use super::{Recorder, Setup, message, options, subscribe};
use crate::{
    DeadLetterAction, Filter, NewMessage, Place, Verdict,
    api::{
        problems::{Findings, backlog},
        readers::{LocalReader, Readers},
    },
};
use outrigger_kernel::{StorageName, World};
use outrigger_server::problems::Apps;
use std::{sync::Arc, time::Duration};

fn app(name: &str) -> StorageName {
    StorageName::from_text(name)
}

#[tokio::test(start_paused = true)]
async fn trouble_is_named_until_its_cause_is_gone() {
    let setup = Setup::new();
    let broker = setup.broker();
    let local =
        vec![LocalReader { broker: Arc::clone(&broker), app: app("shop"), group: "g".to_owned() }];
    let readers = Readers { store: Some(setup.space()), local, ..Readers::default() };
    let read = async || Findings::read(&readers, &Apps::default()).await.unwrap();
    let problems = async || read().await.problems(&readers, setup.world.wall());
    let kinds = async || problems().await.into_iter().map(|one| one.kind).collect::<Vec<_>>();

    let mut asked = options("t", "g");
    (asked.retry.max_retries, asked.dead_letter_topic) = (None, Some("dead ones".to_owned()));
    let recorder = Recorder::new(&setup, |seen| match &*seen.text {
        "poison" => Verdict::retry("status 500"),
        "unwanted" => Verdict::drop("no route"),
        _ => Verdict::Ack,
    });
    let handle = subscribe(&broker, asked, &recorder).await;
    let later =
        NewMessage { not_before: Some(setup.world.wall().plus(super::LONG)), ..message("later") };
    broker.publish("t", vec![message("fine"), later], setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(100)).await;
    assert_eq!((problems().await, backlog(&readers, &app("shop")).await), (Vec::new(), Ok(0)));

    let keyed = |text| NewMessage { key: "k".to_owned(), ..message(text) };
    let events = vec![keyed("poison"), keyed("held"), message("unwanted")];
    broker.publish("t", events, setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(1)).await;
    let full = Readers { is_store_full: true, local: readers.local.clone(), ..Readers::default() };
    assert!(
        read().await.problems(&full, setup.world.wall()).iter().any(|it| it.kind == "group-lags")
    );

    setup.pass(Duration::from_secs(99)).await;
    assert_eq!(kinds().await, ["dead-letters", "event-failing", "group-lags"]);
    let found = problems().await;
    assert_eq!(found[0].next, "outrigger dead-letter list b 'dead ones' -a shop");
    assert!(
        found[1].what.ends_with("blocks the key \"k\"") && found[1].cause == "status 500",
        "{found:?}"
    );
    let values: Vec<_> =
        read().await.gauges(setup.world.wall()).iter().map(|one| one.value.round()).collect();
    assert_eq!(values, [2.0, 100.0, 1.0]);

    broker
        .settle_dead_letters("dead ones", &Filter::default(), 10, &DeadLetterAction::Discard)
        .await
        .unwrap();
    drop(handle);
    setup.pass(Duration::from_secs(100)).await;
    assert_eq!(kinds().await, ["event-failing", "no-consumer"]);
    assert_eq!(backlog(&readers, &app("shop")).await, Ok(2));
    assert_eq!(backlog(&readers, &app("other")).await, Ok(0));

    broker.set_paused("t", "g", true).await.unwrap();
    assert_eq!(
        (kinds().await, backlog(&readers, &app("shop")).await),
        (vec!["group-paused".to_owned()], Ok(0))
    );
    let paused_at = outrigger_server::clock::rfc3339(setup.world.wall());
    setup.pass(Duration::from_secs(100)).await;
    broker.set_paused("t", "g", true).await.unwrap();
    assert_eq!(problems().await[0].since, Some(paused_at));
}

#[tokio::test(start_paused = true)]
async fn the_backlog_has_all_redriven_events() {
    let setup = Setup::new();
    let broker = setup.broker();
    let local =
        vec![LocalReader { broker: Arc::clone(&broker), app: app("shop"), group: "g".to_owned() }];
    let readers = Readers { store: Some(setup.space()), local, ..Readers::default() };
    let mut asked = options("t", "g");
    asked.dead_letter_topic = Some("dead".to_owned());

    let handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    for _ in 0..3 {
        broker.publish("t", vec![message("x"); 500], setup.soon()).await.unwrap();
    }
    setup.pass(Duration::from_secs(100)).await;
    drop(handle);
    setup.pass(Duration::from_secs(10)).await;

    let redrive =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    for _ in 0..15 {
        broker.settle_dead_letters("dead", &Filter::default(), 100, &redrive).await.unwrap();
    }
    assert_eq!(backlog(&readers, &app("shop")).await, Ok(1_500));
}

#[tokio::test(start_paused = true)]
async fn a_replay_leaves_overdue_events_overdue_and_makes_no_others_so() {
    let setup = Setup::new();
    let broker = setup.broker();
    let readers = Readers { store: Some(setup.space()), ..Readers::default() };
    let waited = async || {
        let found = Findings::read(&readers, &Apps::default()).await.unwrap();
        found
            .gauges(setup.world.wall())
            .iter()
            .skip(1)
            .step_by(2)
            .map(|it| it.value as u64)
            .collect::<Vec<_>>()
    };

    let recorder = Recorder::new(&setup, |_| Verdict::Ack);
    // This group keeps the events stored.
    subscribe(&broker, options("t", "idle"), &recorder).await.stop(super::LONG).await;

    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    broker.publish("t", vec![message("old")], setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(500)).await;
    handle.stop(super::LONG).await;
    broker.publish("t", vec![message("new")], setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(100)).await;
    for _ in 0..2 {
        assert_eq!(broker.replay("t", "g", &Place::Start).await.unwrap().messages, 2);
        assert_eq!(waited().await, [100, 600]);
    }
}
