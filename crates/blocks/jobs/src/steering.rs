//! What pauses, windows, requested runs and backfills make of a job. Pure. A result of `None` means that the job has ended.
//!
//! A job has one timer and one call at a time. While it is paused, or makes an *extra* call for a request or a backfill, its own
//! position is *parked* in its [`Steering`], and its record has the position of the pause or of that call. So claims, retries
//! and takeovers treat an extra call like any other.

use crate::{
    progress::CallFailure,
    tables::{Claim, Job, NEVER, Position, Run, Steering},
    timetable::{CatchUp, times_from},
};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::Schedule;
use std::time::Duration;

impl Job {
    fn position(&self) -> Position {
        Position { next_ms: self.next_ms, run: self.run }
    }

    /// The position of the job while it is paused. If it has an end, it is due then, for its removal.
    fn paused_position(&self) -> Position {
        let removal_ms = self.ends_ms.saturating_add(1).min(NEVER);
        Position { next_ms: if self.ends_ms == 0 { NEVER } else { removal_ms }, run: None }
    }

    fn at(self, Position { next_ms, run }: Position) -> Self {
        Self { next_ms, run, ..self }
    }
}

impl Position {
    /// The time that its run is for.
    fn time_ms(self) -> Option<u64> {
        self.run.map(|run| run.due_ms)
    }

    fn is_retry(&self) -> bool {
        self.run.is_some_and(|run| run.failures > 0)
    }
}

impl Steering {
    /// How late a call may be, if the job has a window for that.
    pub(crate) fn window(&self) -> Option<Duration> {
        self.window_ms.map(Duration::from_millis)
    }

    /// The time for which `job` makes an extra call.
    fn extra_of(&self, job: &Job) -> Option<u64> {
        self.extra_ms.filter(|time_ms| job.run.is_some_and(|run| run.due_ms == *time_ms))
    }

    /// The parked position of `job`. It is ignored if a runtime of 0.4, which knows nothing of it, has moved the job on.
    fn parked_of(&self, job: &Job) -> Option<Position> {
        let is_parked = self.extra_of(job).is_some() || job.position() == job.paused_position();
        if is_parked { self.parked } else { None }
    }

    /// A time of the schedule of `job`.
    pub(crate) fn known_time(&self, job: &Job) -> Wall {
        let own_position = self.parked_of(job).unwrap_or_else(|| job.position());
        Wall(own_position.run.map_or(own_position.next_ms, |run| run.due_ms))
    }

    /// When `job` is called next for its own schedule.
    pub(crate) fn next_time(&self, job: &Job) -> Option<Wall> {
        if self.controls.paused().is_some() {
            return None;
        }
        self.parked_of(job)
            .map_or_else(|| job.next_time(), |own_position| Some(Wall(own_position.next_ms)))
    }

    /// The same, and the times after that: at most `max` in all.
    pub(crate) fn next_times(&self, job: &Job, max: usize) -> Vec<Wall> {
        let Some(next) = self.next_time(job) else { return Vec::new() };
        let mut times = vec![next];
        // After a retry, the schedule goes on from its own times.
        if let Ok(schedule) = Schedule::parse(&job.schedule)
            && let Some(second) = schedule.following(self.known_time(job), next)
        {
            times.extend(times_from(&schedule, second).take(max));
        }
        times.retain(|time| job.lasts_until(time.0));

        let is_running = job.claim.is_some() && self.extra_of(job).is_none();
        let left = job.repeats.saturating_sub(job.called).saturating_sub(u32::from(is_running));
        times.truncate(if job.repeats == 0 { max } else { max.min(left as usize) });
        times
    }

    /// The job when it is due: with `claim` if it is to be called.
    pub(crate) fn when_due(&mut self, job: Job, claim: &Claim) -> Option<Job> {
        let due_ms = job.next_ms;
        let job = self.pass_over(job, Wall(claim.since_ms))?;
        let is_put_off = job.next_ms > due_ms.max(claim.since_ms);
        if is_put_off { Some(job) } else { job.when_due(claim) }
    }

    /// The job after a call that lasted from `started` to `now`.
    pub(crate) fn after_attempt(
        &mut self,
        job: Job,
        result: &Result<(), CallFailure>,
        (started, now): (Wall, Wall),
    ) -> Option<Job> {
        let Some(time_ms) = self.extra_of(&job) else {
            return job.after_attempt(result, (started, now));
        };

        // An extra call is retried like a job that runs once, and is none of the job's `repeats`.
        let single = Job { schedule: String::new(), ..job.clone() };
        if let Some(retried) = single.after_attempt(result, (started, now)) {
            return Some(Job { schedule: job.schedule, ..retried });
        }
        self.controls.requested_ms.take_if(|requested_ms| *requested_ms == time_ms);
        if let Some(backfill) = &mut self.controls.backfill
            && backfill.next_ms == Some(time_ms)
        {
            backfill.count_run();
        }
        Some(Job { claim: None, last: job.last_call(result, now), ..job })
    }

    /// Gives `job` the position of what it does next. It follows every change of the job or of its controls.
    pub(crate) fn settle(&mut self, mut job: Job, now: Wall) -> Option<Job> {
        if job.claim.is_some() || *self == Self::default() {
            return Some(job);
        }
        let postponed = self.postponed.take();
        let begun = self.extra_of(&job).map(|_| job.position()).or(postponed);
        if let Some(own_position) = self.parked_of(&job) {
            job = job.at(own_position);
        }

        let is_paused = self.controls.paused().is_some();
        if !is_paused {
            job = self.pass_over(job, now)?;
        } else if let Some(failed) = begun.filter(Position::is_retry) {
            // Held like other retries, it would stand in the way of the next request.
            self.controls.requested_ms.take_if(|time_ms| failed.time_ms() == Some(*time_ms));
        }

        let requested_ms = self.controls.requested_ms;
        let wanted_ms = requested_ms.or(self.controls.backfill_time().map(|time| time.0));
        let extra = wanted_ms.map(|due_ms| {
            let run = Some(Run { due_ms, started_ms: now.0, failures: 0 });
            let begun = begun.filter(|begun| begun.time_ms() == Some(due_ms));
            begun.unwrap_or(Position { next_ms: now.0, run })
        });

        // The job's own times come before those of a backfill, and before retries.
        let goes_first = |extra: &Position| {
            if extra.is_retry() {
                !is_paused && extra.next_ms.max(now.0) < job.next_ms
            } else {
                is_paused || requested_ms.is_some() || now.0 < job.next_ms
            }
        };
        self.postponed = extra.filter(|extra| extra.is_retry() && !goes_first(extra));

        let extra = extra.filter(goes_first);
        self.extra_ms = extra.and_then(Position::time_ms);
        let position = extra.or_else(|| is_paused.then(|| job.paused_position()));
        self.parked = position.map(|_| job.position());
        let position = position.unwrap_or_else(|| job.position());
        Some(job.at(position))
    }

    /// Moves a recurring job past the times that fall into a pause or are outside its window. A run that has begun is finished.
    fn pass_over(&mut self, job: Job, now: Wall) -> Option<Job> {
        if job.run.is_some() || job.next_ms > now.0 || *self == Self::default() {
            return Some(job);
        }
        let Ok(schedule) = Schedule::parse(&job.schedule) else { return Some(job) };
        let catch_up = self.window().map_or(CatchUp::All, CatchUp::Within);
        let next = self.controls.first_to_run(&schedule, catch_up, Wall(job.next_ms), now)?;
        job.lasts_until(next.0).then_some(Job { next_ms: next.0, ..job })
    }
}
