//! Jobs whose calls take time, while apps and processes come and go.

use super::{App, Setup, every};
use crate::{Claim, FailurePolicy, Job, LastCall, Missed, NewJob};
use outrigger_keyspace::Level;
use std::sync::atomic::Ordering::Relaxed;

#[tokio::test(start_paused = true)]
async fn an_interval_does_not_drift_and_calls_do_not_overlap() {
    for (takes, expected) in [(1, [2, 4, 6, 8]), (3, [2, 5, 8, 11])] {
        let setup = Setup::new();
        setup.app.takes.store(takes, Relaxed);
        let _process = setup.process();
        setup.add("a", NewJob { repeats: Some(4), ..every("@every 2s") }).await;
        setup.pass(20).await;
        assert_eq!(setup.calls(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_that_catch_up_take_turns_with_the_others() {
    let setup = Setup::new();
    setup.app.takes.store(1, Relaxed);
    setup.app.calls_max.set(1).unwrap();
    for name in ["a", "b"] {
        setup.add(name, NewJob { missed: Some(Missed::All), ..every("@every 1s") }).await;
    }
    setup.pass(900).await;
    for name in ["x", "y"] {
        setup.add(name, setup.at(900)).await;
    }

    let _process = setup.process();
    setup.pass(10).await;
    let calls = setup.app.calls.lock();
    let names: String = calls.iter().map(|(name, _)| name.as_str()).take(8).collect();
    assert_eq!(names, "abxabyab");
}

#[tokio::test(start_paused = true)]
async fn a_job_ends_with_its_repeats_or_its_lifetime() {
    let setup = Setup::new();
    let _process = setup.process();
    setup.add("a", NewJob { ends: setup.time(3), ..every("@every 1s") }).await;
    setup.add("never", NewJob { ends: setup.time(3), ..every("@every 1h") }).await;
    setup.pass(5).await;
    assert_eq!((setup.calls(), setup.count().await), (vec![1, 2, 3], 0));
    setup.add("b", NewJob { repeats: Some(3), ..every("@every 0s") }).await;
    setup.pass(5).await;
    assert_eq!(setup.calls(), [5, 5, 5]);

    // Neither a retry nor a late call starts after the end.
    *setup.app.fails.lock() = (9, false);
    let failure_policy = Some(FailurePolicy { retries: None, pause_ms: 2_000 });
    setup.add("c", NewJob { ends: setup.time(15), failure_policy, ..setup.at(10) }).await;
    setup.pass(10).await;
    assert_eq!(setup.calls(), [10, 12, 14]);
    setup.app.is_unreachable.store(true, Relaxed);
    setup.add("d", NewJob { ends: setup.time(25), ..setup.at(20) }).await;
    setup.pass(10).await;
    setup.app.is_unreachable.store(false, Relaxed);
    setup.pass(10).await;
    assert_eq!((setup.calls(), setup.count().await), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_counts_from_the_same_moment_as_the_lifetime() {
    let setup = Setup::new();
    let _process = setup.process();
    let new = NewJob { ends: setup.time(4), ..every("@every 2s") };
    setup.pass(1).await;
    setup.jobs.add_as_of(setup.time(0).unwrap(), "a", new, false).await.unwrap();
    setup.pass(9).await;
    assert_eq!(setup.calls(), [2, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_job_waits_for_an_app_that_is_unreachable_or_unhealthy() {
    let setup = Setup::new();
    let _process = setup.process();
    let failure_policy = Some(FailurePolicy { retries: Some(0), pause_ms: 0 });
    setup.app.is_unreachable.store(true, Relaxed);
    setup.add("a", NewJob { failure_policy, ..setup.at(1) }).await;
    setup.pass(20).await;
    setup.app.is_healthy.send_replace(false);
    setup.app.is_unreachable.store(false, Relaxed);
    setup.pass(20).await;
    assert_eq!(setup.jobs.get("a").await.unwrap().last, None);

    setup.app.is_healthy.send_replace(true);
    setup.pass(20).await;
    assert_eq!(setup.calls(), [40]);
}

#[tokio::test(start_paused = true)]
async fn jobs_move_to_another_instance_while_a_long_call_goes_on() {
    for trouble in ["unreachable", "unhealthy", "stopping"] {
        let setup = Setup::new();
        setup.app.takes.store(100, Relaxed);
        let first = setup.process();
        let other = App::new(&setup.app.world);
        setup.add("long", setup.at(1)).await;
        setup.add("later", setup.at(10)).await;
        setup.pass(2).await;

        let _second = setup.process_of(&other);
        match trouble {
            "unreachable" => setup.app.is_unreachable.store(true, Relaxed),
            "unhealthy" => drop(setup.app.is_healthy.send_replace(false)),
            _ => first.cancel(),
        }
        setup.pass(120).await;
        assert_eq!((setup.calls(), setup.calls_of(&other)), (vec![1], vec![10]), "{trouble}");
        assert_eq!(setup.count().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_is_repeated_once_after_a_crash() {
    let setup = Setup::new();
    setup.app.takes.store(100, Relaxed);
    let (_, first) = setup.process_of(&setup.app);
    setup.add("a", NewJob { missed: Some(Missed::None), ..setup.at(1) }).await;
    setup.pass(60).await;
    first.abort();
    let _second = setup.process();
    setup.pass(200).await;
    let calls = setup.calls();
    assert!(matches!(calls[..], [1, 64..=69]), "{calls:?}");
    assert_eq!(setup.count().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_outlives_the_session_of_its_only_process() {
    let setup = Setup::new();
    setup.app.takes.store(100, Relaxed);
    let _process = setup.process();
    setup.add("a", setup.at(1)).await;
    setup.pass(10).await;
    setup.app.world.jump_wall(60_000);
    setup.pass(120).await;
    assert_eq!((setup.calls(), setup.count().await), (vec![1], 0));
}

#[tokio::test(start_paused = true)]
async fn failing_and_hanging_jobs_delay_no_other() {
    for (fails, takes) in [(200, 0), (0, 1_000)] {
        let setup = Setup::new();
        let _process = setup.process();
        *setup.app.fails.lock() = (fails, false);
        setup.app.takes.store(takes, Relaxed);
        let failure_policy = Some(FailurePolicy { retries: None, pause_ms: 600_000 });
        for number in 0..200 {
            setup.add(&number.to_string(), NewJob { failure_policy, ..setup.at(1) }).await;
        }
        setup.add("other", setup.at(5)).await;
        setup.pass(10).await;
        assert_eq!(setup.calls(), [vec![1; 200], vec![5]].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_are_counted_across_restarts_and_the_last_is_shown() {
    let setup = Setup::new();
    *setup.app.fails.lock() = (3, false);
    let failure_policy = Some(FailurePolicy { retries: Some(2), pause_ms: 10_000 });
    setup.add("a", NewJob { failure_policy, due: setup.time(5), ..every("@every 40s") }).await;

    let failed = |attempt, next| (attempt, Some("no"), next);
    let expected = [failed(1, 15), failed(2, 25), failed(3, 45), failed(3, 45), (1, None, 85)];
    for expected in expected {
        let process = setup.process();
        setup.pass(10).await;
        process.cancel();
        let job = setup.jobs.get("a").await.unwrap();
        let next = job.next_time().unwrap().0 / 1_000 - setup.start;
        let LastCall { attempt, failure, .. } = job.last.unwrap();
        assert_eq!((attempt, failure.as_deref(), next), expected);
    }
    assert_eq!(setup.calls(), [5, 15, 25, 45]);
}

#[tokio::test(start_paused = true)]
async fn failures_in_a_row_are_counted_over_all_runs() {
    let setup = Setup::new();
    *setup.app.fails.lock() = (9, false);
    let failure_policy = Some(FailurePolicy { retries: Some(0), pause_ms: 0 });
    setup.add("a", NewJob { failure_policy, due: setup.time(5), ..every("@every 10s") }).await;
    let _process = setup.process();
    setup.pass(30).await;
    let last = setup.jobs.get("a").await.unwrap().last.unwrap();
    assert_eq!((last.failed_in_a_row, last.failing_since_ms / 1_000 - setup.start), (3, 5));
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_touch_the_job_that_replaces_its_own() {
    for is_deleted_first in [false, true] {
        let setup = Setup::new();
        setup.app.takes.store(10, Relaxed);
        let _process = setup.process();
        setup.add("a", setup.at(1)).await;
        setup.pass(5).await;
        if is_deleted_first {
            setup.jobs.delete("a").await.unwrap();
        }
        setup.add("a", setup.at(1)).await;
        setup.pass(8).await;
        assert_eq!((setup.calls(), setup.count().await), (vec![1, 5], 1));

        setup.add("a", every("@every 1s")).await;
        setup.jobs.delete("a").await.unwrap();
        setup.pass(20).await;
        assert_eq!((setup.calls(), setup.count().await), (vec![], 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_has_waited_for_its_turn_is_made_only_if_it_is_still_due() {
    for (case, expected) in [
        ("unchanged", &[46][..]),
        ("deleted", &[]),
        ("replaced", &[10]),
        ("expired", &[]),
        ("missed", &[]),
        ("recurring", &[46, 51]),
    ] {
        let setup = Setup::new();
        setup.app.waits.store(45, Relaxed);
        let _process = setup.process();
        let job = match case {
            "expired" => NewJob { ends: setup.time(20), ..setup.at(1) },
            "missed" => NewJob { missed: Some(Missed::None), ..setup.at(1) },
            "recurring" => NewJob { due: setup.time(1), repeats: Some(2), ..every("@every 10s") },
            _ => setup.at(1),
        };
        setup.add("a", job).await;
        setup.pass(5).await;
        match case {
            "deleted" => assert!(setup.jobs.delete("a").await.unwrap()),
            "replaced" => setup.add("a", setup.at(10)).await,
            _ => {}
        }
        setup.pass(60).await;
        assert_eq!((&setup.calls()[..], setup.count().await), (expected, 0), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_app_without_jobs_commits_nothing() {
    let setup = Setup::new();
    let _process = setup.process();
    setup.add("a", setup.at(1)).await;
    setup.pass(20).await;
    assert_eq!(setup.calls(), [1]);
    let revision =
        async || setup.jobs.space.snapshot(Level::Linearizable).await.unwrap().revision();
    let before = revision().await;
    setup.pass(600).await;
    assert_eq!(revision().await, before);
}

#[test]
fn a_job_whose_time_zone_is_unknown_here_is_kept() {
    let job = Job { schedule: "TZ=Nowhere @daily".to_owned(), ..Job::default() };
    let job = job.when_due(&Claim::default()).unwrap();
    assert_eq!((job.next_ms, job.claim), (60_000, None));
    assert!(job.last.unwrap().failure.unwrap().contains("Nowhere"));
}
