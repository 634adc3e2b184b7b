//! Tells what an instance waits for, and since when. It is read from the history, so any process can tell.

use crate::{
    error::WorkflowError,
    events::{activity_of, call_hash, decoded, time_of},
    history::{self, Note},
    hub::Action,
    names::EngineName,
    read::current_record,
    record::{Instance, START_TIMER},
    tables::{Caller, INBOX, Keys},
    time::{due, micros, moved},
    turn::moved_by,
    workflows::Workflows,
};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_proto::workflows::{
    HistoryEvent, history_event::EventType, timer_created_event::Origin,
};
use outrigger_work::{Limit, Scan};
use std::collections::{BTreeMap, HashMap};

/// The maximum number of waits that are told.
const WAITS_MAX: usize = 100;
/// How much of the inbox is searched for results.
const INBOX_MAX: Limit = Limit { rows: 1_000, bytes: 4 << 20 };

/// Something that an instance waits for. Times are microseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// What it waits for.
    pub what: Awaited,
    /// Since when.
    pub since_us: u64,
}

/// What an instance waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The instance is suspended.
    Resume,
    /// A worker has to run its next turn.
    Turn,
    /// Its scheduled start, at this time.
    Start(u64),
    /// A timer that is due at this time.
    Timer(u64),
    /// The pause before the next attempt of an activity or child workflow, which ends at this time.
    Retry(u64),
    /// An external event.
    Event {
        /// Its name; `None` if the SDK does not report it.
        name: Option<String>,
        /// When the wait times out.
        until_us: Option<u64>,
    },
    /// An activity.
    Activity {
        /// Its name.
        name: String,
        /// The app that runs it, if that is another one.
        app: Option<EngineName>,
        /// 1, plus the number of failures in a row with the same input, and of the times it has lost its worker.
        attempt: u32,
        /// Whether it has been handed to a worker; otherwise it is queued.
        is_running: bool,
    },
    /// A child workflow.
    Child {
        /// The name of its workflow.
        name: String,
        /// Its id.
        id: String,
        /// The app that runs it, if that is another one.
        app: Option<EngineName>,
    },
}

/// What a history leaves open, by event number.
#[derive(Default)]
struct OpenWaits {
    waits: BTreeMap<i32, Wait>,
    /// For each open activity, a hash of its name and input; and by that hash, its failures in a row.
    calls: HashMap<i32, u64>,
    failures: HashMap<u64, u32>,
}

impl OpenWaits {
    fn move_timers(&mut self, by_us: i64) {
        for wait in self.waits.values_mut() {
            if let Awaited::Timer(at)
            | Awaited::Retry(at)
            | Awaited::Event { until_us: Some(at), .. } = &mut wait.what
            {
                *at = moved(*at, by_us);
            }
        }
    }

    fn apply(&mut self, event: HistoryEvent) {
        let number = event.event_id;
        let since_us = time_of(&event);
        if let Some(call) = activity_of(&event).and_then(|number| self.calls.remove(&number)) {
            let has_failed = matches!(event.event_type, Some(EventType::TaskFailed(_)));
            let failures = self.failures.remove(&call).unwrap_or_default() + 1;
            if has_failed {
                self.failures.insert(call, failures);
            }
        }

        if let Some(Note::Withdrawn { timers }) = Note::of(&event) {
            timers.iter().for_each(|number| drop(self.waits.remove(number)));
        }

        let app = event.router.and_then(|router| router.target_app_id).map(EngineName::from_text);
        let what = match event.event_type {
            Some(EventType::TaskScheduled(task)) => {
                let call = call_hash(&task.name, task.input.as_deref());
                self.calls.insert(number, call);
                let attempt = self.failures.get(&call).map_or(1, |failures| failures + 1);
                Awaited::Activity { name: task.name, app, attempt, is_running: false }
            }
            Some(EventType::ChildWorkflowInstanceCreated(child)) => {
                Awaited::Child { name: child.name, id: child.instance_id, app }
            }
            Some(EventType::TimerCreated(timer)) => {
                match (timer.origin, due(timer.fire_at.as_ref())) {
                    (Some(Origin::ExternalEvent(external)), until_us) => {
                        Awaited::Event { name: Some(external.name), until_us }
                    }
                    (Some(Origin::ActivityRetry(_) | Origin::ChildWorkflowRetry(_)), Some(at)) => {
                        Awaited::Retry(at)
                    }
                    (_, at) => Awaited::Timer(at.unwrap_or(u64::MAX)),
                }
            }
            Some(EventType::ExecutionResumed(resumed)) => {
                return self.move_timers(moved_by(&resumed).unwrap_or_default());
            }
            Some(other) => return self.close(&other),
            None => return,
        };
        self.waits.insert(number, Wait { what, since_us });
    }

