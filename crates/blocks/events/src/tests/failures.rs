//! Retries, panics and timeouts.

use super::{LONG, Recorder, Setup, numbers, options, subscribe};
use crate::{Consumer, Delivery, Filter, SubscribeOptions, Verdict};
use outrigger_kernel::{BoxFuture, World};
use outrigger_resilience::{Backoff, Retry};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

#[tokio::test(start_paused = true)]
async fn a_failed_message_is_retried_after_its_backoff_and_blocks_no_other() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["bad", "1", "2"]).await;

    let recorder = Recorder::new(&setup, |seen| {
        if seen.text == "bad" && seen.attempt < 3 {
            Verdict::retry("not yet")
        } else {
            Verdict::Ack
        }
    });
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    let seen = recorder.count(5).await;
    let attempts = recorder.attempts();
    let attempts: Vec<(&str, u32)> = attempts.iter().map(|(text, n)| (&**text, *n)).collect();
    assert_eq!(attempts, [("bad", 1), ("1", 1), ("2", 1), ("bad", 2), ("bad", 3)]);

    for pair in [(0, 3), (3, 4)] {
        assert_eq!(seen[pair.1].at.since(seen[pair.0].at), Duration::from_secs(1));
    }
    assert_eq!(seen[0].delivery, seen[4].delivery, "one message, one id");
    setup.pass(LONG).await;
    assert_eq!(recorder.texts().len(), 5);
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn pauses_follow_the_backoff() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["bad"]).await;

    let recorder = Recorder::new(&setup, |_| Verdict::retry("never"));
    let backoff = Backoff::Exponential {
        initial: Duration::from_secs(2),
        max: Duration::from_secs(6),
        factor: 2.0,
        randomization: 0.0,
    };
    let retry = Retry { backoff, max_retries: Some(4), ..Retry::default() };
    let asked = SubscribeOptions { retry, ..options("t", "g") };
    let _handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(LONG).await;

    let seen = recorder.count(5).await;
    let pauses: Vec<u64> =
        seen.windows(2).map(|pair| pair[1].at.since(pair[0].at).as_secs()).collect();
    assert_eq!(pauses, [2, 4, 6, 6]);
    assert_eq!(seen.len(), 5, "without a dead-letter topic it is dropped");
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
    assert_eq!(broker.stats().await.unwrap()[0].groups[0].dispatch.dropped, 1);
}

#[tokio::test(start_paused = true)]
async fn endless_failures_do_not_starve_new_messages() {
    let setup = Setup::new();
    let broker = setup.broker();
    let texts: Vec<String> = (0..50).map(|n| format!("bad{n}")).collect();
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let recorder = Recorder::new(&setup, |seen| {
        if seen.text.starts_with("bad") { Verdict::retry("never") } else { Verdict::Ack }
    });
    let backoff = Backoff::Constant { delay: Duration::ZERO };
    let retry = Retry { backoff, max_retries: None, ..Retry::default() };
    let handle =
        subscribe(&broker, SubscribeOptions { retry, ..options("t", "g") }, &recorder).await;
    recorder.count(500).await;

    let before = recorder.texts().len();
    setup.publish(&broker, "t", &["1", "2", "3"]).await;
    recorder.until(|seen| seen.iter().any(|seen| seen.text == "3")).await;
    assert!(recorder.texts().len() < before + 100);
    handle.stop(LONG).await;
}

/// Panics, times out or returns too few verdicts, in turn.
struct FaultyConsumer {
    turn: AtomicUsize,
    good: Arc<Recorder>,
}

impl Consumer for FaultyConsumer {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        match self.turn.fetch_add(1, Ordering::SeqCst) {
            0 => panic!("before there is a future"),
            1 => Box::pin(async { panic!("{}", "inside the future".to_owned()) }),
            2 => Box::pin(std::future::pending()),
            3 => Box::pin(async { Vec::new() }),
            4 => Box::pin(async { vec![Verdict::retry("as asked"), Verdict::Ack, Verdict::Ack] }),
            _ => self.good.deliver(batch),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn panics_and_timeouts_are_failed_attempts() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a"]).await;
    let good = Recorder::acks(&setup);
    let unruly = FaultyConsumer { turn: AtomicUsize::new(0), good: Arc::clone(&good) };
    let mut asked = options("t", "g");
    asked.retry.max_retries = None;
    asked.delivery_timeout = Some(Duration::from_secs(30));

    let handle = broker.subscribe(asked, Arc::new(unruly)).await.unwrap();
    let seen = good.count(1).await;
    assert_eq!(seen[0].attempt, 6);
    assert_eq!(seen[0].at.since(outrigger_kernel::Mono(0)), Duration::from_secs(5 + 30));
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn there_is_no_delivery_timeout_by_default() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["slow"]).await;

