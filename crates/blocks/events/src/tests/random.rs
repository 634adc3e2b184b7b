//! The at-least-once guarantee, under random consumers and crashes.
//!
//! Every message whose publish was answered is delivered at least once to every group; once its acknowledgement is
//! durable it is never delivered to that group again; and in the end every message was acknowledged, or lies in the
//! dead-letter topic, and nothing is left.

use super::{
    LONG, Recorder, Setup,
    claim_check::Blobs,
    faulty_engine::{Fault, FaultyEngine},
    message, options, subscribe,
};
use crate::{Batch, Broker, NewMessage, SubscribeOptions, Verdict};
use outrigger_resilience::{Backoff, Retry};
use parking_lot::Mutex;
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// One step of a simulation.
#[derive(Clone, Debug)]
enum Step {
    /// A bulk is published.
    Publish(usize),
    /// A consumer joins one of two groups.
    Join { group: usize, max_in_flight: u32, batch: bool },
    /// The oldest consumer leaves, with this many seconds of grace.
    Leave(u64),
    /// Time passes.
    Pass(u64),
    /// The executor runs for this many rounds, without time passing.
    Run(usize),
    /// Everything in memory is lost.
    Crash,
    /// The store becomes full, or has room again.
    Full(bool),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1..40_usize).prop_map(Step::Publish),
        4 => (0..2_usize, 1..8_u32, any::<bool>())
            .prop_map(|(group, max_in_flight, batch)| Step::Join { group, max_in_flight, batch }),
        1 => (0..5_u64).prop_map(Step::Leave),
        3 => (1..3_000_u64).prop_map(Step::Pass),
        3 => (0..60_usize).prop_map(Step::Run),
        2 => Just(Step::Crash),
        1 => any::<bool>().prop_map(Step::Full),
    ];
    proptest::collection::vec(step, 1..40)
}

const GROUPS: [&str; 2] = ["g0", "g1"];

/// The deliveries and verdicts of all consumers, across restarts of the broker.
#[derive(Default)]
struct History {
    /// By group and text: how often delivered.
    delivered: BTreeMap<(usize, String), usize>,
    /// By group: acknowledged, and known to be committed.
    final_: BTreeSet<(usize, String)>,
    wrong: Vec<String>,
}

/// A consumer whose verdicts depend on the message's number, the attempt and a seed: some messages are never accepted,
/// some need several attempts, some take long, some make it panic.
fn flaky(setup: &Setup, history: &Arc<Mutex<History>>, group: usize, seed: u64) -> Arc<Recorder> {
    let history = Arc::clone(history);
    let world = Arc::clone(&setup.world);
    Recorder::slow(setup, move |seen| {
        let key = (group, seen.text.clone());
        {
            let mut history = history.lock();
            *history.delivered.entry(key.clone()).or_default() += 1;
            if history.final_.contains(&key) {
                history.wrong.push(format!("{key:?} was delivered after it was settled"));
            }
        }

        let number: u64 = seen.text.parse().unwrap();
        let dice = number.wrapping_mul(31).wrapping_add(u64::from(seen.attempt) * 7 + seed) % 20;
        let world = Arc::clone(&world);
        async move {
            if number % 17 == 3 {
                return Verdict::retry("never");
            }
            match dice {
                0..3 => Verdict::retry("this time not"),
                3 => Verdict::drop("unwanted"),
                4..8 => {
                    outrigger_kernel::World::sleep(&*world, Duration::from_millis(dice * 100))
                        .await;
                    Verdict::Ack
                }
                8 => std::future::pending().await,
                _ => Verdict::Ack,
            }
        }
    })
}

fn asked(group: usize, max_in_flight: u32, batch: bool) -> SubscribeOptions {
    let backoff = Backoff::exponential(Duration::from_millis(50), Duration::from_secs(2));
    SubscribeOptions {
        max_in_flight,
        batch: batch.then_some(Batch { max_messages: 5, max_wait: Duration::from_millis(20) }),
        retry: Retry { backoff, max_retries: Some(6), ..Retry::default() },
        dead_letter_topic: Some(format!("dead-{group}")),
        delivery_timeout: Some(Duration::from_secs(3)),
        ..SubscribeOptions::new("t", GROUPS[group])
    }
}

