//! When a rollout goes on, and when it is rolled back.

use crate::{
    counts::Kind,
    seen::Seen,
    tables::{Phase, Rollout},
    trial::{BAD_MIN, Check, Trial},
};
use outrigger_calls::WorkKind;
use outrigger_kernel::Wall;
use outrigger_resilience::rollout::{FAILURES_MIN, OUTCOMES_MIN};
use outrigger_work::AHEAD_MAX;
use std::time::Duration;

/// For how much longer the old version has been ready when the new one counts as absent.
const ABSENT_AFTER: Duration = Duration::from_secs(8);
/// This many absences are a crash loop.
const ABSENCES_MAX: u32 = 3;
/// After this time without a ready instance, a version is not merely late with its report.
const GONE_AFTER: Duration = Duration::from_secs(15);
/// How long the new version may be without a ready instance.
const UNREADY_MAX: Duration = Duration::from_secs(60);

/// The share of bad outcomes below which a version wins when there is no other to compare it with.
const ALONE_BAD_MAX: f64 = 0.01;
/// A step that is inconclusive goes on for up to this many times its outcomes.
const INCONCLUSIVE_FACTOR: u64 = 10;
/// Baking waits for rare work for this many times the planned length of the rollout, and for the given time at least.
const OVERTIME_FACTOR: u32 = 4;
const OVERTIME_MIN: Duration = Duration::from_secs(60);
/// A check lasts up to this many times as long as that.
const CHECK_FACTOR: u32 = 4;
/// Within this time all instances have reported in a new round.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// What a rollout does now.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// It waits for this.
    Wait(String),
    Become(Box<Rollout>),
}

impl From<Rollout> for Next {
    fn from(next: Rollout) -> Self {
        Self::Become(Box::new(next))
    }
}

/// A rollout at one moment.
struct Judge<'a> {
    rollout: &'a Rollout,
    seen: &'a Seen,
    trials: Vec<Trial>,
    now: Wall,
    is_steady: bool,
}

impl Rollout {
    /// `page` is why its SLO pages. Unless the store has been `is_steady` for a while, the lack of reports shows nothing.
    pub(crate) fn next(&self, seen: &Seen, now: Wall, page: Option<&str>, is_steady: bool) -> Next {
        if !self.is_running() {
            return Next::Wait(String::new());
        }
        if let Some(version) = &seen.stranger {
            return self.holding_back(version).into();
        }
        if Wall(self.since_ms).since(now) > AHEAD_MAX {
            // The store's time has been set back.
            return Self { baking_since_ms: now.0, ..self.in_phase(self.phase(), seen, now) }
                .into();
        }
        if is_steady && let Some(next) = self.after_absence(seen, now) {
            return next.into();
        }

        let judge = Judge { rollout: self, seen, trials: self.trials(seen), now, is_steady };
        if let Some(cause) = judge.fault(page) {
            return judge.roll_back(cause);
        }

        match self.phase() {
            Phase::Checking => judge.end_check(),
            // The old version has no work to compare with, so it is given some again.
            Phase::Baking
                if let Some(check) =
                    judge.begin_check(|trial| trial.suspicion(FAILURES_MIN).is_some()) =>
            {
                check
            }
            _ => judge.awaited().map_or_else(|| judge.end_round(), Next::Wait),
        }
    }

    fn overtime(&self) -> Duration {
        let planned_ms =
            self.bake_ms + self.steps.iter().filter_map(|step| step.duration_ms).sum::<u64>();
        (Duration::from_millis(planned_ms) * OVERTIME_FACTOR).max(OVERTIME_MIN)
    }

    /// Time without a ready instance does not count for a step, and counts against the new version only if the old one is ready.
    pub(crate) fn after_absence(&self, Seen { new, old, .. }: &Seen, now: Wall) -> Option<Self> {
        let last = new.ready.max(Wall(self.since_ms));
        let anew =
            || Self { is_absent: false, since_ms: now.0, baking_since_ms: now.0, ..self.clone() };
        if self.phase() == Phase::Waiting {
            None
        } else if new.is_ready(now) {
            self.is_absent.then(anew)
        } else if old.ready.0 > 0 && !old.is_ready(now) {
            (now.since(last) >= GONE_AFTER).then(anew)
        } else if self.is_absent
            || old.ready.since(last) < ABSENT_AFTER
            || now.since(last) >= UNREADY_MAX
        {
            None
        } else if self.absences + 1 < ABSENCES_MAX {
            Some(Self { is_absent: true, absences: self.absences + 1, ..self.clone() })
        } else {
            Some(
                self.rolled_back(
                    format!("it was without a ready instance {ABSENCES_MAX} times"),
                    now,
                ),
            )
        }
    }
}

