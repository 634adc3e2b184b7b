//! Single decisions of a rollout. Whole rollouts are in `simulated`.

mod simulated;

use crate::{
    counts::Source,
    progress::Next,
    store::Rollouts,
    tables::{Counts, Outcomes, Phase, Report, Rollout, Step},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Space, memory::Memory};
use std::time::Duration;

const MINUTE: u64 = 60_000;

fn plan(steps: &[(f64, u64)]) -> Rollout {
    let steps = steps
        .iter()
        .map(|(percent, minutes)| Step { percent: *percent, duration_ms: Some(minutes * MINUTE) })
        .collect();
    Rollout {
        version: "2".to_owned(),
        steps,
        bake_ms: 10 * MINUTE,
        outcomes_min: 200,
        ready_within_ms: 10 * MINUTE,
        ..Rollout::default()
    }
}

fn reports(round: u64, ready_ms: u64) -> [Report; 2] {
    ["1", "2"].map(|version| Report {
        round,
        version: version.to_owned(),
        ready_ms,
        has_worker: Some(false),
        ..Report::default()
    })
}

#[test]
fn a_version_without_a_ready_instance_goes_back_unless_the_store_was_unavailable() {
    let stepping = Rollout { phase: Phase::Stepping.into(), is_absent: true, ..plan(&[(5.0, 5)]) };
    let next = |rollout: &Rollout, at, is_steady| match rollout.next(
        &rollout.seen(&reports(0, at)[..1]),
        Wall(at),
        None,
        is_steady,
    ) {
        Next::Become(it) => Some(it.phase()),
        Next::Wait(_) => None,
    };

    assert_eq!(
        [
            next(&stepping, 59_000, true),
            next(&stepping, MINUTE, false),
            next(&stepping, MINUTE, true)
        ],
        [None, None, Some(Phase::RolledBack)]
    );
    assert_eq!(
        [9, 10].map(|it| next(&plan(&[(5.0, 5)]), it * MINUTE, true)),
        [None, Some(Phase::RolledBack)]
    );
}

/// A step of ten minutes after 200 seconds, in which `is_ready` says when the old and the new version are.
fn after_absences(is_ready: impl Fn(u64) -> [bool; 2]) -> Rollout {
    let mut rollout = Rollout { phase: Phase::Stepping.into(), ..plan(&[(5.0, 10)]) };
    let mut all = reports(0, 0);
    for second in 1..200 {
        let ready = all.iter_mut().zip(is_ready(second)).filter(|(_, is_ready)| *is_ready);
        ready.for_each(|(report, _)| report.ready_ms = second * 1_000);
        if let Next::Become(next) =
            rollout.next(&rollout.seen(&all), Wall(second * 1_000), None, true)
        {
            rollout = *next;
        }
    }
    rollout
}

#[test]
fn a_crash_loop_goes_back_and_one_restart_or_an_outage_of_both_only_takes_time() {
    assert!(after_absences(|at| [true, at % 18 < 8]).cause().ends_with("3 times"));
    let restarted = after_absences(|at| [true, !(20..40).contains(&at)]);
    assert_eq!((restarted.phase(), restarted.since_ms), (Phase::Stepping, 40_000));
    let outage = after_absences(|at| [!(20..120).contains(&at), !(18..125).contains(&at)]);
    assert_eq!(outage.phase(), Phase::Stepping);
}

#[test]
fn a_step_waits_for_outcomes_and_a_page_ends_it() {
    let stepping = Rollout { phase: Phase::Stepping.into(), ..plan(&[(5.0, 5)]) };
    let now = Wall(60 * MINUTE);
    let seen = stepping.seen(&reports(0, now.0));
    assert_eq!(
        stepping.next(&seen, now, None, true),
        Next::Wait("calls or events: 2 has had 0 of 200".to_owned())
    );
    assert!(
        matches!(stepping.next(&seen, now, Some("it burns"), true), Next::Become(it) if it.cause().ends_with("pages: it burns"))
    );
}

/// What follows a last step in which the new version has had these calls, and the old one 200 good ones.
fn verdict(new: impl Fn(&mut Outcomes), ready_ms: [u64; 2]) -> Option<(Phase, String)> {
    let rollout = Rollout { phase: Phase::Stepping.into(), bake_ms: 0, ..plan(&[(50.0, 1)]) };
    let mut all = reports(0, 0);
    for (report, ready_ms) in all.iter_mut().zip(ready_ms) {
        report.ready_ms = ready_ms;
        let count = if ready_ms > 0 { 200 } else { 0 };
        (0..count).for_each(|_| {
            report.counts.calls.record(Wall(1), Some(Duration::from_millis(20)), false)
        });
    }

    new(&mut all[1].counts.calls);
    match rollout.next(&rollout.seen(&all), Wall(MINUTE), None, true) {
        Next::Become(it) => Some((it.phase(), it.cause().to_owned())),
        Next::Wait(_) => None,
    }
}

