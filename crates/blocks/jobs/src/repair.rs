//! Jobs whose next time was computed by a clock that was ahead.

use crate::tables::{Job, Missed, NEVER, Run};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::{self, Schedule};

impl Job {
    /// Whether its last call has ended after `latest`.
    pub(crate) fn ran_after(&self, latest: Wall) -> bool {
        self.last.as_ref().is_some_and(|last| last.ended_ms > latest.0)
    }

    /// Whether it was called or created after `latest`.
    #[must_use]
    pub fn was_timed_after(&self, latest: Wall) -> bool {
        if self.next_ms == NEVER {
            // A new time would end its pause.
            return false;
        }
        self.ran_after(latest)
            || self.first_time_from(latest).is_some_and(|first| self.next_ms > first.0)
    }

    /// Its first time, had it been created at `time`. `None` if it has run, or if its first time is a date.
    fn first_time_from(&self, time: Wall) -> Option<Wall> {
        if self.last.is_some() || self.called > 0 {
            return None;
        }
        match &self.written.as_ref()?.due {
            // Its first call may have been skipped.
            Some(_) if self.missed() == Missed::None => None,
            Some(due) => Some(time.plus(spellings::duration(due).ok()?)),
            None => Schedule::parse(&self.schedule).ok()?.after(time),
        }
    }

    /// The job as if it had been called or created `now`.
    #[must_use]
    pub fn timed_at(mut self, now: Wall) -> Self {
        let next = self.first_time_from(now).or_else(|| self.next_unserved(now)).unwrap_or(now);
        let ends = self.written.as_ref().and_then(|written| written.ends.as_deref());
        if ends.is_some_and(|ttl| spellings::duration(ttl).is_ok()) {
            // The same number of calls is left.
            self.ends_ms = Wall(self.ends_ms).minus(Wall(self.next_ms).since(next)).0;
        }
        self.last.iter_mut().for_each(|last| last.ended_ms = now.0);
        self.run = self.run.map(|run| Run { due_ms: now.0, started_ms: now.0, ..run });
        self.claim.iter_mut().for_each(|claim| claim.since_ms = now.0);
        Self { next_ms: next.0, ..self }
    }

    /// The next time of its schedule, unless the last call was the one for that time. `None` during a run.
    fn next_unserved(&self, now: Wall) -> Option<Wall> {
        if self.run.is_some() {
            return None;
        }
        let schedule = Schedule::parse(&self.schedule).ok()?;
        let next = schedule.after(now)?;
        if self.schedule.starts_with("@every") {
            return Some(next);
        }

        let stored = Wall(self.next_ms);
        Some(if schedule.after(next).is_some_and(|following| following >= stored) {
            stored
        } else {
            next
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::Job;
    use crate::tables::{LastCall, WrittenTimes};
    use outrigger_kernel::Wall;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    const NOW: Wall = Wall(7 * HOUR);

    #[test]
    fn a_job_that_has_never_run_is_repaired_unless_it_names_a_date() {
        for (due, expected) in
            [("1h", Some(8 * HOUR)), ("9999h", None), ("1970-01-10T00:00:00Z", None)]
        {
            let written = Some(WrittenTimes { due: Some(due.to_owned()), ends: None });
            let job = Job { written, next_ms: 9 * DAY, ..Job::default() };
            assert_eq!(
                job.was_timed_after(NOW).then(|| job.timed_at(NOW).next_ms),
                expected,
                "{due}"
            );
        }
    }

    #[test]
    fn the_first_call_and_the_end_move_together() {
        let written =
            Some(WrittenTimes { due: Some("1h".to_owned()), ends: Some("48h".to_owned()) });
        let job = Job {
            written,
            schedule: "@every 24h".to_owned(),
            next_ms: 9 * DAY,
            ends_ms: 11 * DAY,
            ..Job::default()
        };
        let job = job.timed_at(NOW);
        assert_eq!([job.next_ms, job.ends_ms], [8 * HOUR, 2 * DAY + 8 * HOUR]);
    }

    #[test]
    fn a_call_that_came_early_today_is_not_repeated_today() {
        for (ended_ms, expected) in [(8 * HOUR, DAY + 8 * HOUR), (99 * DAY + 8 * HOUR, 8 * HOUR)] {
            let last = Some(LastCall { ended_ms, ..LastCall::default() });
            let job = Job {
                schedule: "CRON_TZ=UTC 0 8 * * *".to_owned(),
                last,
                next_ms: ended_ms + DAY,
                ..Job::default()
            };
            assert_eq!(job.timed_at(NOW).next_ms, expected);
        }
    }
}
