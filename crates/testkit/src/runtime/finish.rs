//! `finish`: moves the clock from one due time to the next, until all work has ended or there is no hope that it will.

use super::{
    Runtime,
    clock::WaitLimits,
    error::RouteError,
    world::{DueTime, Task},
};
use crate::messages::Unfinished;
use outrigger_kernel::{Deadline, Wall, World, sandbox::schedule_time};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Work never ends if it has been failing for this many due times, and also for this long.
const FAILING_JUMPS_MAX: u32 = 200;
const FAILING_TIME_MAX: Duration = Duration::from_secs(60 * 60);
/// Work that nothing scheduled will move gets this much real time, for apps that poll.
const LAST_CHANCE: Duration = Duration::from_secs(2);
const LAST_CHANCE_INTERVAL: Duration = Duration::from_millis(20);
/// The name of the task of an actor's timer. Timers are only in memory, so no listing has them.
const ACTOR_TIMER: &str = "actor timer";
/// Timers that keep setting new ones count as recurring after this many.
const ACTOR_TIMERS_MAX: usize = 1_000;

/// By name: over how many jumps, and for how long, work has been failing without a break.
#[derive(Default)]
struct Failing(BTreeMap<String, Streak>);

#[derive(Clone, Copy, Default)]
struct Streak {
    jumps: u32,
    time: Duration,
}

impl Failing {
    fn note_jump(&mut self, unfinished: &[Unfinished], by: Duration) {
        let before = std::mem::take(&mut self.0);
        for work in unfinished.iter().filter(|work| work.failing) {
            let Streak { jumps, time } = before.get(&work.name).copied().unwrap_or_default();
            self.0.insert(work.name.clone(), Streak { jumps: jumps + 1, time: time + by });
        }
    }

    fn is_hopeless(&self, work: &Unfinished) -> bool {
        let Streak { jumps, time } = self.0.get(&work.name).copied().unwrap_or_default();
        work.failing && jumps >= FAILING_JUMPS_MAX && time >= FAILING_TIME_MAX
    }
}

fn actor_timer(due: &DueTime) -> Option<Task> {
    due.task.filter(|task| task.name == ACTOR_TIMER)
}

impl Runtime {
    /// Returns the work that has not ended by `horizon`.
    pub(super) async fn finish(
        &self,
        horizon: Wall,
        limits: WaitLimits,
    ) -> Result<Vec<Unfinished>, RouteError> {
        // The quiet time is spent before the first jump and after the last, not between them.
        let between_jumps = WaitLimits { quiet: Duration::ZERO, ..limits };
        let mut failing = Failing::default();
        let mut fired_timers = BTreeSet::new();
        let mut last_chance = None;
        let mut seemed_done = true;
        loop {
            self.settle(if seemed_done { limits } else { between_jumps }).await?;
            let due_times = self.world.due_times();
            let unfinished = self.unfinished().await?;
            let awaits_timer = fired_timers.len() < ACTOR_TIMERS_MAX
                && due_times
                    .iter()
                    .filter_map(actor_timer)
                    .any(|timer| !fired_timers.contains(&timer));
            let is_done = unfinished.is_empty() && !awaits_timer;
            if is_done && seemed_done || unfinished.iter().any(|work| failing.is_hopeless(work)) {
                return Ok(unfinished);
            }
            seemed_done = is_done;
            self.check_total_time(limits, unfinished.first())?;

            let is_resumed =
                unfinished.iter().any(|work| work.failing) && self.resume_after_outage().await?;
            if is_done || is_resumed || self.in_flight()?.is_some() {
                continue;
            }

            let next = due_times.iter().map(|due| due.at.since(schedule_time(&*self.world))).min();
            if let Some(next) = next.filter(|next| *next < horizon.since(self.world.wall())) {
                self.jump(next).await?;
                failing.note_jump(&unfinished, next);
                let now = schedule_time(&*self.world);
                fired_timers
                    .extend(due_times.iter().filter(|due| due.at <= now).filter_map(actor_timer));
            } else if horizon <= self.world.wall()
                || last_chance
                    .get_or_insert(Deadline::after(&*self.world, LAST_CHANCE))
                    .expired(self.world.mono())
            {
                return Ok(unfinished);
            } else {
                self.world.real.sleep(LAST_CHANCE_INTERVAL).await;
            }
        }
    }
}
