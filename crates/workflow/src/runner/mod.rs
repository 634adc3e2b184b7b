//! The runner, the task that drives one instance: it collects new events, has a worker run the turn, and commits the
//! result.
//!
//! ```text
//!   signals, inbox --> inputs  --> turn by a worker --> conclude (pure) --> one commit --> activities, messages
//!        ^                                                                                     |
//!        '-------------------------------------------------------------------------------------'
//! ```
//!
//! The runner exits when the instance waits for something that is in the store (a timer, an event, a child workflow),
//! and is started again when that arrives. So a waiting instance takes no memory.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the main loop |
//! | `load.rs` | reading an instance and its inbox |
//! | `dispatch.rs` | sending turns and activities to workers |
//! | `save.rs` | committing a turn, and starting its effects |

mod dispatch;
mod load;
mod save;

pub(crate) use load::{Loaded, history};
pub(crate) use save::children_of;

use crate::{
    error::WorkflowError,
    hub::Hub,
    tables::{Caller, Instance, Keys, PendingTimer},
    turn::{is_control, termination},
    workers::REFUSALS_MAX,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_keyspace::{Stamp, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// How long a waiting instance stays in memory.
const LINGER: Duration = Duration::from_secs(1);
/// A worker that closed its stream over an oversized turn is expected to reconnect within this time.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(30);
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A signal to the runner of an instance.
#[derive(Debug)]
pub(crate) enum Signal {
    /// The store has changes for the instance, such as new messages.
    Wake,
    /// A timer is due.
    TimerDue,
    /// An activity of the given run has ended.
    ActivityDone(String, HistoryEvent),
    /// An activity that another app requested has ended.
    RemoteActivityDone(Bytes, Caller, HistoryEvent),
    /// Start the instance.
    Start(StartRequest),
    /// The set of workers has changed.
    WorkersChanged,
    /// Another process owns the instance from now on.
    Leave,
}

/// A request to a runner to start its instance.
#[derive(Debug)]
pub(crate) struct StartRequest {
    pub(crate) event: HistoryEvent,
    /// Whether to reject the id even if the instance that has it has ended.
    pub(crate) is_unique: bool,
    pub(crate) response: Option<oneshot::Sender<Result<(), WorkflowError>>>,
    /// The inbox key, if the request came through the inbox.
    pub(crate) row: Option<Bytes>,
    pub(crate) ancestry: Bytes,
}

/// An event that no turn has processed yet.
#[derive(Debug)]
struct NewEvent {
    event: HistoryEvent,
    /// The id of the target run; empty for any run.
    run: String,
    /// The inbox key, if the event came through the inbox.
    row: Option<Bytes>,
}

/// What to do next.
enum Next {
    /// There may be more to do.
    Again,
    /// There is nothing to do until a signal arrives.
    Wait,
    /// Another process owns the instance now.
    Leave,
}

pub(crate) struct Runner {
    hub: Arc<Hub>,
    keys: Keys,
    signals: mpsc::UnboundedReceiver<Box<Signal>>,
    /// `None` until the instance is read; `Some(None)` if it does not exist.
    loaded: Option<Option<Loaded>>,
    start_requests: VecDeque<StartRequest>,
    unprocessed: Vec<NewEvent>,
    /// Activities that other apps requested: finished (`served`) and in flight (`serving`).
    served: Vec<(Bytes, Caller, HistoryEvent)>,
    serving: HashSet<Bytes>,
    /// The last inbox stamp that was read. `has_unread` says whether more messages may follow.
    read: Stamp,
    has_unread: bool,
    /// The activities of this instance that are in flight, as run id and event number.
    in_flight: HashSet<(String, i32)>,
    last_worker: Option<u64>,
    /// The client that waits for the instance to be created.
    creating: Option<oneshot::Sender<Result<(), WorkflowError>>>,
    is_leaving: bool,
    /// Whether the instance is marked in the store as needing an owner.
    is_marked: bool,
    /// Whether a worker has connected since the instance stalled.
    has_new_worker: bool,
    /// How many times in a row a worker could not receive the turn, and when that last happened.
    refusals: (u32, Mono),
}

impl Runner {
    pub(crate) fn new(
        hub: Arc<Hub>,
        id: &str,
        signals: mpsc::UnboundedReceiver<Box<Signal>>,
    ) -> Self {
        Self {
            refusals: (0, hub.world().mono()),
            keys: Keys::new(&hub.app, id),
            hub,
            signals,
            loaded: None,
            start_requests: VecDeque::new(),
            unprocessed: Vec::new(),
            served: Vec::new(),
            serving: HashSet::new(),
            read: Stamp::default(),
            has_unread: true,
            in_flight: HashSet::new(),
            last_worker: None,
            creating: None,
            is_leaving: false,
            is_marked: false,
            has_new_worker: true,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            while let Ok(signal) = self.signals.try_recv() {
                self.handle(*signal);
            }
            let next = if self.is_leaving { Ok(Next::Leave) } else { self.step().await };
            match next {
                Ok(Next::Again) => {}
                Ok(Next::Wait) => {
                    if self.wait().await {
                        return;
                    }
                }
                Ok(Next::Leave) => {
                    if self.leave().await {
                        return;
                    }
                }
                Err(fault) => self.recover(fault).await,
            }
        }
    }

    fn handle(&mut self, signal: Signal) {
        match signal {
            Signal::Wake => self.has_unread = true,
            // The next step finds the due timers in the record.
            Signal::TimerDue => {}
            Signal::ActivityDone(run, event) => {
                if let Some(id) = activity_of(&event) {
                    self.in_flight.remove(&(run.clone(), id));
                }
                self.unprocessed.push(NewEvent { event, run, row: None });
            }
            Signal::RemoteActivityDone(row, caller, event) => {
                self.served.push((row, caller, event))
            }
            Signal::Start(begin) => self.start_requests.push_back(begin),
            Signal::WorkersChanged => {
                let (times, at) = self.refusals;
                let is_same = times > 0 && self.hub.world().mono().since(at) < RECONNECTED_WITHIN;
                self.has_new_worker |= !is_same;
            }
            Signal::Leave => self.is_leaving = true,
        }
    }

    /// Waits for a signal. Returns whether the runner must exit.
    async fn wait(&mut self) -> bool {
        let world = Arc::clone(self.hub.world());
        let is_busy = !self.in_flight.is_empty() || !self.serving.is_empty();
        let is_stalled = self.record().is_some_and(|record| record.is_stalled);
        if !is_busy && self.record().is_some_and(Instance::has_ended) {
            return self.hub.retire(&self.keys.instance, &mut self.signals);
        }
        let until = Deadline::after(&*world, LINGER);
        match within(&*world, until, self.signals.recv()).await {
            Ok(Some(signal)) => self.handle(*signal),
            Ok(None) => return true,
            Err(_) if is_busy || is_stalled => {
                // Free the memory; the instance can be read again.
                self.loaded = None;
                match self.signals.recv().await {
                    Some(signal) => self.handle(*signal),
                    None => return true,
                }
            }
            Err(_) => return self.hub.retire(&self.keys.instance, &mut self.signals),
        }
        false
    }

    /// Recovers from a store error, after which the state in memory cannot be trusted.
    async fn recover(&mut self, fault: StoreFault) {
        if let Some(creating) = self.creating.take() {
            // The client may have disconnected.
            let _sent = creating.send(Err(fault.into()));
        } else {
            tracing::warn!(instance = self.keys.instance, error = %fault, "the store failed for a workflow; retrying");
            self.hub.world().sleep(RETRY_DELAY).await;
        }
        self.invalidate();
    }

    /// Discards the state that was read from the store, so that the next step reads it again.
    fn invalidate(&mut self) {
        self.loaded = None;
        self.unprocessed.retain(|new| new.row.is_none());
        self.start_requests.retain(|begin| begin.row.is_none());
        self.read = Stamp::default();
        self.has_unread = true;
    }

    /// Whether this process runs the instance's turns.
    fn drives(&self) -> bool {
        self.hub.workers.count() > 0 && self.hub.owns(&self.keys.app, &self.keys.instance)
    }

    fn record(&self) -> Option<&Instance> {
        self.loaded.as_ref()?.as_ref().map(|loaded| &loaded.record)
    }

    async fn step(&mut self) -> Result<Next, StoreFault> {
        if self.loaded.is_none() {
            self.load().await?;
        }
        if std::mem::take(&mut self.has_unread) {
            self.read_inbox().await?;
        }
        if !self.served.is_empty() {
            self.send_remote_results().await?;
        }
        if let Some(begin) = self.start_requests.pop_front() {
            return self.begin(begin).await;
        }
        let Some(Some(loaded)) = &self.loaded else { return self.tidy().await };
        if loaded.record.has_ended() {
            return self.after_end().await;
        }
        let mut record = loaded.record.clone();
        let is_too_large = self.refusals.0 >= REFUSALS_MAX && !self.has_new_worker;
        let has_workers = self.drives() && !is_too_large;
        let is_due = record.scheduled_us <= self.hub.now_us();
        let (mut events, mut rows, mut rest) = (Vec::new(), Vec::new(), Vec::new());
        for unprocessed in std::mem::take(&mut self.unprocessed) {
            // Without a worker only control events are processed, and before the start time only a termination.
            let can_be_done = if record.is_new && !is_due {
                termination(std::slice::from_ref(&unprocessed.event)).is_some()
            } else {
                has_workers || is_control(&unprocessed.event)
            };
            if !can_be_done {
                rest.push(unprocessed);
                continue;
            }
            let is_for_run = unprocessed.run.is_empty() || unprocessed.run == record.run;
            rows.extend(unprocessed.row.clone());
            if is_for_run && record.apply_event(&unprocessed.event) {
                events.push(unprocessed);
            }
        }
        self.unprocessed = rest;
        let fired = if has_workers { record.fire(self.hub.now_us()) } else { Vec::new() };
        let begins = record.is_new && is_due && has_workers;
        let retries = record.is_stalled && has_workers && self.has_new_worker;
        if !events.is_empty() || !fired.is_empty() || begins || retries {
            self.has_new_worker = false;
            return self.turn(TurnInput { record, has_workers, events, fired, rows }).await;
        }
        if !rows.is_empty() {
            return self.remove(rows).await;
        }
        if self.unprocessed.is_empty() { self.tidy().await } else { Ok(Next::Wait) }
    }

    /// Starts the instance. The request is refused if an instance with this id has not ended.
    async fn begin(&mut self, begin: StartRequest) -> Result<Next, StoreFault> {
        let known = self.loaded.take().flatten();
        let is_free = known.as_ref().is_none_or(|known| {
            known.record.has_ended() && !begin.is_unique && known.record.activities.is_empty()
        });
        if !is_free {
            self.loaded = Some(known);
            return self.refuse(begin).await;
        }
        let StartRequest { event, response, row, ancestry, .. } = begin;
        let Some(mut new) = Loaded::beginning(event, &ancestry, self.hub.now_us()) else {
            return Ok(Next::Again);
        };
        if let Some(known) = known {
            (new.revision, new.listed) = (known.revision, known.listed);
            new.leftover = known.record.timers;
        }
        new.row = row;
        // A client that schedules a start time does not wait for the first turn.
        let waits = new.record.scheduled_us > 0 || !self.drives();
        self.loaded = Some(Some(new));
        self.creating = response;
        if waits && self.create().await? {
            self.created(Ok(()));
        }
        Ok(Next::Again)
    }
}

/// The inputs that were collected for a turn.
struct TurnInput {
    /// The record after the events were applied to it.
    record: Instance,
    /// Whether a worker runs the turn; otherwise it has only control events.
    has_workers: bool,
    events: Vec<NewEvent>,
    /// Timers that are due.
    fired: Vec<PendingTimer>,
    /// The inbox keys that the turn consumes.
    rows: Vec<Bytes>,
}

/// The event number of the activity whose end `event` reports.
fn activity_of(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::TaskCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::TaskFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}
