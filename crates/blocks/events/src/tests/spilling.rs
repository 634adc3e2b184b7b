//! More messages wait behind a failing one than memory holds.

use super::{Recorder, Setup, message, numbers, options, subscribe};
use crate::{
    Broker, Handling, NewMessage, Place, SubscribeOptions, SubscriptionHandle, Verdict, message_id,
};
use futures_util::FutureExt;
use outrigger_kernel::{Deadline, StorageName, World};
use outrigger_keyspace::Stamp;
use std::{sync::Arc, time::Duration};

const BACKLOG: usize = 300;
const WHILE: Duration = Duration::from_secs(30);

fn for_ever() -> SubscribeOptions {
    let mut asked = SubscribeOptions { max_in_flight: 10, ..options("t", "g") };
    asked.retry.max_retries = None;
    asked
}

/// A group that fails at the first message of a long backlog, and has handled the message of another key after it.
struct Stalled {
    setup: Setup,
    broker: Arc<Broker>,
    stamps: Vec<Stamp>,
    handle: SubscriptionHandle,
}

impl Stalled {
    async fn new() -> Self {
        let (stalled, recorder) = Self::by(Duration::ZERO, Verdict::retry("no")).await;
        assert_eq!(*recorder.acked.lock(), ["other"]);
        stalled
    }

    /// The first message gets `verdict` after this `time`.
    async fn by(time: Duration, verdict: Verdict) -> (Self, Arc<Recorder>) {
        let mut setup = Setup::new();
        setup.settings.window_messages = 4;
        setup.settings.held_max = 10;
        let broker = setup.broker();
        broker.set_component_group(&StorageName::default(), "g");

        let keyed = |text: &String| NewMessage { key: "k".to_owned(), ..message(text) };
        let all = numbers(BACKLOG).iter().map(keyed).chain([message("other")]).collect();
        let stamps = broker.publish("t", all, setup.soon()).await.unwrap();
        let world = Arc::clone(&setup.world);
        let recorder = Recorder::slow(&setup, move |seen| {
            let (time, verdict) = if seen.text == "0" {
                (time, verdict.clone())
            } else {
                (Duration::ZERO, Verdict::Ack)
            };
            Box::pin(world.sleep(time).map(|()| verdict))
        });

        let handle = subscribe(&broker, for_ever(), &recorder).await;
        setup.pass(WHILE).await;
        (Self { setup, broker, stamps, handle }, recorder)
    }

    /// What a consumer gets that succeeds, after a crash.
    async fn rest(self) -> Vec<String> {
        drop((self.broker, self.handle));
        let broker = self.setup.broker();
        let recorder = Recorder::acks(&self.setup);
        let _handle = subscribe(&broker, for_ever(), &recorder).await;
        self.setup.pass(WHILE).await;
        assert_eq!(self.setup.lag(&broker, "t", "g").await, (0, 0));
        recorder.texts()
    }
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_a_failing_key_holds_up_no_other_and_keeps_its_order() {
    let stalled = Stalled::new().await;
    let group = stalled.broker.stats().await.unwrap().remove(0).groups.remove(0);
    assert_eq!((group.lag, group.failed), (BACKLOG as u64, 1));
    assert!(group.dispatch.waiting <= 10);
    let now = Deadline::after(&*stalled.setup.world, Duration::ZERO);
    assert_eq!(
        stalled.broker.wait_for_group(("t", "g"), stalled.stamps[50], now).await,
        Ok(Handling::Behind)
    );
    assert_eq!(stalled.rest().await, numbers(BACKLOG));
}

#[tokio::test(start_paused = true)]
async fn an_operator_skips_only_the_failing_message() {
    let stalled = Stalled::new().await;
    for (index, is_skipped) in [(50, false), (0, true), (0, false)] {
        assert_eq!(
            stalled.broker.skip("t", "g", &message_id(stalled.stamps[index])).await,
            Ok(is_skipped)
        );
    }
    assert_eq!(stalled.rest().await, numbers(BACKLOG)[1..]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_skips_the_backlog_only_at_the_end() {
    for (place, count) in [(Place::End, 1), (Place::Start, BACKLOG)] {
        let stalled = Stalled::new().await;
        stalled.broker.replay("t", "g", &place).await.unwrap();
        assert_eq!(stalled.rest().await, numbers(count));
    }
}

#[tokio::test(start_paused = true)]
async fn erasing_a_key_removes_its_spilled_messages() {
    let stalled = Stalled::new().await;
    stalled.broker.erase_failed("t", "k", stalled.stamps[BACKLOG - 1]).await.unwrap();
    assert_eq!(stalled.rest().await, numbers(BACKLOG)[BACKLOG - 1..]);
}

#[tokio::test(start_paused = true)]
async fn a_renamed_group_gets_the_failing_message_and_its_backlog() {
    let Stalled { setup, broker, handle, .. } = Stalled::new().await;
    drop(handle);
    assert!(setup.lag(&broker, "t", "g").await.1 < 20, "most have left the log");

    let stranger = Recorder::acks(&setup);
    broker.set_component_group(&StorageName::from_text("other"), "its");
    let _stranger = subscribe(
        &broker,
        SubscribeOptions { app: StorageName::from_text("other"), ..options("t", "its") },
        &stranger,
    )
    .await;
    broker.set_component_group(&StorageName::default(), "new");

    let recorder = Recorder::acks(&setup);
    for _start in 0..2 {
        let handle = subscribe(&broker, options("t", "new"), &recorder).await;
        setup.pass(WHILE).await;
        handle.stop(WHILE).await;
    }

    let mut texts = recorder.texts();
    texts.retain(|text| text != "other");
    assert_eq!(texts, numbers(BACKLOG));
    assert_eq!(setup.lag(&broker, "t", "new").await.0, 0);
    assert!(stranger.texts().len() < 20, "another app inherits nothing");
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_hangs_holds_up_only_its_key_and_stays_first_after_a_crash() {
    let (stalled, recorder) = Stalled::by(super::LONG, Verdict::Ack).await;
    assert_eq!(recorder.texts(), ["0", "other"]);
    let group = stalled.broker.stats().await.unwrap().remove(0).groups.remove(0);
    assert_eq!((group.lag, group.failed), (BACKLOG as u64, 0));
    assert_eq!(stalled.rest().await, numbers(BACKLOG));
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_is_handled_once_whenever_its_verdict_comes() {
    for millis in [999, 1_000, 1_001, 1_500, 2_000, 2_001, 5_000] {
        for verdict in [Verdict::Ack, Verdict::drop("no")] {
            let (stalled, recorder) = Stalled::by(Duration::from_millis(millis), verdict).await;
            let mut texts = recorder.texts();
            texts.retain(|text| text != "other");
            assert_eq!(texts, numbers(BACKLOG), "{millis}");
            assert_eq!(stalled.rest().await, numbers(0), "{millis}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_place_within_the_backlog_is_recognised() {
    let stalled = Stalled::new().await;
    for (place, is_within) in [
        (Place::Offset(30), true),
        (Place::Time(outrigger_kernel::Wall(0)), false),
        (Place::End, false),
    ] {
        assert_eq!(stalled.broker.has_spilled_before("t", "g", &place).await, Ok(is_within));
    }
}
