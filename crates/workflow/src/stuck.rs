//! Finds workflow instances that are stuck, and diagnoses why.

use crate::{
    error::WorkflowError,
    hub::Workflows,
    ownership,
    read::stands,
    tables::{Batch, Keys, MARKS, PURGE_TIMER, SLOTS, TIMERS},
};
use outrigger_keyspace::{Direction, Level, Record, Snapshot, StoreFault};
use outrigger_proto::workflows::{
    HistoryEvent, TimerCreatedEvent, history_event::EventType, timer_created_event::Origin,
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, HashMap},
    fmt,
};

/// Most instances with work, and most timers, that are looked at in each slot.
const LOOKED_AT_MAX: usize = 32;
/// Most turns of an instance that are looked at: the last ones.
const TURNS_MAX: usize = 200;
/// An activity that has failed once may do better the next time.
const FAILURES_MIN: u32 = 2;

/// An instance that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck {
    /// Its id.
    pub id: String,
    /// Its workflow.
    pub name: String,
    /// What is in its way.
    pub why: Obstacle,
}

/// What is in the way of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No process has a worker of the app.
    NoWorker,
    /// No worker that is there can run it, for this reason.
    Stalled(String),
    /// An activity fails whenever it is tried.
    Failing {
        /// The activity.
        activity: String,
        /// How often it failed in a row, in the last 200 turns.
        times: u32,
        /// What it said the last time.
        error: String,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoWorker => f.write_str("no worker of the app is connected"),
            Self::Stalled(why) => write!(f, "no connected worker can run it: {why}"),
            Self::Failing { activity, times, error } => {
                write!(f, "its activity {activity} has failed {times} times in a row: {error}")
            }
        }
    }
}

impl Workflows {
    /// The instances that are stuck, and whether all were looked at: where many are under way, it is a part of them.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn stuck(&self) -> Result<(Vec<Stuck>, bool), WorkflowError> {
        let has_workers = self.workers() > 0 || ownership::has_members(&self.0).await?;
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        let (under_way, is_all) = under_way(&*snapshot, &self.0.app, self.0.now_us()).await?;
        let mut stuck = Vec::new();
        for (id, has_work) in under_way {
            let keys = Keys::new(&self.0.app, &id);
            // There is none where another app wants an activity of this one.
            let instance = stands(&*snapshot, &keys).await?.unwrap_or_default();
            if instance.has_ended() || instance.is_suspended {
                continue;
            }
            let why = if has_work && !has_workers {
                Some(Obstacle::NoWorker)
            } else {
                let events = last_events(&*snapshot, &keys).await?;
                if instance.is_stalled { stalled(&events) } else { failing(&events) }
            };
            stuck.extend(why.map(|why| Stuck { id, name: instance.name, why }));
        }
        Ok((stuck, is_all))
    }
}

/// Instances that wait for a worker (`true`) or for a time to come, and whether these are all.
async fn under_way(
    snapshot: &dyn Snapshot,
    app: &str,
    now_us: u64,
) -> Result<(BTreeMap<String, bool>, bool), StoreFault> {
    let (mut found, mut is_all) = (BTreeMap::new(), true);
    for slot in 0..SLOTS {
        let place = (app.to_owned(), slot);
        let (marks, timers) = (MARKS.range(&place), TIMERS.range(&place));
        let marks = snapshot.scan(&marks, LOOKED_AT_MAX, Direction::Forward).await?;
        let timers = snapshot.scan(&timers, LOOKED_AT_MAX, Direction::Forward).await?;
        is_all &= !marks.more && !timers.more;
        for entry in marks.entries {
            let (_, _, instance) = MARKS.decode_key(&entry.key)?;
            found.insert(instance, true);
        }
        for entry in timers.entries {
            let (_, _, due_us, instance, number) = TIMERS.decode_key(&entry.key)?;
            if number != PURGE_TIMER {
                *found.entry(instance).or_default() |= due_us <= now_us;
            }
        }
    }
    Ok((found, is_all))
}

async fn last_events(
    snapshot: &dyn Snapshot,
    keys: &Keys,
) -> Result<Vec<HistoryEvent>, StoreFault> {
    let page = snapshot.scan(&keys.history(), TURNS_MAX, Direction::Backward).await?;
    let mut events = Vec::new();
    for entry in page.entries.into_iter().rev() {
        let batch = Batch::decode_record(entry.value.bytes)?.events;
        events.extend(batch.into_iter().filter_map(|event| HistoryEvent::decode(event).ok()));
    }
    Ok(events)
}

fn stalled(events: &[HistoryEvent]) -> Option<Obstacle> {
    let said = events.iter().rev().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionStalled(stalled)) => stalled.description.clone(),
        _ => None,
    });
    Some(Obstacle::Stalled(said.unwrap_or_default()))
}

#[derive(Default)]
struct Failures {
    times: u32,
    error: String,
    /// Whether it is tried again, or will be after a pause.
    goes_on: bool,
}

/// The activity that has failed most often and is still being tried. Each try is an activity of its own, with the same name and
/// input.
pub(crate) fn failing(events: &[HistoryEvent]) -> Option<Obstacle> {
    let mut tried = HashMap::new();
    let mut failures: BTreeMap<_, Failures> = BTreeMap::new();
    let mut just_failed = Vec::new();
    for event in events {
        match &event.event_type {
            Some(EventType::WorkflowStarted(_)) => just_failed.clear(),
            Some(EventType::TaskScheduled(task)) => {
                let what = (&task.name, &task.input);
                tried.insert(event.event_id, what);
                failures.entry(what).and_modify(|failures| failures.goes_on = true);
            }
            Some(EventType::TaskCompleted(done)) => {
                tried.get(&done.task_scheduled_id).map(|what| failures.remove(what));
            }
            Some(EventType::TaskFailed(failed)) => {
                let Some(what) = tried.get(&failed.task_scheduled_id) else { continue };
                let failures = failures.entry(*what).or_default();
                let said = failed.failure_details.as_ref();
                failures.error = said.map(|it| it.error_message.clone()).unwrap_or_default();
                failures.times += 1;
                failures.goes_on = false;
                just_failed.push(*what);
            }
            Some(EventType::TimerCreated(timer)) if may_be_pause(timer) => {
                for what in &just_failed {
                    failures.entry(*what).and_modify(|failures| failures.goes_on = true);
                }
            }
            _ => {}
        }
    }
    let still = failures.into_iter().filter(|(_, it)| it.goes_on && it.times >= FAILURES_MIN);
    let ((activity, _), Failures { times, error, .. }) = still.max_by_key(|(_, it)| it.times)?;
    Some(Obstacle::Failing { activity: activity.clone(), times, error })
}

/// Whether the timer is the pause before another try. Older SDKs do not say what their timers are for.
fn may_be_pause(timer: &TimerCreatedEvent) -> bool {
    matches!(timer.origin, None | Some(Origin::ActivityRetry(_)))
}
