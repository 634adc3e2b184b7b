//! Two processes publish at ten times the rate of a consumer, with each choice.

use super::{SECOND, limit, limited, send};
use crate::{
    Broker, PublishError, Verdict,
    tests::{Recorder, Setup, options, subscribe},
};
use futures_util::future::join;
use outrigger_kernel::World;
use std::{sync::Arc, time::Duration};

const LIMIT: u64 = 50;
const HANDLING: Duration = Duration::from_millis(100);
const FLOOD: Duration = Duration::from_secs(30);
/// What the other process publishes between two measurements, rounded up.
const OVERSHOOT: u64 = 10;

/// Publishes for the time of the flood, and returns what was accepted. It checks all along that the topic stays within `stored_max`.
async fn flood(setup: &Setup, broker: &Broker, name: &str, stored_max: u64) -> Vec<String> {
    let end = setup.world.mono().plus(FLOOD);
    let mut accepted = Vec::new();
    while setup.world.mono() < end {
        let text = format!("{name}{}", accepted.len());
        match send(setup, broker, &text).await {
            Ok(()) => accepted.push(text),
            Err(error) => assert!(matches!(error, PublishError::TopicFull(_)), "{error}"),
        }
        let stored = broker.topic_stats("t").await.unwrap().unwrap().stored;
        assert!(stored <= stored_max, "{stored} are stored");
        setup.pass(HANDLING / 5).await;
    }
    accepted
}

#[tokio::test(start_paused = true)]
async fn the_topic_stays_bounded_and_loses_only_what_it_counts() {
    for choice in ["refuse", "wait", "dropOldest"] {
        let setup = Setup::new();
        let first = limited(&setup, &format!("t: maxEvents={LIMIT}, whenFull={choice}"));
        let world = Arc::clone(&setup.world);
        let recorder = Recorder::slow(&setup, move |_| {
            let world = Arc::clone(&world);
            async move {
                world.sleep(HANDLING).await;
                Verdict::Ack
            }
        });
        let _handle = subscribe(&first, options("t", "g"), &recorder).await;
        setup.pass(SECOND).await;
        let second = setup.broker();
        limit(&second, "ads", "");

        let drops = choice == "dropOldest";
        let stored_max = LIMIT + if drops { 2 * OVERSHOOT } else { OVERSHOOT };
        let (mut accepted, others) =
            join(flood(&setup, &first, "a", stored_max), flood(&setup, &second, "b", stored_max))
                .await;
        accepted.extend(others);
        let during_flood = recorder.texts().len();
        assert!(during_flood >= 290, "{choice}: the consumer got only {during_flood}");
        setup.pass(FLOOD).await;

        let mut delivered = recorder.texts();
        let stats = first.topic_stats("t").await.unwrap().unwrap();
        assert_eq!((stats.stored, stats.groups[0].lag), (0, 0), "{choice}");
        if drops {
            assert_eq!(accepted.len(), 3_000);
            let lost = (accepted.len() - delivered.len()) as u64;
            assert_eq!(stats.dropped, lost, "{stats:?}");
            assert!(lost >= 2_500, "only {lost} were skipped");
        } else {
            accepted.sort();
            delivered.sort();
            assert_eq!((delivered, stats.dropped), (accepted, 0), "{choice}");
        }
    }
}
