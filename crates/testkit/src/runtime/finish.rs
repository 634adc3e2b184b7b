//! `finish`: moves the clock until all work has ended.

use super::{
    Runtime,
    clock::Patience,
    routes::RouteError,
    world::{DueTime, Task},
};
use crate::messages::Unfinished;
use outrigger_kernel::{Deadline, Mono, Wall, World, sandbox::schedule_time};
use std::{collections::BTreeMap, time::Duration};

/// A task is woken on time this often. After that its pauses double, so that an endless retry or a frequent job does not keep the
/// clock from the horizon. All other tasks stay on time.
const WAKES_ON_TIME: u32 = 60;
const FIRST_LONG_PAUSE: Duration = Duration::from_secs(60);
/// Work that nothing scheduled will move gets this much real time, for apps that poll.
const LAST_CHANCE: Duration = Duration::from_secs(2);
const LAST_CHANCE_INTERVAL: Duration = Duration::from_millis(20);
/// The name of the task of an actor's timer. Timers are only in memory, so no listing has them.
const ACTOR_TIMER: &str = "actor timer";

/// The names of the work that need not end, unless it fails.
pub(super) struct Exceptions {
    /// Each stands for all work with that name.
    pub(super) ignored: Vec<String>,
    /// Each stands for one piece of work.
    pub(super) expected: Vec<String>,
}

impl Exceptions {
    fn remove_from(&self, unfinished: &mut Vec<Unfinished>) {
        let mut counts = BTreeMap::<String, usize>::new();
        for work in unfinished.iter() {
            *counts.entry(work.name.clone()).or_default() += 1;
        }
        unfinished.retain(|work| {
            let expected = self.expected.iter().filter(|name| **name == work.name).count();
            work.failing || counts[&work.name] > expected && !self.ignored.contains(&work.name)
        });
    }
}

/// How often the jumps have woken each task.
#[derive(Default)]
struct Wakes {
    by_task: BTreeMap<Task, u32>,
}

impl Wakes {
    fn of(&self, due: &DueTime) -> u32 {
        due.task.and_then(|task| self.by_task.get(&task).copied()).unwrap_or_default()
    }

    /// The time from `now` until a task is to be woken.
    fn next(&self, due_times: &[DueTime], now: Mono) -> Option<Duration> {
        let shortest_pause = |due| match self.of(due).checked_sub(WAKES_ON_TIME) {
            Some(doublings) => FIRST_LONG_PAUSE.saturating_mul(2_u32.saturating_pow(doublings)),
            None => Duration::ZERO,
        };
        due_times.iter().map(|due| due.at.since(now).max(shortest_pause(due))).min()
    }

    fn count(&mut self, due_times: &[DueTime], now: Mono) {
        for task in due_times.iter().filter(|due| due.at <= now).filter_map(|due| due.task) {
            *self.by_task.entry(task).or_default() += 1;
        }
    }

    /// Whether an actor has a timer that has not fired yet. Timers that keep setting new ones count as recurring.
    fn awaits_actor_timer(&self, due_times: &[DueTime]) -> bool {
        let is_timer = |task: &Task| task.name == ACTOR_TIMER;
        let fired = self.by_task.keys().copied().filter(is_timer).count();
        fired < WAKES_ON_TIME as usize
            && due_times
                .iter()
                .any(|due| due.task.as_ref().is_some_and(is_timer) && self.of(due) == 0)
    }
}

impl Runtime {
    /// Returns the work that is left at `horizon`.
    pub(super) async fn finish(
        &self,
        horizon: Wall,
        exceptions: &Exceptions,
        patience: Patience,
    ) -> Result<Vec<Unfinished>, RouteError> {
        // The quiet time is spent before the first jump and after the last, not between them.
        let between_jumps = Patience { quiet: Duration::ZERO, ..patience };
        let mut wakes = Wakes::default();
        let mut last_chance = None;
        let mut seemed_done = true;
        loop {
            self.settle(if seemed_done { patience } else { between_jumps }).await?;
            let due_times = self.world.due_times();
            let mut unfinished = self.unfinished().await?;
            // One task runs all jobs of an app, so a frequent job must not make the others late.
            let next_job = unfinished
                .iter()
                .filter_map(|work| work.due)
                .filter(|due| *due > self.world.wall())
                .min();
            exceptions.remove_from(&mut unfinished);
            let is_done = unfinished.is_empty() && !wakes.awaits_actor_timer(&due_times);
            if is_done && seemed_done {
                return Ok(unfinished);
            }
            seemed_done = is_done;
            self.check_total_time(patience)?;
            if is_done || self.resume_after_outage().await? || self.in_flight()?.is_some() {
                continue;
            }
            let now = schedule_time(&*self.world);
            let left = horizon.since(self.world.wall());
            if due_times.iter().any(|due| due.at.since(now) < left) {
                let limit = next_job.map_or(left, |due| due.since(self.world.wall()).min(left));
                self.jump(wakes.next(&due_times, now).map_or(limit, |next| next.min(limit)))
                    .await?;
                wakes.count(&due_times, schedule_time(&*self.world));
            } else if last_chance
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
