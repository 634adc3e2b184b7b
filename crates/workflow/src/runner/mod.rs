//! The runner, the task that drives one instance: it collects new events, has a worker run the turn, and commits the
//! result.
//!
//! ```text
//!   nudges, inbox --> gathered --> turn by a worker --> conclude (pure) --> one commit --> activities, messages
//!        ^                                                                                     |
//!        '-------------------------------------------------------------------------------------'
//! ```
//!
//! It ends when the instance waits for something that is in the store (a timer, an event, another workflow), and is started
//! again when that comes. So an instance that waits takes no memory.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | what to do next |
//! | `load.rs` | reading an instance and its inbox |
//! | `ask.rs` | having a worker run the turn |
//! | `save.rs` | what is committed, and what follows from it |

mod ask;
mod load;
mod save;

pub(crate) use load::{Loaded, history};
pub(crate) use save::children_of;

use crate::{
    error::WorkflowError,
    hub::Hub,
    tables::{Caller, Instance, Keys, Pending},
    turn::{is_control, termination},
    workers::REFUSALS,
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

/// For how long an instance that waits is kept in memory.
const LINGER: Duration = Duration::from_secs(1);
/// A worker that ended its stream since it could not receive a turn is back by then.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(30);
/// The pause after the store did not do its part.
const PAUSE: Duration = Duration::from_millis(200);

/// What the task of an instance is told.
#[derive(Debug)]
pub(crate) enum Nudge {
    /// The store has something for it.
    Look,
    /// Something is due.
    Due,
    /// An activity has ended.
    Done(String, HistoryEvent),
    /// An activity that another app wanted has ended.
    Served(Bytes, Caller, HistoryEvent),
    /// It is to begin.
    Begin(Begin),
    /// The set of workers has changed.
    Worker,
    /// Another process drives it from now on.
    Leave,
}

/// The beginning of an instance.
#[derive(Debug)]
pub(crate) struct Begin {
    pub(crate) event: HistoryEvent,
    /// Whether an instance that has ended may not have had the id either.
    pub(crate) is_unique: bool,
    pub(crate) answer: Option<oneshot::Sender<Result<(), WorkflowError>>>,
    /// Where it is in the inbox, if that is how it came.
    pub(crate) row: Option<Bytes>,
    pub(crate) ancestry: Bytes,
}

/// An event that no turn has had.
#[derive(Debug)]
struct Fresh {
    event: HistoryEvent,
    /// The run it is for; empty for any.
    run: String,
    /// Where it is in the inbox, if it is there.
    row: Option<Bytes>,
}

/// What to do next.
enum Next {
    /// There may be more to do.
    Again,
    /// There is nothing to do until something comes.
    Wait,
    /// It is another process's now.
    Leave,
}

pub(crate) struct Runner {
    hub: Arc<Hub>,
    keys: Keys,
    nudges: mpsc::UnboundedReceiver<Box<Nudge>>,
    /// The instance, if it was read; in it `None` where there is none.
    loaded: Option<Option<Loaded>>,
    begins: VecDeque<Begin>,
    fresh: Vec<Fresh>,
    /// Activities that other apps want: done, and under way.
    served: Vec<(Bytes, Caller, HistoryEvent)>,
    serving: HashSet<Bytes>,
    /// Up to where the inbox was read, and whether there may be more.
    read: Stamp,
    is_unread: bool,
    /// Activities of this instance that are under way, each with its run.
    under_way: HashSet<(String, i32)>,
    last_worker: Option<u64>,
    /// Who waits for the instance to exist.
    creating: Option<oneshot::Sender<Result<(), WorkflowError>>>,
    is_leaving: bool,
    /// Whether the store says that the instance needs an owner.
    is_marked: bool,
    /// Whether a worker came since the instance stalled.
    has_new_worker: bool,
    /// How often in a row a worker could not receive its turn, and when that was.
    refusals: (u32, Mono),
}

impl Runner {
    pub(crate) fn new(
        hub: Arc<Hub>,
        id: &str,
        nudges: mpsc::UnboundedReceiver<Box<Nudge>>,
    ) -> Self {
        Self {
            refusals: (0, hub.world().mono()),
            keys: Keys::new(&hub.app, id),
            hub,
            nudges,
            loaded: None,
            begins: VecDeque::new(),
            fresh: Vec::new(),
            served: Vec::new(),
            serving: HashSet::new(),
            read: Stamp::default(),
            is_unread: true,
            under_way: HashSet::new(),
            last_worker: None,
            creating: None,
            is_leaving: false,
            is_marked: false,
            has_new_worker: true,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            while let Ok(nudge) = self.nudges.try_recv() {
                self.hear(*nudge);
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

    fn hear(&mut self, nudge: Nudge) {
        match nudge {
            Nudge::Look => self.is_unread = true,
            // Its record says what.
            Nudge::Due => {}
            Nudge::Done(run, event) => {
                if let Some(id) = activity_of(&event) {
                    self.under_way.remove(&(run.clone(), id));
                }
                self.fresh.push(Fresh { event, run, row: None });
            }
            Nudge::Served(row, caller, event) => self.served.push((row, caller, event)),
            Nudge::Begin(begin) => self.begins.push_back(begin),
            Nudge::Worker => {
                let (times, at) = self.refusals;
                let is_same = times > 0 && self.hub.world().mono().since(at) < RECONNECTED_WITHIN;
                self.has_new_worker |= !is_same;
            }
            Nudge::Leave => self.is_leaving = true,
        }
    }

    /// Waits for something to do; answers whether the task is over.
    async fn wait(&mut self) -> bool {
        let world = Arc::clone(self.hub.world());
        let is_busy = !self.under_way.is_empty() || !self.serving.is_empty();
        let is_stalled = self.record().is_some_and(|record| record.is_stalled);
        if !is_busy && self.record().is_some_and(Instance::has_ended) {
            return self.hub.retire(&self.keys.instance, &mut self.nudges);
        }
        let until = Deadline::after(&*world, LINGER);
        match within(&*world, until, self.nudges.recv()).await {
            Ok(Some(nudge)) => self.hear(*nudge),
            Ok(None) => return true,
            Err(_) if is_busy || is_stalled => {
                // What it has in memory can be read again.
                self.loaded = None;
                match self.nudges.recv().await {
                    Some(nudge) => self.hear(*nudge),
                    None => return true,
                }
            }
            Err(_) => return self.hub.retire(&self.keys.instance, &mut self.nudges),
        }
        false
    }

    /// After the store did not do its part: nothing that is known of the instance is certain.
    async fn recover(&mut self, fault: StoreFault) {
        if let Some(creating) = self.creating.take() {
            // The client may have gone.
            let _told = creating.send(Err(fault.into()));
        } else {
            tracing::warn!(instance = self.keys.instance, error = %fault, "a workflow waits for its store");
            self.hub.world().sleep(PAUSE).await;
        }
        self.forget();
    }

    /// Reads everything anew.
    fn forget(&mut self) {
        self.loaded = None;
        self.fresh.retain(|fresh| fresh.row.is_none());
        self.begins.retain(|begin| begin.row.is_none());
        self.read = Stamp::default();
        self.is_unread = true;
    }

    /// Whether turns are run here.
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
        if std::mem::take(&mut self.is_unread) {
            self.read_inbox().await?;
        }
        if !self.served.is_empty() {
            self.answer_others().await?;
        }
        if let Some(begin) = self.begins.pop_front() {
            return self.begin(begin).await;
        }
        let Some(Some(loaded)) = &self.loaded else { return self.tidy().await };
        if loaded.record.has_ended() {
            return self.after_the_end().await;
        }
        let mut record = loaded.record.clone();
        let is_too_large = self.refusals.0 >= REFUSALS && !self.has_new_worker;
        let has_workers = self.drives() && !is_too_large;
        let is_due = record.scheduled_us <= self.hub.now_us();
        let (mut events, mut rows, mut rest) = (Vec::new(), Vec::new(), Vec::new());
        for fresh in std::mem::take(&mut self.fresh) {
            // Without a worker, or before its time, only that is done which needs none.
            let can_be_done = if record.is_new && !is_due {
                termination(std::slice::from_ref(&fresh.event)).is_some()
            } else {
                has_workers || is_control(&fresh.event)
            };
            if !can_be_done {
                rest.push(fresh);
                continue;
            }
            let is_meant = fresh.run.is_empty() || fresh.run == record.run;
            rows.extend(fresh.row.clone());
            if is_meant && record.take(&fresh.event) {
                events.push(fresh);
            }
        }
        self.fresh = rest;
        let fired = if has_workers { record.fire(self.hub.now_us()) } else { Vec::new() };
        let begins = record.is_new && is_due && has_workers;
        let tries_again = record.is_stalled && has_workers && self.has_new_worker;
        if !events.is_empty() || !fired.is_empty() || begins || tries_again {
            self.has_new_worker = false;
            return self.turn(Gathered { record, has_workers, events, fired, rows }).await;
        }
        if !rows.is_empty() {
            return self.remove(rows).await;
        }
        if self.fresh.is_empty() { self.tidy().await } else { Ok(Next::Wait) }
    }

    /// An instance is to begin. Where there is one that has not ended, it is refused.
    async fn begin(&mut self, begin: Begin) -> Result<Next, StoreFault> {
        let known = self.loaded.take().flatten();
        let is_free = known.as_ref().is_none_or(|known| {
            known.record.has_ended() && !begin.is_unique && known.record.activities.is_empty()
        });
        if !is_free {
            self.loaded = Some(known);
            return self.refuse(begin).await;
        }
        let Begin { event, answer, row, ancestry, .. } = begin;
        let Some(mut new) = Loaded::beginning(event, &ancestry, self.hub.now_us()) else {
            return Ok(Next::Again);
        };
        if let Some(known) = known {
            (new.revision, new.listed) = (known.revision, known.listed);
            new.leftover = known.record.timers;
        }
        new.row = row;
        // The client that names a time does not wait for the first turn.
        let waits = new.record.scheduled_us > 0 || !self.drives();
        self.loaded = Some(Some(new));
        self.creating = answer;
        if waits && self.create().await? {
            self.created(Ok(()));
        }
        Ok(Next::Again)
    }
}

/// What a turn is about.
struct Gathered {
    /// The instance once it has taken note of the events.
    record: Instance,
    /// Whether a worker is to run it; else it is what needs none.
    has_workers: bool,
    events: Vec<Fresh>,
    /// Timers that are due.
    fired: Vec<Pending>,
    /// Rows of the inbox that are done with.
    rows: Vec<Bytes>,
}

/// Which activity has ended.
fn activity_of(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::TaskCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::TaskFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}
