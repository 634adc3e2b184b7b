//! Tests of the choice of times. They count in minutes since 1970.

use super::{Backfill, CatchUp, Controls, Order, OrderError, SkipReason};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::Schedule;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
const EVERY_TEN: &str = "TZ=UTC */10 * * * *";

fn at(minute: u64) -> Wall {
    Wall(minute * MINUTE_MS)
}

fn first_to_run(controls: &mut Controls, catch_up: CatchUp, next: u64, now: u64) -> u64 {
    let schedule = Schedule::parse(EVERY_TEN).unwrap();
    controls.first_to_run(&schedule, catch_up, at(next), at(now)).unwrap().0 / MINUTE_MS
}

fn skipped(controls: &Controls) -> Vec<(u64, Option<u64>, SkipReason)> {
    controls.skipped.iter().map(|it| (it.first_ms / MINUTE_MS, it.count, it.reason())).collect()
}

#[test]
fn a_window_includes_its_oldest_time() {
    let window = CatchUp::Within(Duration::from_secs(30 * 60));
    let mut controls = Controls::default();
    assert_eq!(first_to_run(&mut controls, window, 10, 100), 70);
    assert_eq!(skipped(&controls), [(10, Some(6), SkipReason::Missed)]);
    assert_eq!(first_to_run(&mut controls, CatchUp::Once, 10, 100), 10);
}

#[test]
fn the_times_of_a_pause_are_one_range_however_they_are_reached() {
    let mut controls = Controls::default();
    controls.obey(&Order::Pause("first".to_owned()), at(15)).unwrap();
    controls.obey(&Order::Pause("again".to_owned()), at(25)).unwrap();
    assert_eq!(first_to_run(&mut controls, CatchUp::All, 20, 26), 30);
    controls.obey(&Order::Resume, at(55)).unwrap();
    controls.obey(&Order::Resume, at(75)).unwrap();
    assert_eq!(first_to_run(&mut controls, CatchUp::All, 30, 80), 60);
    assert_eq!(skipped(&controls), [(20, Some(4), SkipReason::Paused)]);
}

#[test]
fn years_of_missed_times_are_not_counted() {
    let mut controls = Controls::default();
    let window = CatchUp::Within(Duration::from_secs(60));
    assert_eq!(first_to_run(&mut controls, window, 10, 5_000_005), 5_000_010);
    assert_eq!(skipped(&controls), [(10, None, SkipReason::Missed)]);
}

#[test]
fn a_backfill_has_both_ends_of_its_range_and_the_phase_of_an_interval() {
    let times = |text, known: Wall, since, until| {
        let mut backfill = Backfill::plan(text, known, &(at(since)..=at(until)), 1)?;
        let mut times = Vec::new();
        while let Some(time_ms) = backfill.next_ms {
            times.push(time_ms / MINUTE_MS);
            backfill.count_run();
        }
        assert_eq!(backfill.run, backfill.times);
        Ok::<_, OrderError>(times)
    };
    assert_eq!(times(EVERY_TEN, at(0), 10, 30), Ok(vec![10, 20, 30]));
    assert_eq!(times("@every 10m", Wall(at(903).0 + 437), 13, 33), Ok(vec![13, 23, 33]));
    assert_eq!(times("@every 10m", at(3), 14, 33), Ok(vec![23, 33]));
    assert_eq!(times(EVERY_TEN, at(0), 11, 19), Err(OrderError::NoTimes));
    assert_eq!(times(EVERY_TEN, at(0), 30, 10), Err(OrderError::NoTimes));
    assert_eq!(times("@every 0s", at(0), 10, 30), Err(OrderError::NoTimes));
    assert_eq!(times("@every 1s", at(0), 0, 1_000), Err(OrderError::TooManyTimes));
}

#[test]
fn a_repeated_backfill_goes_on_and_another_one_is_refused() {
    let order =
        |until| Order::Backfill(Backfill::plan(EVERY_TEN, at(0), &(at(10)..=until), 1).unwrap());
    let mut controls = Controls::default();
    controls.obey(&order(at(30)), at(99)).unwrap();
    controls.backfill.as_mut().unwrap().count_run();
    controls.obey(&order(at(30)), at(99)).unwrap();
    assert_eq!(controls.backfill_time(), Some(at(20)));
    assert_eq!(controls.obey(&order(at(40)), at(99)), Err(OrderError::Backfilling));
    controls.obey(&Order::CancelBackfill, at(99)).unwrap();
    controls.obey(&order(at(40)), at(99)).unwrap();
    assert_eq!(controls.backfill_time(), Some(at(10)));
}