#[test]
fn a_version_that_hangs_has_died_or_fails_alone_does_not_win() {
    let open = |seconds| {
        move |it: &mut Outcomes| (0..40).for_each(|_| it.record_open(Duration::from_secs(seconds)))
    };
    assert_eq!(verdict(open(1), [MINUTE; 2]).unwrap().0, Phase::Done);
    assert!(verdict(open(20), [MINUTE; 2]).unwrap().1.contains("had not ended after 5 s"));
    assert_eq!(verdict(|it| it.record_open(Duration::from_secs(20)), [MINUTE; 2]), None);
    assert_eq!(
        verdict(|it| it.record_open(Duration::from_secs(300)), [MINUTE; 2]).unwrap().0,
        Phase::RolledBack
    );
    assert_eq!(verdict(|_| (), [MINUTE, MINUTE - 1_000]), None);
    assert_eq!(verdict(|_| (), [0, MINUTE]).unwrap().0, Phase::Done);
    assert_eq!(verdict(|it| it.failed = 200, [0, MINUTE]).unwrap().0, Phase::RolledBack);
}

#[test]
fn a_few_failures_begin_a_check_and_one_that_divides_nothing_ends() {
    let next = |phase: Phase, outcomes: [(u64, u64); 2]| {
        let mut rollout = Rollout { phase: phase.into(), ..plan(&[(0.0, 1)]) };
        if phase == Phase::Checking {
            rollout.earlier.calls = Outcomes { count: 5, failed: 5, ..Outcomes::default() };
        }
        let mut all = reports(0, MINUTE);
        all.iter_mut()
            .zip(outcomes)
            .for_each(|(it, own)| (it.counts.calls.count, it.counts.calls.failed) = own);
        let Next::Become(next) = rollout.next(&rollout.seen(&all), Wall(MINUTE), None, true) else {
            return phase;
        };
        next.phase()
    };
    assert_eq!(next(Phase::Baking, [(0, 0), (5, 5)]), Phase::Checking);

    let ends = [[(0, 0), (300, 0)], [(0, 0), (300, 300)], [(300, 0), (0, 0)], [(9, 0), (0, 0)]]
        .map(|it| next(Phase::Checking, it));
    assert_eq!(ends, [Phase::Baking, Phase::RolledBack, Phase::RolledBack, Phase::Checking]);
}

#[test]
fn a_slow_version_is_checked_although_the_old_one_has_had_few_calls() {
    let with = |rollout: &Rollout, side: usize, count, millis| {
        let mut all = reports(rollout.round, MINUTE);
        let took = Some(Duration::from_millis(millis));
        (0..count).for_each(|_| all[side].counts.calls.record(Wall(1), took, false));
        rollout.seen(&all)
    };
    let stepping = Rollout { phase: Phase::Stepping.into(), ..plan(&[(0.0, 1)]) };
    let baking = stepping.promoted(&with(&stepping, 0, 8, 30), Wall(MINUTE));
    let next = baking.next(&with(&baking, 1, 40, 2_000), Wall(MINUTE), None, true);
    assert!(matches!(&next, Next::Become(it) if it.phase() == Phase::Checking), "{next:?}");
}

#[test]
fn a_topic_of_one_version_neither_hides_failures_nor_counts_as_slow() {
    // Each is a topic, its failures among 300 events, and their milliseconds.
    let counts = |topics: &[(u32, u64, u64)]| {
        let mut counts = Counts::default();
        for (&(topic, failed, millis), at) in
            topics.iter().flat_map(|it| (0..300).map(move |at| (it, at)))
        {
            counts.change(Source::Event(topic), |it| {
                it.record(Wall(1), Some(Duration::from_millis(millis)), at < failed)
            });
        }
        counts
    };

    let is_worse = |new, old| {
        let rollout = plan(&[(50.0, 1)]);
        let mut all = reports(0, 0);
        all[0].counts = counts(old);
        all[1].counts = counts(new);
        rollout.trials(&rollout.seen(&all)).iter().any(|it| it.worse_now().is_some())
    };
    let plain = &[(1, 0, 10)];
    assert!(!is_worse(&[(1, 0, 10), (2, 0, 1_000)], plain));
    assert!(is_worse(&[(1, 0, 10), (2, 100, 10)], plain));
    assert!(is_worse(&[(1, 60, 10)], &[(1, 0, 10), (2, 150, 10)]));
}

