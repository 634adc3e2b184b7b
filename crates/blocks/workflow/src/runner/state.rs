//! [`Runner`]: the state of the task that drives an instance, and how signals change it.

use super::{
    loaded::{Events, Inbox, Loaded, NewEvent},
    queues::enqueue,
};
use crate::{
    error::WorkflowError,
    hub::{Hub, Mailbox, Report, Signal, StartRequest},
    record::{Instance, Lane, TURN},
    tables::Keys,
    turn::TurnContext,
    workers::{Class, Kind, Ticket},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono};
use outrigger_keyspace::Write;
use outrigger_work::idempotency::Receipt;
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::OwnedSemaphorePermit;

/// A worker that closed its stream over an oversized turn is expected to reconnect within this time.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(30);

/// What to do next.
pub(super) enum Next {
    /// There may be more to do.
    Again,
    /// There is nothing to do until a signal arrives.
    Wait,
}

pub(super) struct Runner {
    pub(super) hub: Arc<Hub>,
    pub(super) keys: Keys,
    pub(super) signals: Mailbox,
    /// Whether the store must be read before the next step.
    pub(super) is_stale: bool,
    /// The revision of the stored record; 0 if there is none.
    pub(super) revision: u64,
    pub(super) loaded: Option<Loaded>,
    pub(super) inbox: Inbox,
    /// Results of activities that are not stored yet.
    pub(super) results: Vec<NewEvent>,
    /// The activities that have come back without having begun, which is no interruption.
    pub(super) given_back: BTreeSet<i32>,
    /// The run and number of each activity that has come back without a result, since the runner last waited.
    pub(super) losses: Vec<(String, i32)>,
    /// The sessions whose claims are to be taken away.
    pub(super) ended_sessions: Vec<String>,
    /// Clients' requests to start the instance.
    pub(super) start_requests: VecDeque<StartRequest>,
    pub(super) creating: Option<Creation>,
    pub(super) tickets: Vec<Ticket>,
    /// For an activity that another app has requested: the lane of its caller.
    pub(super) requested_lane: Lane,
    /// The classes whose activities are offered if they get no ticket.
    pub(super) overflowing: BTreeSet<Class>,
    /// Whether nothing has happened since the activities were last claimed.
    pub(super) are_activities_settled: bool,
    /// Held from reading a large history or inbox until the step ends or has a ticket.
    pub(super) reading: Option<OwnedSemaphorePermit>,
    pub(super) pace: Option<OwnedSemaphorePermit>,
    /// Whether work that the workers could not run is sent to them again.
    pub(super) retries: bool,
    /// How many times in a row a worker could not receive the turn, and when that last happened.
    pub(super) refusals: u32,
    pub(super) refused_at: Mono,
    /// How many steps in a row the store has failed.
    pub(super) failures: u32,
}

/// The creation of an instance, until its first turn is stored or no longer waited for.
pub(super) struct Creation {
    /// The request of the client that waits for it.
    pub(super) client: Option<StartRequest>,
    /// `None` once the instance is stored.
    pub(super) unstored: Option<Unstored>,
}

/// What the first commit of an instance has to do besides.
#[derive(Clone)]
pub(super) struct Unstored {
    /// The writes that delete the instance that has had the id.
    pub(super) cleanup: Vec<Write>,
    /// The inbox key of the start message.
    pub(super) row: Option<Bytes>,
}

impl Runner {
    pub(super) fn new(hub: Arc<Hub>, id: &str, signals: Mailbox) -> Self {
        Self {
            keys: Keys::new(&hub.engine, id),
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
            refusals: 0,
            refused_at: Mono::default(),
            failures: 0,
        }
    }