async fn play(steps: Vec<Step>, seed: u64) {
    let mut setup = Setup::seeded(seed);
    setup.settings.window_messages = 4;
    let history = Arc::new(Mutex::new(History::default()));
    let mut published = 0;
    let faulty = FaultyEngine::over(&setup);

    // With one seed in eight, messages of two digits and more travel by reference.
    let blobs = Arc::<Blobs>::default();
    let threshold = if seed.is_multiple_of(8) { 1 } else { 9 };
    let open =
        || blobs.serve(Broker::open(faulty.space(&setup), "b", setup.settings.clone()), threshold);
    let mut broker = open();
    let mut handles = std::collections::VecDeque::new();
    for group in 0..2 {
        // Registered, so that everything published from now on is theirs.
        drop(subscribe(&broker, asked(group, 1, false), &Recorder::acks(&setup)).await);
    }

    for (index, step) in steps.into_iter().enumerate() {
        match step {
            Step::Publish(count) => {
                let texts = published..published + count;
                let message =
                    |n: usize| NewMessage { urgent: n % 5 == 2, ..message(&n.to_string()) };
                let messages = texts.map(message).collect();
                if broker.publish("t", messages, setup.soon()).await.is_ok() {
                    published += count;
                }
            }
            Step::Full(full) => faulty.set(if full { Fault::NoRoom } else { Fault::None }),
            Step::Join { group, max_in_flight, batch } => {
                let consumer = flaky(&setup, &history, group, seed + index as u64);
                let options = asked(group, max_in_flight, batch);
                let handle = subscribe(&broker, options, &consumer).await;
                handles.push_back((handle, group, consumer));
            }
            Step::Leave(grace) => {
                if let Some((handle, group, consumer)) = handles.pop_front() {
                    assert!(handle.stop(Duration::from_secs(grace)).await.settled);
                    // Durable, so from here on no consumer of the group may see these again.
                    let acked = consumer.acked.lock().clone();
                    history.lock().final_.extend(acked.into_iter().map(|text| (group, text)));
                }
            }
            Step::Pass(ms) => setup.pass(Duration::from_millis(ms)).await,
            Step::Run(rounds) => {
                for _ in 0..rounds {
                    tokio::task::yield_now().await;
                }
            }
            Step::Crash => {
                handles.clear();
                drop(broker);
                broker = open();
            }
        }
    }

    // In the end there is room, and every consumer takes its time and succeeds.
    faulty.set(Fault::None);
    handles.clear();
    for group in 0..2 {
        let consumer = flaky(&setup, &history, group, seed);
        let handle = subscribe(&broker, asked(group, 50, false), &consumer).await;
        handles.push_back((handle, group, consumer));
    }

    setup.pass(Duration::from_secs(600)).await;
    for (handle, _, _) in handles {
        assert!(handle.stop(LONG).await.settled);
    }
    settled(&setup, &broker, &history, published).await;
    assert_eq!(blobs.count(), 0);
}

/// Checks the final state of a simulation.
async fn settled(setup: &Setup, broker: &Broker, history: &Mutex<History>, published: usize) {
    for (group, name) in GROUPS.iter().enumerate() {
        if published > 0 {
            assert_eq!(setup.lag(broker, "t", name).await.0, 0, "{name}");
        }

        let dead = Recorder::acks(setup);
        let handle = subscribe(broker, options(&format!("dead-{group}"), "d"), &dead).await;
        setup.pass(Duration::from_secs(60)).await;
        handle.stop(LONG).await;
        let dead: Vec<String> = dead.texts();
        let unique: BTreeSet<&String> = dead.iter().collect();
        assert_eq!(
            unique.len(),
            dead.len(),
            "the memory engine never leaves the outcome of a commit unknown"
        );

        for number in 0..published {
            let key = (group, number.to_string());
            let history = history.lock();
            assert!(history.delivered.contains_key(&key), "{key:?} was never delivered");
            if number % 17 == 3 {
                assert!(unique.contains(&key.1), "{key:?} is not among the dead letters");
            }
        }
    }

    let before = history.lock().delivered.clone();
    // Everything is settled: a consumer that comes now gets nothing.
    for (group, name) in GROUPS.iter().enumerate() {
        history.lock().final_.extend((0..published).map(|n| (group, n.to_string())));
        let consumer = flaky(setup, &Arc::new(Mutex::new(History::default())), group, 0);
        let _handle = subscribe(broker, asked(group, 5, false), &consumer).await;
        setup.pass(Duration::from_secs(60)).await;
        assert_eq!(consumer.texts(), Vec::<String>::new(), "{name}");
    }
    let history = history.lock();
    assert_eq!(before, history.delivered);
    assert!(history.wrong.is_empty(), "{:?}", history.wrong);
}

proptest! {
    #[test]
    fn at_least_once_and_never_after_the_last_acknowledgement(steps in steps(), seed in 0..1_000_u64) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(play(steps, seed));
    }
}
