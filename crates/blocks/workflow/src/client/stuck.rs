//! Finds workflow instances that are stuck, and diagnoses why.

use super::{
    survey::Survey,
    waits::{Awaited, Wait},
};
use crate::{
    error::WorkflowError,
    findings::Findings,
    hub::{Action, Subject},
    names::EngineName,
    read::current_record,
    record::{FailingActivity, Instance, listed},
    tables::{BY_STATUS, Batch, Keys, SLOTS},
    turn::{outcomes, pause},
    workflows::Workflows,
};
use outrigger_keyspace::{Direction, Record, Snapshot, StoreFault};
use outrigger_proto::workflows::{
    HistoryEvent, OrchestrationStatus, TimerCreatedEvent, history_event::EventType,
    timer_created_event::Origin,
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
};

/// The maximum number of marked instances, of timers and of other running instances that are inspected, for each slot.
const INSPECTED_MAX: usize = 32;
/// The maximum number of an instance's most recent turns that are inspected.
pub(crate) const TURNS_MAX: usize = 200;
/// A single failure of an activity is not reported, since the retry may succeed.
const FAILURES_MIN: u32 = 2;
/// An activity that is interrupted less often is not reported, since a deploy does that.
const INTERRUPTIONS_MIN: u32 = 3;

/// An instance that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck {
    /// The instance id.
    pub id: String,
    /// The workflow name.
    pub name: String,
    /// Why the instance is stuck.
    pub why: Obstacle,
}

/// Why an instance is stuck.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No process has a worker of the app.
    NoWorker,
    /// No process has a worker of this other app, whose activity or child workflow the instance waits for.
    NoWorkerOf(String),
    /// No connected worker can run the instance, or an error has paused it, for this reason.
    Stalled(String),
    /// This many activities have timed out and still run, so the workers of this process have no room for another.
    Blocked(usize),
    /// An activity fails on every attempt.
    Failing {
        /// The activity name.
        activity: String,
        /// The number of consecutive failures, within the last 200 turns.
        times: u32,
        /// The last error message.
        error: String,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoWorker => f.write_str("no worker of the app is connected"),
            Self::NoWorkerOf(app) => {
                write!(f, "it waits for {app}, and no worker of that app is connected")
            }
            Self::Stalled(why) => match pause::error_in(why) {
                Some(error) => write!(
                    f,
                    "an error has paused it, and it needs a retry once the cause is fixed: {}: {}",
                    error.error_type, error.error_message
                ),
                None => write!(f, "no connected worker can run it: {why}"),
            },
            Self::Blocked(count) => write!(
                f,
                "{count} activities that have timed out still occupy the workers: restart the app"
            ),
            Self::Failing { activity, times, error } => {
                write!(f, "its activity {activity} has failed {times} times in a row: {error}")
            }
        }
    }
}

