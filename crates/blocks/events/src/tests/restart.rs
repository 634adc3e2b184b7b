//! Crashes: the broker is dropped as it stands, and opened again on the same engine.

use super::{LONG, Recorder, Setup, numbers, options, subscribe};
use crate::{SubscribeOptions, Verdict};
use outrigger_resilience::Backoff;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_group_resumes_at_its_cursor() {
    let setup = Setup::new();
    let broker = setup.broker();
    let texts = numbers(300);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    // Every third message is being handled when the crash comes.
    let recorder = Recorder::slow(&setup, |seen| {
        let held = seen.text.parse::<u32>().unwrap() % 3 == 0;
        async move { if held { std::future::pending().await } else { Verdict::Ack } }
    });
    let asked = SubscribeOptions { max_in_flight: 1_000, ..options("t", "g") };
    let handle = subscribe(&broker, asked.clone(), &recorder).await;
    recorder.count(300).await;
    setup.pass(Duration::from_secs(1)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 100);
    drop((handle, broker));

    let broker = setup.broker();
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 100);
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, asked, &recorder).await;
    setup.publish(&broker, "t", &["new"]).await;
    recorder.count(101).await;
    setup.pass(LONG).await;
    let mut held: Vec<String> = texts.into_iter().step_by(3).collect();
    held.push("new".to_owned());
    assert_eq!(recorder.texts(), held);
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

/// After the first crash the broker reads only a few of the unfinished messages: the remaining acknowledged runs must
/// survive the second crash.
#[tokio::test(start_paused = true)]
async fn acknowledgements_above_the_floor_survive_several_crashes() {
    let mut setup = Setup::new();
    setup.settings.window_messages = 4;
    let broker = setup.broker();
    let texts = numbers(300);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let is_held = |text: &str| text.parse::<u32>().unwrap() % 30 == 0;
    let recorder = Recorder::slow(&setup, move |seen| {
        let held = is_held(&seen.text);
        async move { if held { std::future::pending().await } else { Verdict::Ack } }
    });
    let asked = SubscribeOptions { max_in_flight: 1_000, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    recorder.count(300).await;
    setup.pass(Duration::from_secs(1)).await;
    drop((handle, broker));

    let broker = setup.broker();
    let recorder = Recorder::slow(&setup, |seen| {
        let last = seen.text == "60";
        async move { if last { std::future::pending().await } else { Verdict::Ack } }
    });
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(3).await;
    setup.pass(Duration::from_secs(1)).await;
    assert_eq!(recorder.texts(), ["0", "30", "60"]);
    drop((handle, broker));

    let broker = setup.broker();
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 8);
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(LONG).await;
    assert_eq!(recorder.texts(), ["60", "90", "120", "150", "180", "210", "240", "270"]);
    assert!(handle.stop(LONG).await.settled);
}

#[tokio::test(start_paused = true)]
async fn attempts_and_pauses_survive() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["bad"]).await;
    let mut asked = options("t", "g");
    asked.retry.backoff = Backoff::Constant { delay: Duration::from_secs(100) };

    let failing = Recorder::new(&setup, |_| Verdict::retry("not yet"));
    let handle = subscribe(&broker, asked.clone(), &failing).await;
    let first = failing.count(1).await;
    setup.pass(Duration::from_secs(40)).await;
    drop((handle, broker));
    let broker = setup.broker();
    let recorder = Recorder::new(&setup, |_| Verdict::retry("still not"));
    let _handle = subscribe(&broker, asked, &recorder).await;
    let again = recorder.count(1).await;
    assert_eq!(again[0].attempt, 2);

    let pause = again[0].at.since(first[0].at);
    assert_eq!(pause, Duration::from_secs(100), "the rest of the pause, not a new one");
    recorder.count(3).await;
    setup.pass(LONG).await;
    assert_eq!(recorder.texts().len(), 3, "four attempts in all");
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_jumps_back_lengthens_no_pause() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["bad"]).await;
    let failing = Recorder::new(&setup, |_| Verdict::retry("not yet"));
    let handle = subscribe(&broker, options("t", "g"), &failing).await;
    failing.count(1).await;
    setup.pass(Duration::from_millis(10)).await;
    drop((handle, broker));
    setup.world.jump_wall(-1_000 * 60 * 60 * 24 * 365);

    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    let start = outrigger_kernel::World::mono(&*setup.world);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    let seen = recorder.count(1).await;
    assert!(seen[0].at.since(start) <= Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn messages_in_flight_are_redelivered_uncounted() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a"]).await;
    for _ in 0..5 {
        let broker = setup.broker();
        let stuck = Recorder::slow(&setup, |_| std::future::pending());
        let _handle = subscribe(&broker, options("t", "g"), &stuck).await;
        assert_eq!(stuck.count(1).await[0].attempt, 1);
    }

    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(1).await;
    assert!(handle.stop(LONG).await.settled);
}

#[tokio::test(start_paused = true)]
async fn registration_outlives_everything() {
    let setup = Setup::new();
    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    drop(subscribe(&broker, options("t", "g"), &recorder).await);
    drop(broker);
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a", "b"]).await;
    // The group has no consumers, for longer than a topic without groups would keep anything.
    setup.pass(setup.settings.retention * 2).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (2, 2));
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(2).await;
}