impl Judge<'_> {
    fn roll_back(&self, cause: String) -> Next {
        self.rollout.rolled_back(cause, self.now).into()
    }

    /// The time since the round began, or since `time` if that is later.
    fn since(&self, time: Wall) -> Duration {
        self.now.since(time.max(Wall(self.rollout.since_ms)))
    }

    fn age(&self) -> Duration {
        self.since(Wall(0))
    }

    /// Why the new version loses at once.
    fn fault(&self, page: Option<&str>) -> Option<String> {
        let Self { rollout, seen, .. } = self;
        let is_baking = rollout.phase() == Phase::Baking;
        let timeout = if rollout.phase() == Phase::Waiting {
            Duration::from_millis(rollout.ready_within_ms)
        } else {
            UNREADY_MAX
        };
        if self.is_steady && self.since(seen.new.ready) >= timeout {
            return Some(format!("no instance of it was ready for {} s", timeout.as_secs()));
        }
        if rollout.percent() == 0.0 {
            return None;
        }
        if is_baking && self.lacks_worker() && self.age() >= UNREADY_MAX {
            return Some("it has no worker for the workflows that the old version runs".to_owned());
        }

        if let Some(trial) = self.trials.iter().find(|trial| trial.has_hung_for(rollout.overtime()))
        {
            return Some(format!(
                "one of its {} has not ended after {} s",
                trial.name,
                rollout.overtime().as_secs()
            ));
        }

        let mut side_by_side =
            self.trials.iter().filter(|trial| trial.kind.is_drawn() && !is_baking);
        side_by_side
            .find_map(|trial| Some(trial.worse_now()?.describe(trial.name)))
            .or_else(|| Some(format!("the SLO {} pages: {}", rollout.slo(), page?)))
    }

    /// The old version stands in for such a version, so no outcome would show it.
    fn lacks_worker(&self) -> bool {
        let runs_workflows = |trial: &Trial| {
            matches!(trial.kind, Kind::Work(WorkKind::Activities | WorkKind::Workflows))
        };
        self.seen.new.has_worker == Some(false)
            && self.seen.old.has_worker == Some(true)
            && self.trials.iter().any(runs_workflows)
    }

    /// What the round lacks to end.
    fn awaited(&self) -> Option<String> {
        let Self { rollout, seen, trials, now, .. } = self;
        let Rollout { version, outcomes_min, .. } = rollout;
        let phase = rollout.phase();
        let end = match phase {
            Phase::Stepping => rollout
                .steps
                .get(rollout.step as usize)?
                .duration_ms
                .map(|duration_ms| rollout.since_ms.max(seen.back_ms) + duration_ms),
            Phase::Baking => Some(self.end_of_baking().0),
            _ => Some(0),
        };

        // A new topic says nothing about the work that the old version has.
        let comparable = trials
            .iter()
            .filter(|trial| trial.kind != Kind::NewTopics || trial.old_ever.count == 0);
        let count: u64 = comparable.map(|trial| trial.new_now.count).sum();
        let is_compared = phase == Phase::Stepping && seen.old.is_ready(*now);
        let is_young = phase != Phase::Waiting && self.age() < REPORTED_WITHIN;
        Some(match end {
            _ if !seen.new.is_ready(*now) => format!("a ready instance of {version}"),
            _ if rollout.awaits_workflow_check(seen) => {
                format!("the replay of the open workflows at {version}")
            }
            None => "outrigger rollout promote".to_owned(),
            Some(end) if now.0 < end || is_young => {
                format!("{} s more", end.saturating_sub(now.0).div_ceil(1_000).max(1))
            }
            _ if rollout.percent() == 0.0 => return None,
            Some(end) if seen.new.ready.0 < end => format!("the next report of {version}"),
            _ if let Some(trial) = trials.iter().find(|trial| trial.hangs()) => {
                format!("the end of {} that hang at {version}", trial.name)
            }
            _ if let Some(trial) = trials.iter().find(|trial| trial.has_never_ended()) => {
                format!("the end of the first of the {} at {version}", trial.name)
            }
            _ if phase == Phase::Baking && rollout.bake_ms == 0 => return None,
            _ if count < *outcomes_min => {
                format!("calls or events: {version} has had {count} of {outcomes_min}")
            }
            _ if is_compared && seen.old.counts.total().count < OUTCOMES_MIN => {
                "calls or events of the old version".to_owned()
            }
            _ if is_compared && count < INCONCLUSIVE_FACTOR * outcomes_min => {
                format!(
                    "more {}, since {version} may be worse",
                    trials.iter().find(|trial| trial.is_inconclusive(BAD_MIN))?.name
                )
            }
            _ => return None,
        })
    }

    fn end_of_baking(&self) -> Wall {
        Wall(self.rollout.baking_since_ms.max(self.seen.back_ms) + self.rollout.bake_ms)
    }

    fn end_round(&self) -> Next {
        let next = self.rollout.promoted(self.seen, self.now);
        let objection = if next.phase() == Phase::Done { self.before_winning() } else { None };
        self.without_old_version().or(objection).unwrap_or_else(|| next.into())
    }

    /// Without the old version no check can clear a suspicion.
    fn without_old_version(&self) -> Option<Next> {
        if self.seen.old.is_ready(self.now) {
            return None;
        }

        let describe = |trial: &Trial| {
            let suspicion = trial.suspicion(FAILURES_MIN)?;
            (suspicion.new.rate() >= ALONE_BAD_MAX).then(|| suspicion.describe(trial.name))
        };
        let cause = self.trials.iter().find_map(describe)?;
        Some(if self.is_steady && self.since(self.seen.old.ready) >= GONE_AFTER {
            self.roll_back(format!("{cause}, which has no ready instance now"))
        } else {
            Next::Wait("a ready instance of the old version".to_owned())
        })
    }

    /// What has to happen first, if a kind of work is not judged yet. Some kinds reach the new version only while it bakes.
    fn before_winning(&self) -> Option<Next> {
        let Self { rollout, now, .. } = self;
        let is_baking = rollout.phase() == Phase::Baking;
        let has_time = !is_baking || now.since(self.end_of_baking()) < rollout.overtime();
        let is_awaited = |trial: &&Trial| {
            has_time && trial.is_awaited(rollout.overtime(), Wall(rollout.since_ms), *now)
        };
        let version = &rollout.version;
        let awaited = match self.trials.iter().find(is_awaited) {
            _ if self.lacks_worker() => format!("a worker of workflows at {version}"),
            Some(trial) if trial.new_ever.count < trial.needed => {
                format!(
                    "{}: {version} has had {} of {}",
                    trial.name, trial.new_ever.count, trial.needed
                )
            }
            Some(trial) => format!("more {}, since {version} may be worse", trial.name),
            None => return self.begin_check(|trial| trial.is_inconclusive(BAD_MIN)),
        };

        Some(if is_baking {
            Next::Wait(awaited)
        } else {
            rollout.in_phase(Phase::Baking, self.seen, *now).into()
        })
    }

    fn begin_check(&self, is_suspected: impl Fn(&Trial) -> bool) -> Option<Next> {
        let suspected = Vec::from_iter(
            self.trials.iter().filter(|trial| is_suspected(trial)).map(|trial| trial.kind.number()),
        );
        if suspected.is_empty() || !self.seen.old.is_ready(self.now) {
            return None;
        }
        Some(
            Rollout { suspected, ..self.rollout.in_phase(Phase::Checking, self.seen, self.now) }
                .into(),
        )
    }

    fn end_check(&self) -> Next {
        let rollout = self.rollout;
        let is_over = self.age() >= rollout.overtime() * CHECK_FACTOR;
        // A runtime of 0.3 begins a check without naming a kind.
        let is_suspected = |trial: &&Trial| {
            rollout.suspected.is_empty() || rollout.suspected.contains(&trial.kind.number())
        };
        let mut open = (self.age() < REPORTED_WITHIN).then_some("reports");
        let mut passed = rollout.clone();
        let is_old_topic = |topic: &u32| {
            rollout.baseline.topics.contains_key(topic)
                || self.seen.old.counts.topics.contains_key(topic)
        };
        for trial in self.trials.iter().filter(is_suspected) {
            match trial.check(self.age(), is_over) {
                Check::Failed(worse) => return self.roll_back(worse.describe(trial.name)),
                Check::Open => open = Some(trial.name),
                Check::Passed => {
                    // The outcomes of the check replace those that have raised the suspicion.
                    passed.earlier.forget(trial.kind, is_old_topic);
                    if trial.old_now.count > 0 {
                        passed.baseline.forget(trial.kind, is_old_topic);
                    }
                    passed.checked.retain(|kind| *kind != trial.kind.number());
                    passed.checked.push(trial.kind.number());
                }
            }
        }

        match open {
            Some(name) => Next::Wait(format!(
                "more {name} of both versions, since {} may be worse",
                rollout.version
            )),
            None => passed.in_phase(Phase::Baking, self.seen, self.now).into(),
        }
    }
}