    /// Removes the wait that `event` ends.
    fn close(&mut self, event: &EventType) {
        let number = match event {
            EventType::TaskCompleted(task) => Some(task.task_scheduled_id),
            EventType::TaskFailed(task) => Some(task.task_scheduled_id),
            EventType::ChildWorkflowInstanceCompleted(child) => Some(child.task_scheduled_id),
            EventType::ChildWorkflowInstanceFailed(child) => Some(child.task_scheduled_id),
            EventType::TimerFired(timer) => Some(timer.timer_id),
            EventType::EventRaised(raised) => self.waits.iter().find_map(|(number, wait)| {
                let Awaited::Event { name: Some(name), .. } = &wait.what else { return None };
                (name.to_lowercase() == raised.name.to_lowercase()).then_some(*number)
            }),
            _ => None,
        };
        number.and_then(|number| self.waits.remove(&number));
    }
}

impl Workflows {
    /// What the instance waits for: at most 100 things, in the order of its history. Empty once it has ended.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn waits(&self, id: &str) -> Result<Vec<Wait>, WorkflowError> {
        let keys = Keys::new(&self.hub().engine, id);
        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let record = current_record(&*snapshot, &keys).await?;
        self.hub().access.authorize_for(Action::Get, record.as_ref()).await?;
        let Some(record) = record.filter(|record| !record.has_ended()) else {
            return Ok(Vec::new());
        };
        let mut open = OpenWaits::default();
        let now_us = self.hub().now_us();
        history::for_each(&*snapshot, &keys, |event| open.apply(event)).await?;

        let is_fresh = record.is_new || record.needs_turn || record.is_stalled;
        let due = record.timers.iter().filter(|timer| timer.fires_by(now_us));
        let mut turn_since =
            due.map(|timer| timer.due_us).chain(is_fresh.then_some(record.updated_us)).min();
        let mut inbox = Scan::new(&*snapshot, &INBOX, keys.inbox()).limit(INBOX_MAX);
        while let Some(row) = inbox.next().await? {
            let event = decoded(&row.value.event)?;
            turn_since = turn_since.into_iter().chain(event.timestamp.as_ref().map(micros)).min();
            if row.value.run.is_empty() || row.value.run == record.run {
                open.apply(event);
            }
        }

        let start =
            record.timers.iter().find(|timer| timer.number == START_TIMER && timer.due_us > now_us);
        let first = match (start, turn_since) {
            _ if record.is_suspended => Some((Awaited::Resume, record.updated_us)),
            (Some(start), _) => Some((Awaited::Start(start.due_us), record.created_us)),
            (None, Some(since_us)) => Some((Awaited::Turn, since_us)),
            // Nothing else can wake it.
            (None, None) if open.waits.is_empty() => {
                Some((Awaited::Event { name: None, until_us: None }, record.updated_us))
            }
            (None, None) => None,
        };

        let mut waits = Vec::from_iter(first.map(|(what, since_us)| Wait { what, since_us }));
        for (number, mut wait) in open.waits.into_iter().take(WAITS_MAX - waits.len()) {
            if let Awaited::Activity { attempt, .. } = &mut wait.what {
                *attempt += record.interruptions.get(&number).unwrap_or(&0);
            }
            if let Awaited::Activity { app, is_running, .. } = &mut wait.what
                && let Some(since_us) =
                    claimed(&*snapshot, &keys, &record, number, app.as_ref()).await?
            {
                *is_running = true;
                wait.since_us = since_us;
            }
            waits.push(wait);
        }
        Ok(waits)
    }
}

/// When the activity `number` was handed to a worker, which is one of `remote` if that is given; `None` while it is queued.
async fn claimed(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    record: &Instance,
    number: i32,
    remote: Option<&EngineName>,
) -> Result<Option<u64>, StoreFault> {
    let Some(remote) = remote else {
        let claim = record.claims.iter().find(|claim| claim.activities.contains(&number));
        return Ok(claim.map(|claim| claim.since_us));
    };
    let caller = Caller::of(keys, &record.run);
    let inbox = Keys::new(remote, &caller.request_id(number)).inbox();
    let request = Scan::new(snapshot, &INBOX, inbox).next().await?;
    Ok(request.and_then(|request| Some(request.value.claim?.since_us)))
}
