//! Tests of what a schedule does next. Its times are the multiples of ten seconds.

use super::{Ledger, Overlap, Rules, Schedule, SchedulePolicy, SkipReason, Step, Wall};
use outrigger_jobs::timetable::{Backfill, Order};
use std::time::Duration;

const EVERY_TEN: &str = "TZ=UTC */10 * * * * *";

fn at(second: u64) -> Wall {
    Wall(second * 1_000)
}

/// A schedule whose instances take a fixed time. It is looked at once a second.
struct Model {
    policy: SchedulePolicy,
    takes: u64,
    ledger: Ledger,
    next: Wall,
    now: u64,
    /// Of each instance: its time, when it has started, and when it ends.
    instances: Vec<[u64; 3]>,
}

impl Model {
    fn new(overlap: Overlap, takes: u64) -> Self {
        let mut policy = SchedulePolicy::default();
        policy.overlap = overlap;
        let ledger = Ledger::default();
        Self { policy, takes, ledger, next: at(110), now: 100, instances: Vec::new() }
    }

    fn order(&mut self, order: &Order) {
        self.ledger.obey(order, at(self.now)).unwrap();
    }

    fn backfill(&mut self, since: u64, until: u64, concurrency: u32) {
        let backfill = Backfill::plan(EVERY_TEN, self.next, &(at(since)..=at(until)), concurrency);
        self.order(&Order::Backfill(backfill.unwrap()));
    }

    fn run_until(&mut self, end: u64) {
        while self.now < end {
            while self.step() {}
            self.now += 1;
        }
    }

    /// Returns whether there may be more to do now.
    fn step(&mut self) -> bool {
        let schedule = Schedule::parse(EVERY_TEN).unwrap();
        let rules = Rules { schedule: &schedule, policy: self.policy };
        let now = self.now;
        let runs =
            |time_ms: &u64| self.instances.iter().any(|it| at(it[0]).0 == *time_ms && it[2] > now);
        self.ledger.backfilling_ms.retain(runs);

        let is_running = self.ledger.last_ms.iter().any(runs);
        self.next = self.ledger.admit(rules, self.next, at(now)).unwrap();
        match self.ledger.decide(rules, is_running) {
            Step::Start(time) => {
                self.instances.push([time.0 / 1_000, now, now + self.takes]);
                self.ledger.confirm(time);
            }
            Step::Replace(time) => {
                self.instances.iter_mut().filter(|it| at(it[0]) == time).for_each(|it| it[2] = now);
            }
            Step::Wait(_) => return false,
        }
        true
    }

    /// The time of each instance, and when it has started.
    fn started(&self) -> Vec<(u64, u64)> {
        self.instances.iter().map(|it| (it[0], it[1])).collect()
    }

    fn skipped(&self) -> Vec<(u64, u64, SkipReason)> {
        let skipped = self.ledger.controls.skipped.iter();
        skipped.map(|it| (it.first_ms / 1_000, it.count.unwrap(), it.reason())).collect()
    }
}

#[test]
fn each_policy_treats_an_overlap_in_its_way() {
    let after = |overlap| {
        let mut model = Model::new(overlap, 25);
        model.run_until(145);
        model
    };
    let on_time = [(110, 110), (120, 120), (130, 130), (140, 140)];
    assert_eq!(after(Overlap::Allow).started(), on_time);
    assert_eq!(after(Overlap::Queue).started(), [(110, 110), (120, 135)]);
    assert_eq!(after(Overlap::Skip).started(), [(110, 110), (140, 140)]);
    assert_eq!(after(Overlap::Skip).skipped(), [(120, 2, SkipReason::Overlap)]);
    assert_eq!(after(Overlap::Replace).started(), on_time);
    assert_eq!(after(Overlap::Replace).instances[0], [110, 110, 120]);
}

