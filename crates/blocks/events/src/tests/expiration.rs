//! Events with an `expiration` attribute, for consumers that drop them when it has passed.

use super::{
    LONG, Recorder, Setup,
    claim_check::Blobs,
    external::{Log, external},
    message, options,
};
use crate::{AnyBroker, DeadLetterAction, Filter, SubscribeOptions, Verdict, envelope::Envelope};
use outrigger_kernel::World;
use outrigger_work::planted::{Bug, PLANTED};
use std::{sync::Arc, time::Duration};

const PAST: &str = r#"{"specversion":"1.0","id":"past","expiration":"2001-01-01T00:00:00Z"}"#;
/// Fails while it is valid.
const FUTURE: &str = r#"{"specversion":"1.0","id":"future","expiration":"2999-01-01T00:00:00Z"}"#;
/// Not a CloudEvent.
const CARD: &str = r#"{"id": "card", "expiration": "2001-01-01T00:00:00Z"}"#;

/// What the consumer of the dead-letter topic gets, and what the first consumer gets after a redrive.
async fn given_up(setup: &Setup, broker: AnyBroker) -> [Vec<String>; 2] {
    let world = Arc::clone(&setup.world);
    let app = Recorder::new(setup, move |seen| {
        let event = Envelope::parse(seen.text.as_bytes()).unwrap();
        match event.has("expiration") {
            true if event.is_expired(world.wall()) => Verdict::drop("expired"),
            true => Verdict::retry("failed"),
            false => Verdict::Ack,
        }
    });

    let asked = SubscribeOptions { dead_letter_topic: Some("dead".into()), ..options("t", "g") };
    let _app = broker.subscribe(asked, Arc::clone(&app) as _).await.unwrap();
    let inspector = Recorder::new(setup, |_| Verdict::Ack);
    let store = broker.dead_letter_store().unwrap();
    store.keep_handled(crate::KeepHandled { time: LONG, ..Default::default() });

    let _dead = broker.subscribe(options("dead", "g"), Arc::clone(&inspector) as _).await.unwrap();
    let events = [PAST, CARD, FUTURE].map(message).to_vec();
    broker.publish("t", events, setup.soon()).await.unwrap();
    inspector.count(3).await;
    setup.pass(Duration::from_secs(1)).await;

    let before = app.texts().len();
    let mut dead = inspector.texts();
    let delay = Duration::ZERO;
    let pause = Duration::ZERO;
    let redrive = DeadLetterAction::Redrive { delay, pause, data: None };
    broker.settle_dead_letters("dead", &Filter::default(), 10, &redrive).await.unwrap();
    app.count(before + 3).await;
    let mut redriven = app.texts()[before..before + 3].to_vec();
    dead.sort();
    redriven.sort();
    [dead, redriven]
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_does_not_expire_nor_does_it_after_a_redrive() {
    let event = |id| format!(r#"{{"specversion":"1.0","id":"{id}"}}"#);
    let expected = vec![CARD.to_owned(), event("future"), event("past")];
    for (bug, kind) in [None, Some(Bug::ExpireDeadLetters)]
        .into_iter()
        .flat_map(|bug| ["embedded", "claim check", "external"].map(|kind| (bug, kind)))
    {
        PLANTED.set(bug);
        let setup = Setup::new();
        let broker = match (kind, external(&Log::new(&setup, 0))) {
            ("external", AnyBroker::External(broker)) => {
                AnyBroker::External(broker.with_store(setup.space(), "app/b"))
            }
            ("claim check", _) => Arc::new(Blobs::default()).serve(setup.broker(), 1).into(),
            _ => setup.broker().into(),
        };
        for got in given_up(&setup, broker).await {
            assert_eq!(got == expected, bug.is_none(), "{kind}: {got:?}");
        }
    }
}
