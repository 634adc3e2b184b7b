//! More messages wait behind a failing one than memory holds.

use super::{Recorder, Setup, message, numbers, options, subscribe};
use crate::{
    Broker, Handling, NewMessage, Place, SubscribeOptions, SubscriptionHandle, Verdict, message_id,
};
use outrigger_kernel::Deadline;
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
        let mut setup = Setup::new();
        setup.settings.window_messages = 4;
        setup.settings.held_max = 10;
        let broker = setup.broker();
        let keyed = |text: &String| NewMessage { key: "k".to_owned(), ..message(text) };
        let all = numbers(BACKLOG).iter().map(keyed).chain([message("other")]).collect();
        let stamps = broker.publish("t", all, setup.soon()).await.unwrap();
        let recorder = Recorder::new(&setup, |seen| {
            if seen.text == "0" { Verdict::retry("no") } else { Verdict::Ack }
        });
        let handle = subscribe(&broker, for_ever(), &recorder).await;
        setup.pass(WHILE).await;
        assert_eq!(*recorder.acked.lock().unwrap(), ["other"]);
        Self { setup, broker, stamps, handle }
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