#[test]
fn after_downtime_the_first_missed_time_starts_or_all_in_the_window() {
    let after = |window: Option<u64>| {
        let mut model = Model::new(Overlap::Allow, 1);
        model.policy.catch_up = window.map(Duration::from_secs);
        model.now = 155;
        model.run_until(156);
        (model.started(), model.skipped())
    };
    assert_eq!(after(None), (vec![(110, 155)], vec![(120, 4, SkipReason::Missed)]));
    let recent = vec![(140, 155), (150, 155)];
    assert_eq!(after(Some(20)), (recent, vec![(110, 3, SkipReason::Missed)]));
}

#[test]
fn a_pause_holds_the_queue_and_lets_a_requested_run_pass() {
    let mut model = Model::new(Overlap::Queue, 15);
    model.run_until(122);
    model.order(&Order::Pause(String::new()));
    model.order(&Order::Run);
    model.run_until(155);
    model.order(&Order::Resume);
    model.run_until(159);
    assert_eq!(model.started(), [(110, 110), (122, 125), (120, 155)]);
    assert_eq!(model.skipped(), [(130, 3, SkipReason::Paused)]);
}

#[test]
fn a_backfill_is_paced_and_costs_the_schedule_no_time() {
    let mut model = Model::new(Overlap::Allow, 8);
    model.backfill(10, 50, 2);
    model.run_until(119);
    let paced = [(10, 100), (20, 100), (30, 108), (40, 108), (110, 110), (50, 116)];
    assert_eq!(model.started(), paced);
    for overlap in [Overlap::Skip, Overlap::Queue, Overlap::Replace] {
        let mut model = Model::new(overlap, 6);
        model.backfill(10, 30, 10);
        model.run_until(129);
        let in_turn = [(10, 100), (20, 106), (110, 112), (30, 118), (120, 124)];
        assert_eq!(model.started(), in_turn, "{overlap:?}");
    }
}

#[test]
fn a_time_that_another_spelling_has_started_does_not_replace_itself() {
    let mut model = Model::new(Overlap::Replace, 25);
    model.run_until(111);
    model.next = at(110);
    model.run_until(115);
    assert_eq!(model.instances, [[110, 110, 135]]);
}

#[test]
fn a_restore_repeats_no_backfill_no_queue_and_no_window() {
    let mut model = Model::new(Overlap::Queue, 30);
    model.policy.catch_up = Some(Duration::from_hours(1));
    model.run_until(125);
    model.backfill(10, 50, 1);
    model.order(&Order::Run);
    model.now = 155;
    model.order(&Order::Restore);
    model.run_until(165);
    assert_eq!(model.started(), [(110, 110), (160, 160)]);
    assert_eq!(model.skipped(), [(120, 4, SkipReason::Restored)]);
}

#[test]
fn a_start_that_has_not_succeeded_is_held_by_a_pause_and_ends_with_its_backfill() {
    let schedule = Schedule::parse(EVERY_TEN).unwrap();
    let mut model = Model::new(Overlap::Allow, 1);
    let rules = Rules { schedule: &schedule, policy: model.policy };
    model.backfill(10, 50, 1);
    assert_eq!(model.ledger.decide(rules, false), Step::Start(at(10)));
    model.order(&Order::CancelBackfill);
    assert_eq!(model.ledger.starting, None);

    model.now = 111;
    model.next = model.ledger.admit(rules, model.next, at(111)).unwrap();
    assert_eq!(model.ledger.decide(rules, false), Step::Start(at(110)));
    model.order(&Order::Pause(String::new()));
    assert_eq!(model.ledger.starting, None);
    let mut in_flight = model.ledger.clone();
    in_flight.confirm(at(110));
    assert_eq!((in_flight.last_ms, in_flight.waiting_ms.len()), (Some(110_000), 0));

    model.run_until(115);
    model.order(&Order::Resume);
    model.run_until(116);
    assert_eq!(model.started(), [(110, 115)]);
}