    let world = Arc::clone(&setup.world);
    let recorder = Recorder::slow(&setup, move |_| {
        let work = world.sleep(LONG / 2);
        async move {
            work.await;
            Verdict::Ack
        }
    });

    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(LONG).await;
    assert_eq!(recorder.texts(), ["slow"]);
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn thousands_of_failing_messages_block_no_later_ones() {
    let setup = Setup::new();
    let broker = setup.broker();
    for _ in 0..2 {
        broker.publish("t", vec![super::message("bad"); 6_000], setup.soon()).await.unwrap();
    }
    setup.publish(&broker, "t", &["good"]).await;

    let recorder = Recorder::new(&setup, |seen| {
        if seen.text == "bad" { Verdict::retry("never") } else { Verdict::Ack }
    });
    let mut asked = SubscribeOptions { max_in_flight: 64, ..options("t", "g") };
    asked.retry.max_retries = None;
    asked.retry.backoff = Backoff::Constant { delay: LONG };
    let _handle = subscribe(&broker, asked, &recorder).await;
    recorder.until(|seen| seen.last().is_some_and(|seen| seen.text == "good")).await;
}

#[tokio::test(start_paused = true)]
async fn too_many_failed_messages_hold_back_new_ones() {
    let mut setup = Setup::new();
    setup.settings.parked_max = 10;
    setup.settings.window_messages = 4;
    let broker = setup.broker();
    let texts = super::numbers(100);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let well = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let inner = Arc::clone(&well);
    let recorder = Recorder::new(&setup, move |_| {
        if inner.load(Ordering::SeqCst) { Verdict::Ack } else { Verdict::retry("not well") }
    });
    let mut asked = options("t", "g");
    asked.retry.max_retries = None;
    asked.retry.backoff = Backoff::Constant { delay: Duration::from_secs(60) };
    let handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(Duration::from_secs(59)).await;
    assert!(recorder.texts().len() <= 14, "{:?}", recorder.texts());

    well.store(true, Ordering::SeqCst);
    recorder.until(|seen| seen.iter().any(|seen| seen.text == "99")).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

/// Eight messages are in flight each time; one of them crashes the consumer, which fails all eight.
#[tokio::test(start_paused = true)]
async fn only_the_poison_message_is_dead_lettered() {
    let setup = Setup::new();
    let broker = setup.broker();
    let deaths = Arc::new(tokio::sync::watch::Sender::new(0));
    let died = Arc::clone(&deaths);
    let world = Arc::clone(&setup.world);
    let consumer = Recorder::slow(&setup, move |seen| {
        let died = Arc::clone(&died);
        let kills = seen.text == "3";
        let mut death = died.subscribe();
        let works = world.sleep(Duration::from_millis(5));
        async move {
            let reason = "gone".to_owned();
            if kills {
                died.send_modify(|count| *count += 1);
                return Verdict::Crash { reason };
            }
            tokio::select! {
                _ = death.changed() => Verdict::Crash { reason },
                () = works => Verdict::Ack,
            }
        }
    });

    let mut options = SubscribeOptions { max_in_flight: 8, ..options("t", "g") };
    options.dead_letter_topic = Some("dead".to_owned());
    options.retry.max_retries = Some(1_000);

    let _handle = subscribe(&broker, options, &consumer).await;
    let all = numbers(100);
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    setup.publish(&broker, "t", &all).await;
    setup.pass(LONG).await;
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
    assert_eq!(*deaths.borrow(), 3);

    let letters = broker.dead_letters("dead", &Filter::default(), 10).await.unwrap().letters;
    let data = broker.payload(&letters[0]).await.unwrap();
    let letters: Vec<_> = letters.iter().map(|l| (&data[..], &*l.notes.cause)).collect();
    assert_eq!(letters, [(&b"3"[..], "crashed")]);
}

#[tokio::test(start_paused = true)]
async fn a_suspect_that_hangs_keeps_the_others_waiting_only_for_a_while() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a", "b"]).await;

    let recorder = Recorder::slow(&setup, |seen| {
        let is_first = seen.attempt == 1;
        async move {
            if is_first {
                Verdict::Crash { reason: "gone".to_owned() }
            } else {
                std::future::pending().await
            }
        }
    });

    let _handle = subscribe(
        &broker,
        crate::SubscribeOptions { max_in_flight: 2, ..options("t", "g") },
        &recorder,
    )
    .await;
    let seen = recorder.count(4).await;
    assert_eq!(seen[3].at.since(seen[2].at).as_secs(), 30);
}
