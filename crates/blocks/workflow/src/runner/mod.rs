//! The runner, the task that drives one instance: it collects new events, has a worker run the turn, and commits the
//! result.
//!
//! ```text
//!   signals, inbox --> ticket --> turn by a worker --> conclude (pure) --> one commit --> activities, messages
//!        ^                                                                                     |
//!        '-------------------------------------------------------------------------------------'
//! ```
//!
//! A runner exits when its instance waits, for whatever reason, and the next signal starts another. So a waiting
//! instance takes no memory.
//!
//! Any process may have a runner for an instance, to create it, apply a control event or store an activity's result.
//! Only the owner of the slot runs turns and starts activities, unless it has offered them to the others.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the main loop |
//! | `load.rs` | reading an instance, its history and its inbox |
//! | `start.rs` | creating an instance |
//! | `flow.rs` | queueing it for the limits of its key |
//! | `summary.rs` | what a search needs to know of a turn |
//! | `control.rs` | terminating, suspending and resuming; what follows the end |
//! | `turns.rs` | a turn, from its events to its commit |
//! | `dispatch.rs` | finding a worker that can run a turn |
//! | `activities.rs` | claiming and starting the instance's activities |
//! | `declines.rs` | work that the workers lack the code for |
//! | `remote.rs` | an activity that another app has requested |
//! | `unawaited.rs` | activities that outlive their run |
//! | `repairs.rs` | what a retry needs before and after it |
//! | `save.rs` | commits |

mod activities;
mod control;
mod declines;
mod dispatch;
mod flow;
mod load;
mod remote;
mod repairs;
mod save;
mod start;
mod summary;
mod turns;
mod unawaited;

pub(crate) use start::{StartRequest, beginning};

pub(crate) use dispatch::response_to;

use crate::{
    activity::Report,
    admission::{Class, Ticket},
    flow::Lane,
    hub::Hub,
    tables::{Instance, Keys},
    vault::{Lack, Sealed},
    workers::Kind,
};
use load::{Inbox, Loaded, NewEvent};
use outrigger_kernel::{Deadline, Mono, sandbox::InFlight, within};
use outrigger_keyspace::StoreFault;
use start::Creating;
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// How long a waiting instance stays in memory, if the cache has room for it.
const LINGER: Duration = Duration::from_secs(1);
/// The size of a runner apart from its events, for the cache.
const RUNNER_BYTES: usize = 16 << 10;
/// A worker that closed its stream over an oversized turn is expected to reconnect within this time.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(30);
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A signal to the runner of an instance.
pub(crate) enum Signal {
    /// The store has changes for the instance, or its owner has changed.
    Wake,
    /// The same from the task of a slot.
    Woken {
        /// Held until the runner has looked at the instance.
        pace: Option<OwnedSemaphorePermit>,
        /// Whether the workers have changed, so that a stalled instance is tried again.
        retries: bool,
    },
    /// The process that has claimed activities under this session is lost.
    SessionEnded { session: String, pace: Option<OwnedSemaphorePermit> },
    /// An activity has ended on its worker.
    Activity(Report),
    /// The instance's turn in a queue has come.
    Ticket(Ticket),
    /// The queue of this class stands still, so its activities are to be offered to the other processes.
    Offer(Class),
    /// Start the instance.
    Start(StartRequest),
}

/// What to do next.
enum Next {
    /// There may be more to do.
    Again,
    /// There is nothing to do until a signal arrives.
    Wait,
}

