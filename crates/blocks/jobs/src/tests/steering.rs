//! Pauses, requested runs, backfills and windows of jobs.

use super::{Setup, every};
use crate::{
    FailurePolicy, JobsBlock, Missed, NewJob,
    tables::Steering,
    timetable::{Backfill, Order, SkipReason},
};
use outrigger_kernel::World;
use outrigger_server::recovery::Recovery;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

impl Setup {
    async fn order(&self, order: Order) {
        self.jobs.order("a", &order).await.unwrap();
    }

    async fn steering(&self) -> Steering {
        self.jobs.get_steered("a").await.unwrap().1
    }

    /// Takes the times that the calls so far were for, in seconds since the start.
    fn times(&self) -> Vec<u64> {
        let times = std::mem::take(&mut *self.app.times.lock());
        times.into_iter().map(|time| time - self.start).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_skips_times_for_good_and_outlasts_an_overwrite() {
    let setup = Setup::new();
    let _processes = [setup.process(), setup.process()];
    let job = || NewJob { missed: Some(Missed::All), ..every("TZ=UTC */10 * * * * *") };
    setup.add("a", job()).await;
    setup.app.takes.store(4, Relaxed);
    setup.pass(12).await;

    // The call of second 10 is in progress.
    setup.order(Order::Pause(String::new())).await;
    setup.pass(13).await;
    setup.add("a", job()).await;
    setup.pass(30).await;
    assert_eq!(setup.times(), [10]);
    setup.order(Order::Resume).await;
    setup.pass(20).await;
    assert_eq!(setup.times(), [60, 70]);
    let skipped = setup.steering().await.controls.skipped;
    assert_eq!((skipped[0].count, skipped[0].reason()), (Some(3), SkipReason::Paused));
}

#[tokio::test(start_paused = true)]
async fn a_requested_run_is_retried_and_leaves_the_jobs_own_time_alone() {
    let setup = Setup::new();
    let _process = setup.process();
    setup.add("a", setup.at(100)).await;
    setup.pass(5).await;
    *setup.app.fails.lock() = (1, false);
    setup.order(Order::Run).await;
    setup.order(Order::Run).await;
    setup.pass(200).await;
    assert_eq!(setup.times(), [5, 5, 100]);
    assert_eq!(setup.count().await, 0);
    assert!(setup.jobs.steerings("").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_backfill_yields_to_the_jobs_own_times_and_survives_a_change_of_process() {
    let setup = Setup::new();
    setup.pass(55).await;
    let first = setup.process();
    let text = "TZ=UTC */10 * * * * *";
    setup.add("a", every(text)).await;
    setup.app.takes.store(3, Relaxed);

    let range = setup.time(10).unwrap()..=setup.time(40).unwrap();
    setup.order(Order::Backfill(Backfill::plan(text, *range.end(), &range, 1).unwrap())).await;
    setup.pass(4).await;
    first.cancel();
    let _second = setup.process();
    setup.pass(19).await;
    let times = setup.times();
    assert_eq!(times[..3], [10, 20, 60]);

    let mut sorted = times;
    sorted.sort_unstable();
    assert_eq!(sorted, [10, 20, 30, 40, 60, 70]);
    assert_eq!(setup.steering().await.controls.backfill.unwrap().run, 4);
}

#[tokio::test(start_paused = true)]
async fn a_window_makes_up_for_the_recent_times_only() {
    let setup = Setup::new();
    let job = NewJob { missed: Some(Missed::All), ..every("TZ=UTC 0 * * * * *") };
    let window = Some(Duration::from_secs(150));
    setup.jobs.add_within(setup.app.world.wall(), "a", (job, window), false).await.unwrap();
    setup.pass(6 * 60 + 10).await;
    let _process = setup.process();
    setup.pass(10).await;
    assert_eq!(setup.times(), [240, 300, 360]);
}

#[tokio::test(start_paused = true)]
async fn a_paused_job_still_expires() {
    let setup = Setup::new();
    let _process = setup.process();
    setup.add("a", NewJob { ends: setup.time(30), ..every("@every 10s") }).await;
    setup.order(Order::Pause(String::new())).await;
    setup.pass(40).await;
    assert_eq!((setup.times().len(), setup.count().await), (0, 0));
    assert!(setup.jobs.steerings("").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failing_extra_call_yields_to_the_jobs_own_times_and_to_a_pause() {
    let setup = Setup::new();
    setup.pass(61).await;
    let _process = setup.process();
    let text = "TZ=UTC 0 * * * * *";
    let failure_policy = Some(FailurePolicy { retries: None, pause_ms: 25_000 });
    setup.add("a", NewJob { failure_policy, ..every(text) }).await;
    *setup.app.fails.lock() = (usize::MAX, false);
    let range = setup.time(60).unwrap()..=setup.time(60).unwrap();
    setup.order(Order::Backfill(Backfill::plan(text, *range.end(), &range, 1).unwrap())).await;
    setup.pass(64).await;
    assert_eq!(setup.times(), [60, 60, 60, 120]);

    setup.order(Order::Pause(String::new())).await;
    setup.order(Order::Run).await;
    setup.pass(200).await;
    assert_eq!(setup.times(), [125, 60]);
    assert_eq!(setup.steering().await.controls.requested_ms, None);

    *setup.app.fails.lock() = (0, false);
    setup.order(Order::Resume).await;
    setup.pass(5).await;
    assert_eq!(setup.times(), [120, 60]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_repeats_no_backfill_no_requested_run_and_no_window() {
    let setup = Setup::new();
    setup.pass(130).await;
    let text = "TZ=UTC 0 * * * * *";
    let job = NewJob { missed: Some(Missed::All), ..every(text) };
    let window = Some(Duration::from_hours(1));
    setup.jobs.add_within(setup.app.world.wall(), "a", (job, window), false).await.unwrap();
    let range = setup.time(60).unwrap()..=setup.time(120).unwrap();
    setup.order(Order::Backfill(Backfill::plan(text, *range.end(), &range, 1).unwrap())).await;
    setup.order(Order::Run).await;
    setup.pass(120).await;

    JobsBlock.suspend(&setup.jobs.space).await.unwrap();
    let _process = setup.process();
    setup.pass(60).await;
    assert_eq!(setup.times(), [300]);
    let skipped = setup.steering().await.controls.skipped;
    assert_eq!((skipped[0].count, skipped[0].reason()), (Some(2), SkipReason::Restored));
}
