//! What a subscription to an external broker adds to the list of problems.

use super::{Log, Recorder, Setup, external, options, publish, subscribe};
use crate::Verdict;
use outrigger_kernel::{StorageName, World};
use std::{sync::Arc, time::Duration};

#[tokio::test(start_paused = true)]
async fn a_failing_and_a_hanging_message_are_problems_until_they_are_handled() {
    let setup = Setup::new();
    let broker = external(&Log::new(&setup, 0));
    let world = Arc::clone(&setup.world);
    let recorder = Recorder::slow(&setup, move |seen| {
        let takes = world.sleep(Duration::from_secs(if seen.text == "slow" { 90 } else { 0 }));
        let fails = seen.text == "bad" && seen.attempt < 70;
        async move {
            takes.await;
            if fails { Verdict::retry("status 500") } else { Verdict::Ack }
        }
    });

    let mut asked = options("t", "g");
    (asked.retry.max_retries, asked.max_in_flight) = (None, 10);
    let _handle = subscribe(&broker, asked, &recorder).await;
    publish(&setup, &broker, &["bad", "slow", "slow"].map(str::to_owned)).await;

    let after = async |millis| {
        setup.pass(Duration::from_millis(millis)).await;
        let found = crate::api::external_problems::of_broker(
            &broker,
            "b",
            &StorageName::from_text("shop"),
            setup.world.wall(),
        );
        found.into_iter().map(|one| one.what).collect::<Vec<_>>()
    };
    assert_eq!(after(1_500).await, [""; 0]);
    assert_eq!(after(1_000).await, ["the event 0 of b/t has failed 3 times in the group g"]);
    assert_eq!(
        after(60_000).await,
        [
            "the group g of b/t is over a minute behind",
            "the event 0 of b/t has failed 63 times in the group g"
        ]
    );
    assert_eq!(after(30_000).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_cannot_read_is_a_problem_until_it_can() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let recorder = Recorder::slow(&setup, |_| async { Verdict::Ack });
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;

    for (is_up, seconds, kinds) in
        [(false, 20, ""), (false, 20, "subscription-failing"), (true, 41, "")]
    {
        log.set_up(is_up);
        setup.pass(Duration::from_secs(seconds)).await;
        let found = crate::api::external_problems::of_broker(
            &broker,
            "b",
            &StorageName::from_text("shop"),
            setup.world.wall(),
        );
        assert_eq!(found.into_iter().map(|one| one.kind).collect::<String>(), kinds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_waits_out_failures_is_a_problem_while_they_last() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = external(&log);
    let recorder = Recorder::slow(&setup, |_| async { Verdict::Ack });
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;

    for (seconds, causes) in [(35, ""), (5, "no schema"), (41, "")] {
        log.stall.lock().fail(setup.world.wall(), "no schema".to_owned());
        setup.pass(Duration::from_secs(seconds)).await;
        let found = crate::api::external_problems::of_broker(
            &broker,
            "b",
            &StorageName::from_text("shop"),
            setup.world.wall(),
        );
        assert_eq!(found.into_iter().map(|one| one.cause).collect::<String>(), causes);
    }
}