#[test]
fn baking_begins_again_after_a_reboot_of_all() {
    let baking = Rollout { phase: Phase::Baking.into(), ..plan(&[(0.0, 1)]) };
    let next = |first_until| {
        let [_, mut first] = reports(0, first_until);
        let [_, mut second] = reports(0, 11 * MINUTE);
        (first.counts.calls.count, second.started_ms) = (200, 10 * MINUTE);
        baking.next(&baking.seen([&second, &first]), Wall(11 * MINUTE), None, false)
    };
    assert_eq!(next(MINUTE), Next::Wait("540 s more".to_owned()));
    assert!(matches!(next(10 * MINUTE), Next::Become(_)));
}

#[test]
fn a_replaced_version_comes_before_one_that_has_failed() {
    let after = |before: &Rollout, version: &str, old: &str| Rollout {
        phase: Phase::Baking.into(),
        version: version.to_owned(),
        old: vec![old.to_owned()],
        ..before.clone()
    };
    let failed = after(&Rollout::default(), "2", "1").rolled_back(String::new(), Wall(0));
    let won = after(&failed, "3", "1").promoted(&Default::default(), Wall(0));
    let last = after(&won, "4", "3").rolled_back(String::new(), Wall(0));
    assert_eq!(["3", "1", "2", "4"].map(|it| last.rank(it)), [0, 2, 3, 4]);
}

#[tokio::test]
async fn the_report_of_an_absent_instance_outlasts_the_note_of_its_absence() {
    let world = outrigger_sim::SimWorld::new(1);
    let rollouts = Rollouts(Space::new(Memory::new(world.clone()), world));
    let app = Default::default();
    let stepping = plan(&[(5.0, 5)]);
    let absent = Rollout { is_absent: true, ..stepping.clone() };
    rollouts.replace(&app, None, Some(&stepping)).await.unwrap();
    rollouts.report(&app, 7, &reports(0, MINUTE)[1]).await.unwrap();
    rollouts.replace(&app, Some(&stepping), Some(&absent)).await.unwrap();
    assert!(rollouts.read(&app).await.unwrap().unwrap().1.new.is_ready(Wall(MINUTE)));
}

#[test]
fn a_version_that_appears_meanwhile_is_held_back() {
    let rollout =
        Rollout { phase: Phase::Stepping.into(), old: vec!["1".to_owned()], ..plan(&[(10.0, 5)]) };
    let third = Report { version: "3".to_owned(), ..Report::default() };
    let Next::Become(next) = rollout.next(&rollout.seen([&third]), Wall(1), None, false) else {
        panic!("it waits")
    };
    assert_eq!(["1", "2", "3"].map(|it| next.rank(it)), [0, 1, 2]);
    assert!(next.rolled_back(String::new(), Wall(2)).rank("3") > 0);
}

#[test]
fn a_version_without_a_worker_does_not_win() {
    let baking = Rollout { phase: Phase::Baking.into(), bake_ms: 0, ..plan(&[(0.0, 1)]) };
    let next = |now| {
        let [mut old, mut new] = reports(0, now);
        old.counts.change(Source::Work(outrigger_calls::WorkKind::Activities), |it| {
            it.record(Wall(1), None, false)
        });
        old.has_worker = Some(true);
        new.has_worker = Some(false);
        baking.next(&baking.seen([&old, &new]), Wall(now), None, true)
    };
    assert_eq!(next(MINUTE / 2), Next::Wait("a worker of workflows at 2".to_owned()));
    assert!(matches!(next(MINUTE), Next::Become(it) if it.cause().contains("no worker")));
}

#[test]
fn work_without_a_baseline_has_to_end_once_before_the_version_wins() {
    let baking = Rollout { phase: Phase::Baking.into(), bake_ms: 0, ..plan(&[(0.0, 1)]) };
    let now = Wall(60 * MINUTE);
    let next = |all: &[Report; 2]| baking.next(&baking.seen(all), now, None, true);
    let long = Duration::from_secs(1_800);
    for source in [Source::Work(outrigger_calls::WorkKind::Jobs), Source::Event(1)] {
        let mut all = reports(0, now.0);
        all[1].counts.change(source, |it| it.record_open(long));
        assert!(matches!(next(&all), Next::Wait(it) if it.starts_with("the end of the first")));
        all[1].counts.change(source, |it| it.record(now, Some(long), false));
        assert!(matches!(next(&all), Next::Become(it) if it.phase() == Phase::Done));
    }
}
