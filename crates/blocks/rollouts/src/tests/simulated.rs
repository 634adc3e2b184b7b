//! Simulated rollouts: the real decisions, on ten pieces of work a second. `OUTRIGGER_SEEDS` sets how many of each case.
//!
//! The seed chooses the plan and a rare kind of work, which is a hundredth of the traffic.

use super::{MINUTE, plan, reports};
use crate::{
    counts::{Kind, Source},
    progress::Next,
    tables::{Phase, Rollout},
};
use outrigger_calls::WorkKind;
use outrigger_kernel::Wall;
use outrigger_resilience::sticky_key;
use std::time::Duration;

const SOURCES: [Source; 7] = [
    Source::Work(WorkKind::Calls),
    Source::Event(1),
    Source::Work(WorkKind::SagaSteps),
    Source::Work(WorkKind::Jobs),
    Source::Work(WorkKind::Activities),
    Source::Work(WorkKind::Actors),
    Source::Work(WorkKind::Bindings),
];

/// One piece of work.
#[derive(Clone, Copy)]
struct Piece {
    is_new: bool,
    is_rare: bool,
    minute: u64,
}

/// The chance that a piece fails, and its usual time in milliseconds.
type Release = fn(Piece) -> (f64, f64);

fn run(release: Release, seed: u64) -> Rollout {
    let canary = plan(&[(5.0, 5), (25.0, 5), (50.0, 5)]);
    let mut rollout = match seed % 4 {
        2 => Rollout { bake_ms: 0, ..canary },
        3 => plan(&[(0.0, 1)]),
        _ => canary,
    };
    let rare = SOURCES[seed as usize % SOURCES.len()];
    let common = SOURCES[usize::from(rare == SOURCES[0])];
    let mut all = reports(0, 0);
    let mut drawn = seed << 32;
    let mut draw = || {
        drawn += 1;
        (sticky_key(&drawn.to_le_bytes()) >> 11) as f64 / (1_u64 << 53) as f64
    };
    for now in (1..1_200 * MINUTE).step_by(500) {
        let mut has_failed = false;
        for _ in 0..5 {
            let is_rare = draw() < 0.01;
            let source = if is_rare { rare } else { common };
            let stays = rollout.phase() == Phase::Stepping
                && matches!(source, Source::Work(it) if !Kind::Work(it).is_drawn());
            let is_new = draw() * 100.0 < rollout.percent() && !stays;
            let (chance, millis) = release(Piece { is_new, is_rare, minute: now / MINUTE });
            let is_failure = draw() < chance;
            let took = Duration::from_secs_f64(millis * -(1.0 - draw()).ln() / 1_000.0);
            all[usize::from(is_new)]
                .counts
                .change(source, |it| it.record(Wall(now), Some(took), is_failure));
            has_failed |= is_failure && is_new;
        }

        // Only a failure of the new version can tip the test of failures.
        if has_failed || now % 5_000 == 1 {
            all.iter_mut().for_each(|it| it.ready_ms = now);
            if let Next::Become(next) = rollout.next(&rollout.seen(&all), Wall(now), None, true) {
                all = reports(next.round, 0);
                rollout = *next;
            }
        }
        if !rollout.is_running() {
            return rollout;
        }
    }
    panic!("seed {seed} has not ended: {rollout:?}");
}

/// The share of the rollouts that are rolled back.
fn rolled_back(case: &str, release: Release) -> f64 {
    let seeds: u64 = std::env::var("OUTRIGGER_SEEDS").map_or(28, |it| it.parse().unwrap());
    let ends = Vec::from_iter((0..seeds).map(|seed| run(release, seed)));
    let count = ends.iter().filter(|it| it.phase() == Phase::RolledBack).count();
    let minutes = ends.iter().map(|it| it.since_ms).sum::<u64>() / seeds / MINUTE;
    eprintln!("{case}: {count} of {seeds} were rolled back; {minutes} minutes on average");
    count as f64 / seeds as f64
}

#[test]
fn a_good_release_stays() {
    assert!(rolled_back("good", |_| (0.005, 20.0)) < 0.005);
}

#[test]
fn a_good_release_outlasts_outages_in_its_steps_and_while_it_bakes() {
    let release = |it: Piece| {
        if matches!(it.minute, 3..5 | 12 | 20..23) { (0.4, 300.0) } else { (0.005, 20.0) }
    };
    assert!(rolled_back("good, with outages", release) < 0.005);
}

#[test]
fn a_release_that_fails_a_twentieth_of_its_common_work_is_rolled_back() {
    assert_eq!(
        rolled_back("bad at common work", |it| (
            if it.is_new && !it.is_rare { 0.05 } else { 0.001 },
            20.0
        )),
        1.0
    );
}

#[test]
fn so_is_one_that_fails_a_twentieth_of_its_rare_work() {
    assert!(
        rolled_back("bad at rare work", |it| (
            if it.is_new && it.is_rare { 0.05 } else { 0.001 },
            20.0
        )) >= 0.995
    );
}

#[test]
fn so_is_one_that_is_slow_or_fails_only_while_it_bakes() {
    assert_eq!(rolled_back("slow", |it| (0.001, if it.is_new { 200.0 } else { 20.0 })), 1.0);
    let late = run(|it| (if it.is_new && it.minute > 20 { 0.2 } else { 0.001 }, 20.0), 1);
    assert!(late.cause().contains("calls failed") && late.losers == ["2"], "{late:?}");
}