pub(crate) struct Runner {
    hub: Arc<Hub>,
    keys: Keys,
    signals: mpsc::UnboundedReceiver<Box<Signal>>,
    /// Whether the store must be read before the next step.
    is_stale: bool,
    /// The revision of the stored record; 0 if there is none.
    revision: u64,
    loaded: Option<Loaded>,
    inbox: Inbox,
    /// Results of activities that are not stored yet.
    results: Vec<NewEvent>,
    /// The activities that have come back without having begun, which is no interruption.
    given_back: BTreeSet<i32>,
    /// The run and number of each activity that has come back without a result, since the runner last waited.
    losses: Vec<(String, i32)>,
    /// The sessions whose claims are to be taken away.
    ended_sessions: Vec<String>,
    /// Clients' requests to start the instance.
    start_requests: VecDeque<StartRequest>,
    creating: Option<Creating>,
    tickets: Vec<Ticket>,
    /// For an activity that another app has requested: the lane of its caller.
    requested_lane: Lane,
    /// The classes whose activities are offered if they get no ticket.
    overflowing: BTreeSet<Class>,
    /// Whether nothing has happened since the activities were last claimed.
    are_activities_settled: bool,
    /// Held from reading a large history or inbox until the step ends or has a ticket.
    reading: Option<OwnedSemaphorePermit>,
    pace: Option<OwnedSemaphorePermit>,
    /// Whether work that the workers could not run is sent to them again.
    retries: bool,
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
            keys: Keys::new(&hub.app, id),
            hub,
            signals,
            is_stale: true,
            revision: 0,
            loaded: None,
            inbox: Inbox::default(),
            results: Vec::new(),
            given_back: BTreeSet::new(),
            losses: Vec::new(),
            ended_sessions: Vec::new(),
            start_requests: VecDeque::new(),
            creating: None,
            tickets: Vec::new(),
            requested_lane: Lane::default(),
            overflowing: BTreeSet::new(),
            are_activities_settled: false,
            reading: None,
            pace: None,
            retries: false,
            refusals: (0, Mono::default()),
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            while let Ok(signal) = self.signals.try_recv() {
                self.handle(*signal);
            }
            let in_flight = InFlight::new(&**self.hub.world(), "a turn of a workflow");
            let next = self.step().await;
            drop(in_flight);
            (self.reading, self.pace) = (None, None);
            match next {
                Ok(Next::Again) => {}
                Ok(Next::Wait) if self.wait().await => return,
                Ok(Next::Wait) => {}
                // Results of activities exist only here, so they keep the runner.
                Err(fault) if Lack::of(&fault).is_some() && self.results.is_empty() => {
                    if self.give_up(&fault) {
                        return;
                    }
                }
                Err(fault) => self.recover(fault).await,
            }
        }
    }

    fn handle(&mut self, signal: Signal) {
        self.are_activities_settled = false;
        match signal {
            Signal::Wake => self.is_stale = true,
            Signal::Woken { pace, retries } => {
                (self.is_stale, self.pace) = (true, pace);
                self.retries |= retries && self.reconnects_until().is_none();
            }
            Signal::SessionEnded { session, pace } => {
                (self.is_stale, self.pace) = (true, pace);
                self.ended_sessions.push(session);
            }
            Signal::Activity(report) => {
                self.hub.activities.reported(&self.keys.instance, &report);
                let Report { run, number, result, is_unknown, .. } = report;
                self.given_back.remove(&number);
                self.given_back.extend((is_unknown && result.is_none()).then_some(number));
                match result {
                    Some(event) => self.results.push(NewEvent::result(event, run, is_unknown)),
                    None => self.losses.push((run, number)),
                }
            }
            Signal::Ticket(ticket) => {
                self.retries |= ticket.class.kind == Kind::Turn;
                self.tickets.push(ticket);
            }
            Signal::Offer(class) => drop(self.overflowing.insert(class)),
            Signal::Start(request) => {
                self.is_stale = true;
                self.start_requests.push_back(request);
            }
        }
    }

    async fn step(&mut self) -> Result<Next, StoreFault> {
        if self.is_stale {
            self.refresh().await?;
        }
        if self.loaded.is_none() && self.inbox.request.is_some() {
            return self.serve().await;
        }
        self.pass_on_reports().await?;
        if self.creating.is_none() && self.has_start_request() {
            return self.begin().await;
        }
        Sealed::refuse(self.record().and_then(|record| record.sealed.as_deref()))?;
        self.screen_inbox().await?;
        if self.record().is_none_or(Instance::has_ended) {
            return self.after_end().await;
        }
        if let Some(next) = self.apply_control().await? {
            return Ok(next);
        }
        if let Some(next) = self.enter_flow().await? {
            return Ok(next);
        }
        if self.record().is_some_and(|record| !record.unsent().is_empty())
            && let Some(next) = Box::pin(self.send_requests()).await?
        {
            return Ok(next);
        }
        if let Some(next) = self.decline_activity().await? {
            return Ok(next);
        }
        if self.record().is_some_and(|record| !record.gaps().is_empty())
            && let Some(next) = Box::pin(self.fill_gaps()).await?
        {
            return Ok(next);
        }
        if let Some(next) = self.turn().await? {
            return Ok(next);
        }
        if self.creating.is_some() {
            return self.create_without_turn().await;
        }
        if !self.results.is_empty() {
            return self.store_results().await;
        }
        if let Some(next) = self.start_activities().await? {
            return Ok(next);
        }
        self.tidy().await
    }

    /// Waits for a signal. Returns whether the runner must exit.
    async fn wait(&mut self) -> bool {
        self.tickets.clear();
        self.overflowing.clear();
        self.losses.clear();
        self.ended_sessions.clear();
        let world = Arc::clone(self.hub.world());
        let goes_on = self.record().is_some_and(|record| !record.has_ended()) && self.is_owner();
        let cached =
            goes_on.then(|| self.hub.cache.try_take(RUNNER_BYTES + self.bytes())).flatten();
        let mut until = cached.as_ref().map(|_| Deadline::after(&*world, LINGER));
        if let Some(reconnected) = self.reconnects_until().filter(|_| goes_on) {
            // The runner stays, so that the worker's reconnection does not count as a new worker.
            self.invalidate();
            until = Some(reconnected);
        }
        if let Some(until) = until
            && let Ok(Some(signal)) = within(&*world, until, self.signals.recv()).await
        {
            self.handle(*signal);
            return false;
        }
        self.hub.retire(&self.keys.instance, &self.signals)
    }

    /// Until when a worker that has refused an oversized turn is expected to reconnect; `None` if that is over.
    fn reconnects_until(&self) -> Option<Deadline> {
        let (times, at) = self.refusals;
        let until = (times > 0).then(|| Deadline(at.plus(RECONNECTED_WITHIN)))?;
        (!until.expired(self.hub.world().mono())).then_some(until)
    }

    /// Leaves an instance that this process cannot read until it can. Returns whether the runner must exit.
    fn give_up(&mut self, fault: &StoreFault) -> bool {
        self.tickets.clear();
        self.invalidate();
        self.refuse_starts(&fault.clone().into());
        self.hub.wait_for_vault(&self.keys.instance, fault);
        self.hub.retire(&self.keys.instance, &self.signals)
    }

    /// Recovers from a store error, after which the state in memory cannot be trusted.
    async fn recover(&mut self, fault: StoreFault) {
        self.tickets.clear();
        self.invalidate();
        if !self.refuse_starts(&fault.clone().into()) {
            tracing::warn!(instance = self.keys.instance, error = %fault, "the store failed for a workflow; retrying");
            self.hub.world().sleep(RETRY_DELAY).await;
        }
    }

    fn record(&self) -> Option<&Instance> {
        self.loaded.as_ref().map(|loaded| &loaded.record)
    }

    fn is_owner(&self) -> bool {
        self.hub.slot(self.keys.slot).is_some()
    }

    /// A ticket that was sent to this runner, or one that is free now. Without one, the instance is queued.
    fn ticket(&mut self, class: Class, bytes: usize, is_served: bool) -> Option<Ticket> {
        let own = self.tickets.iter().position(|ticket| ticket.class == class);
        let own = own.map(|at| self.tickets.swap_remove(at));
        let ticket = own.or_else(|| self.hub.try_ticket(&class, bytes, is_served));
        if ticket.is_none() {
            let was_asked = self.overflowing.contains(&class);
            self.hub.enqueue(class, self.lane(), (&self.keys.instance, bytes), was_asked);
        }
        ticket
    }

    /// Whether activities of this class that get no ticket are offered to the other processes.
    fn overflows(&self, class: &Class) -> bool {
        self.overflowing.contains(class) && self.is_owner()
    }
}