impl Workflows {
    /// Returns the stuck instances. If many are active, or a store is down, only some are inspected.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn stuck(&self) -> Result<Findings<Vec<Stuck>>, WorkflowError> {
        self.hub().access.authorize(Action::Get, Subject::All).await?;
        let has_workers = self.workers() > 0
            || !self.hub().ownership.members(&self.hub().engine).await?.is_empty();
        let survey = Survey::new(self.hub()).await?;
        let snapshot = &survey.snapshot;
        let Findings { items: active, is_complete } =
            active_instances(&survey, &self.hub().engine, self.hub().now_us()).await?;
        let mut stuck = Vec::new();
        let blocked_by = self.hub().workers.blocked_by();
        for (id, has_work) in active {
            let keys = Keys::new(&self.hub().engine, &id);
            // An activity that another app requested has no record.
            let instance = current_record(&**snapshot, &keys).await?.unwrap_or_default();
            if instance.has_ended() || instance.is_suspended {
                continue;
            }

            let is_ours =
                self.hub().ownership.slot_of(&keys).is_some() || self.hub().is_offered(&id);
            let why = if has_work && !has_workers {
                Some(Obstacle::NoWorker)
            } else if instance.is_stalled {
                Some(Obstacle::Stalled(instance.stall_reason.clone()))
            } else if is_ours
                && has_unclaimed(&instance)
                && let Some(count) = blocked_by
            {
                Some(Obstacle::Blocked(count))
            } else if let Some(engine) = self.absent_app(&id, &instance).await? {
                Some(Obstacle::NoWorkerOf(engine.into()))
            } else {
                let events = last_events(&**snapshot, &keys, TURNS_MAX).await?;
                failing(&events)
                    .or_else(|| failing_in_runs(&instance, &events, FAILURES_MIN))
                    .or_else(|| interrupted(&instance, &events))
            };
            stuck.extend(why.map(|why| Stuck { id, name: instance.name, why }));
        }
        Ok(Findings { items: stuck, is_complete })
    }

    /// Another app that has no worker, and whose activity or child workflow the instance waits for.
    async fn absent_app(
        &self,
        id: &str,
        instance: &Instance,
    ) -> Result<Option<EngineName>, WorkflowError> {
        if !has_unclaimed(instance) && instance.children.is_empty() {
            return Ok(None);
        }

        let apps = self.waits(id).await?.into_iter().filter_map(|Wait { what, .. }| match what {
            Awaited::Activity { app, .. } | Awaited::Child { app, .. } => app,
            _ => None,
        });
        for engine in apps.collect::<BTreeSet<_>>() {
            if self.hub().ownership.members(&engine).await?.is_empty() {
                return Ok(Some(engine));
            }
        }
        Ok(None)
    }
}

/// Whether the instance has an activity that is queued, or that another app runs.
fn has_unclaimed(instance: &Instance) -> bool {
    let claimed: usize = instance.claims.iter().map(|claim| claim.activities.len()).sum();
    claimed < instance.activities.len()
}

/// The instances that wait for a worker (`true`) or for something else (`false`).
async fn active_instances(
    survey: &Survey,
    engine: &EngineName,
    now_us: u64,
) -> Result<Findings<BTreeMap<String, bool>>, StoreFault> {
    let mut active = BTreeMap::new();
    let mut is_complete = true;
    for slots in survey.slots(engine).await? {
        let max = slots.share_of(INSPECTED_MAX);
        let marked = survey.marked(engine, slots, max).await?;
        let timers = survey.timers_before(engine, slots, u64::MAX, max).await?;
        is_complete &= marked.is_complete && timers.is_complete;
        active.extend(marked.items.into_iter().map(|id| (id, true)));
        for timer in timers.items {
            *active.entry(timer.id).or_default() |= timer.due_us <= now_us;
        }
    }

    let running = listed(OrchestrationStatus::Running).unwrap_or_default();
    let running = BY_STATUS.range(&(engine.clone(), running));
    let max = INSPECTED_MAX * SLOTS as usize;
    let running = survey.snapshot.scan(&running, max, Direction::Forward).await?;
    for entry in running.entries {
        active.entry(BY_STATUS.decode_key(&entry.key)?.2).or_default();
    }
    is_complete &= !running.more && survey.skipped.is_empty();
    Ok(Findings { items: active, is_complete })
}

/// The events of the last `turns` turns.
pub(crate) async fn last_events(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    turns: usize,
) -> Result<Vec<HistoryEvent>, StoreFault> {
    let page = snapshot.scan(&keys.history(), turns, Direction::Backward).await?;
    let mut events = Vec::new();
    for entry in page.entries.into_iter().rev() {
        let batch = Batch::decode_record(entry.value.bytes)?.events;
        events.extend(batch.into_iter().filter_map(|event| HistoryEvent::decode(event).ok()));
    }
    Ok(events)
}

#[derive(Default)]
struct Failures {
    times: u32,
    error: String,
    /// Whether a retry is in flight or scheduled.
    is_retried: bool,
    /// Whether the workflow's own code has retried it, so that any timer may be the delay before the next retry.
    is_retried_by_code: bool,
}