    pub(super) fn handle(&mut self, signal: Signal) {
        self.are_activities_settled = false;
        match signal {
            Signal::Wake => self.is_stale = true,
            Signal::Woken { pace, retries } => {
                self.is_stale = true;
                self.pace = pace;
                self.retries |= retries && self.reconnects_until().is_none();
            }
            Signal::SessionEnded { session, pace } => {
                self.is_stale = true;
                self.pace = pace;
                self.ended_sessions.push(session);
            }
            Signal::Activity(report) => {
                self.hub.activities.reported(&self.keys.instance, &report);
                let Report { run, number, result, is_unknown, .. } = report;
                self.given_back.remove(&number);
                if is_unknown && result.is_none() {
                    self.given_back.insert(number);
                }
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

    pub(super) fn record(&self) -> Option<&Instance> {
        self.loaded.as_ref().map(|loaded| &loaded.record)
    }

    /// The events of the run, if they are in memory.
    pub(super) fn events(&self) -> Option<&Events> {
        self.loaded.as_ref()?.events.as_ref()
    }

    pub(super) fn is_owner(&self) -> bool {
        self.hub.ownership.slot_of(&self.keys).is_some()
    }

    /// Whether this process may run the activity `number` of `record`, or its [`TURN`].
    pub(super) fn may_run(&self, record: &Instance, number: i32) -> bool {
        !record.is_stopped()
            && !record.is_queued()
            && (self.is_owner() || record.offer(number).is_some_and(|offer| self.hub.takes(offer)))
    }

    pub(super) fn is_turn_offered(&self) -> bool {
        self.record().is_some_and(|record| record.offer(TURN).is_some())
    }

    /// Until when a worker that has refused an oversized turn is expected to reconnect; `None` if that is over.
    pub(super) fn reconnects_until(&self) -> Option<Deadline> {
        if self.refusals == 0 {
            return None;
        }
        let until = Deadline(self.refused_at.plus(RECONNECTED_WITHIN));
        (!until.expired(self.hub.world().mono())).then_some(until)
    }

    /// A ticket that was sent to this runner, or one that is free now. Without one, the instance is queued.
    pub(super) fn ticket(&mut self, class: Class, bytes: usize, is_served: bool) -> Option<Ticket> {
        let sent = self.tickets.iter().position(|ticket| ticket.class == class);
        let sent = sent.map(|at| self.tickets.swap_remove(at));
        let ticket = sent.or_else(|| self.hub.admission.try_ticket(&class, bytes, is_served));
        if ticket.is_none() {
            let was_asked = self.overflowing.contains(&class);
            enqueue(&self.hub, class, self.lane(), (&self.keys.instance, bytes), was_asked);
        }
        ticket
    }

    /// Whether activities of this class that get no ticket are offered to the other processes.
    pub(super) fn overflows(&self, class: &Class) -> bool {
        self.overflowing.contains(class) && self.is_owner()
    }

    /// The lane of the instance, or of the activity that another app has requested.
    pub(super) fn lane(&self) -> Lane {
        self.record().map_or(self.requested_lane, Instance::lane)
    }

    /// Whether the instance exists only in memory so far.
    pub(super) fn is_unstored(&self) -> bool {
        self.creating.as_ref().is_some_and(|creating| creating.unstored.is_some())
    }

    /// Whether the next commit creates an instance whose start is stored already, such as a child.
    pub(super) fn is_starting_from_inbox(&self) -> bool {
        self.creating
            .as_ref()
            .and_then(|creating| creating.unstored.as_ref())
            .is_some_and(|unstored| unstored.row.is_some())
    }

    /// The idempotency key of the request for an instance that is not stored yet.
    pub(super) fn receipt(&self) -> Option<&Receipt> {
        let creating = self.creating.as_ref().filter(|creating| creating.unstored.is_some());
        creating?.client.as_ref()?.receipt.as_ref()
    }

    /// Ends the creation, and answers the client that waits for it.
    pub(super) fn created(&mut self, response: Result<(), WorkflowError>) {
        if let Some(client) = self.creating.take().and_then(|creating| creating.client) {
            client.answer(response);
        }
    }

    /// Ends a creation whose view of the store is outdated. If the instance is not stored, its request is decided anew.
    pub(super) fn restart_creation(&mut self) {
        match self.creating.take_if(|creating| creating.unstored.is_some()) {
            Some(Creation { client: Some(client), .. }) => self.start_requests.push_front(client),
            _ => self.created(Ok(())),
        }
    }

    /// Refuses the clients that wait for their request to be decided. Returns whether there were any.
    pub(super) fn refuse_starts(&mut self, error: &WorkflowError) -> bool {
        let has_clients = !self.start_requests.is_empty();
        self.start_requests.drain(..).for_each(|request| request.answer(Err(error.clone())));
        has_clients
    }

    /// Calls `f` with the instance and the time of a turn.
    pub(super) fn with_context<T>(&self, f: impl FnOnce(&TurnContext<'_>) -> T) -> T {
        f(&TurnContext {
            engine: &self.keys.engine,
            instance: &self.keys.instance,
            now_us: self.hub.now_us(),
            new_id: &|| self.hub.new_id(),
            past: self.events().map_or(&[], |events| &events.past),
        })
    }
}