/// The activity that has failed most often and is still being retried. Each attempt is a separate activity with the
/// same name and input.
pub(crate) fn failing(events: &[HistoryEvent]) -> Option<Obstacle> {
    let mut attempts = HashMap::new();
    let mut failures: BTreeMap<_, Failures> = BTreeMap::new();
    let mut just_failed = Vec::new();
    for event in events {
        match &event.event_type {
            Some(EventType::WorkflowStarted(_)) => just_failed.clear(),
            Some(EventType::TaskScheduled(task)) => {
                let activity = (&task.name, &task.input);
                attempts.insert(event.event_id, activity);
                failures.entry(activity).and_modify(|failures| {
                    failures.is_retried_by_code |= !failures.is_retried;
                    failures.is_retried = true;
                });
            }
            Some(EventType::TaskCompleted(done)) => {
                attempts.get(&done.task_scheduled_id).map(|activity| failures.remove(activity));
            }
            Some(EventType::TaskFailed(failed)) => {
                let Some(activity) = attempts.get(&failed.task_scheduled_id) else { continue };
                let failures = failures.entry(*activity).or_default();
                let details = failed.failure_details.as_ref();
                failures.error =
                    details.map(|details| details.error_message.clone()).unwrap_or_default();
                failures.times += 1;
                failures.is_retried = false;
                just_failed.push(*activity);
            }
            Some(EventType::TimerCreated(timer)) => {
                for activity in &just_failed {
                    failures.entry(*activity).and_modify(|failures| {
                        failures.is_retried |=
                            failures.is_retried_by_code || may_be_retry_delay(timer);
                    });
                }
            }
            _ => {}
        }
    }

    let still = failures
        .into_iter()
        .filter(|(_, failures)| failures.is_retried && failures.times >= FAILURES_MIN);
    let ((activity, _), Failures { times, error, .. }) =
        still.max_by_key(|(_, failures)| failures.times)?;
    Some(Obstacle::Failing { activity: activity.clone(), times, error })
}

/// An activity that has failed at least `times` times in the runs before this one, and has not succeeded since.
pub(crate) fn failing_in_runs(
    instance: &Instance,
    events: &[HistoryEvent],
    times: u32,
) -> Option<Obstacle> {
    instance.failing.as_ref().filter(|failing| failing.times >= times)?.obstacle(events)
}

/// An activity that keeps losing its worker, as one does that crashes it, or that has lost the last worker that knew it.
pub(crate) fn interrupted(instance: &Instance, events: &[HistoryEvent]) -> Option<Obstacle> {
    events.iter().find_map(|event| {
        let Some(EventType::TaskScheduled(task)) = &event.event_type else { return None };
        let times = *instance.interruptions.get(&event.event_id)?;
        let is_claimed =
            instance.claims.iter().any(|claim| claim.activities.contains(&event.event_id));
        if instance.offer(event.event_id).is_some_and(|offer| !offer.is_overflow()) && !is_claimed {
            return Some(Obstacle::Stalled(format!("Activity not available: {}", task.name)));
        }
        (times >= INTERRUPTIONS_MIN).then(|| Obstacle::Failing {
            activity: task.name.clone(),
            times,
            error: "its worker or its runtime was lost while it ran".to_owned(),
        })
    })
}

/// Whether the timer may be the delay before a retry. Older SDKs do not report the purpose of their timers.
fn may_be_retry_delay(timer: &TimerCreatedEvent) -> bool {
    matches!(timer.origin, None | Some(Origin::ActivityRetry(_)))
}

impl FailingActivity {
    /// What it is for its instance, unless it has succeeded in the `events` of the present run.
    fn obstacle(&self, events: &[HistoryEvent]) -> Option<Obstacle> {
        let Self { name, times, error, .. } = self.clone();
        let has_succeeded = outcomes(events.iter())
            .any(|(activity, failure, _)| activity == name && failure.is_none());
        (!has_succeeded).then_some(Obstacle::Failing { activity: name, times, error })
    }
}
