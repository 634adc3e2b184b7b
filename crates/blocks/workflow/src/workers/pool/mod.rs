//! The pool of connected workers: assigns work items to them and matches their responses.
//!
//! A worker is a stream of work items to an app. An item counts against the worker's concurrency until the worker has
//! responded or disconnected, whether or not anybody still waits for it.

mod functions;

pub(crate) use functions::{AwaitedStep, Unanswered};

use super::{
    budget::Memory,
    cached::{CACHED_MAX, CachedHistories},
    class::{Class, Kind},
    permits::Permits,
    stream::WorkStream,
    wire::{Work, WorkItem},
    worker::{Library, Purpose, Queued, Task, Worker},
};
use crate::functions::messages::{StepTimeouts, TurnResult};
use foldhash::fast::RandomState;
use outrigger_kernel::World;
use outrigger_proto::workflows::{self as pb, workflow_action::WorkflowActionType};
use parking_lot::Mutex;
use prost::Message as _;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    pin::pin,
    sync::{Arc, Weak},
};
use tokio::sync::{Notify, mpsc, oneshot};

/// The default maximum number of turns and of activities that one worker has in flight.
pub const WORKER_CONCURRENCY: [usize; 2] = [128, 1_024];
/// The default message size limit of gRPC clients, in bytes. A worker that gets a larger message closes its stream.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// After this many streams were closed over an oversized work item, the item counts as too large.
pub(crate) const REFUSALS_MAX: u32 = 2;
/// Added to the number of an activity while one of an earlier run with the same number is in flight, so that workers
/// that return no token cannot mix up their results.
const NUMBER_OFFSET: i32 = 1 << 24;

/// The workers of an app that are connected to this process.
pub(crate) struct Workers {
    state: Mutex<State>,
    /// Notified when capacity may have become free, or the set of workers has changed.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Numbers both the workers and the tokens of items.
    next_number: u64,
    workers: Vec<Worker>,
    /// By token.
    in_flight: BTreeMap<u64, InFlight>,
    /// The token of each item in flight, for workers that do not return it.
    tokens: HashMap<Subject, u64, RandomState>,
    /// By [`Kind`]: the limit for all workers together.
    limits: [Option<usize>; 2],
    /// By kind: what counts against that limit, which is the reservations and the overdue activities.
    reserved: [usize; 2],
    /// By kind: the reservations that no worker counts yet, because their items have not been sent.
    unsent: [usize; 2],
}

/// What a response is about.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Subject {
    /// Shared by the item and its entry among the tokens.
    instance: Arc<str>,
    /// The number of the activity; `None` for a turn.
    activity: Option<i32>,
}

/// A work item that a worker has in flight.
struct InFlight {
    worker: u64,
    subject: Subject,
    origin: StepOrigin,
    /// The size of its message; 0 for a worker of durable functions.
    bytes: usize,
    /// Whether it counts against the limit of the process without a reservation.
    is_overdue: bool,
    /// Notified by each heartbeat of a step that must have some.
    heartbeat: Option<Arc<Notify>>,
    response: oneshot::Sender<Response>,
    /// Taken when its worker disconnects.
    on_disconnect: Option<oneshot::Sender<Disconnect>>,
}

/// Whose an activity is; empty for a turn.
#[derive(Default)]
struct StepOrigin {
    run: String,
    /// The id of its request, if it is not driven by its instance: it is of another app, or has outlived its run.
    request_id: Option<String>,
}

/// What the workers have in flight.
pub(crate) struct Load {
    /// How many instances they have a turn or an activity of.
    pub(crate) instances: usize,
    pub(crate) activities: usize,
}

/// A worker's response to a work item.
pub(crate) enum Response {
    Turn(pb::WorkflowResponse),
    Activity(pb::ActivityResponse),
    Function(TurnResult),
}

/// Why the stream of a worker has ended, as far as one of its items is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The worker has stopped, or lost its connection.
    Gone,
    /// The item has this many bytes, apparently more than the worker accepts.
    TooLarge(usize),
    /// Another item was too large. The worker is probably still running this one.
    OtherTooLarge,
}

/// A work item that has been sent. Its response is accepted after a disconnect too, until this is dropped.
pub(crate) struct Sent {
    workers: Arc<Workers>,
    pub(crate) token: u64,
    pub(crate) worker: u64,
    /// Whether that is a worker of durable functions.
    pub(crate) has_functions: bool,
    /// Whether such a worker was expected to have the instance in its cache.
    pub(crate) was_cached: bool,
    /// What such a worker has declared for the step.
    pub(crate) timeouts: StepTimeouts,
    pub(crate) heartbeat: Option<Arc<Notify>>,
    /// The size of its message.
    pub(crate) bytes: usize,
    /// Alive while the worker may be finishing its work, although it has closed its stream.
    pub(crate) connection: Weak<()>,
    pub(crate) response: oneshot::Receiver<Response>,
    pub(crate) disconnect: oneshot::Receiver<Disconnect>,
}

/// Room for one work item, within the limit of this process.
pub(crate) struct Reservation {
    workers: Arc<Workers>,
    kind: Kind,
    is_sent: bool,
}

/// The right to run one turn or activity: a worker has room for it, and all limits allow it.
pub(crate) struct Ticket {
    pub(crate) class: Class,
    pub(crate) reservation: Reservation,
    pub(crate) memory: Option<Memory>,
    pub(super) _permits: Option<Permits>,
}

impl Ticket {
    /// For a replay that [checks](crate::check) code. It does no work of the app, so only the room of the workers limits it.
    pub(crate) fn for_replay(class: Class, reservation: Reservation) -> Self {
        Self { class, reservation, memory: None, _permits: None }
    }
}

/// The workers that may get a turn.
#[derive(Clone, Copy)]
pub(crate) enum Recipient<'a> {
    Any {
        preferred: Option<u64>,
        except: &'a [u64],
    },
    /// The same among the workers of durable functions.
    Functions {
        preferred: u64,
        except: &'a [u64],
    },
    /// The same among the others.
    Sdks {
        except: &'a [u64],
    },
    Only(u64),
}

impl Recipient<'_> {
    const ANY: Self = Self::Any { preferred: None, except: &[] };

    fn admits(self, worker: &Worker) -> bool {
        match self {
            Self::Any { except, .. } => !except.contains(&worker.number),
            Self::Functions { except, .. } => {
                worker.has_functions() && !except.contains(&worker.number)
            }
            Self::Sdks { except } => !worker.has_functions() && !except.contains(&worker.number),
            Self::Only(number) => worker.number == number,
        }
    }

    fn prefers(self, worker: &Worker) -> bool {
        match self {
            Self::Any { preferred, .. } => preferred == Some(worker.number),
            Self::Functions { preferred, .. } => preferred == worker.number,
            Self::Sdks { .. } | Self::Only(_) => false,
        }
    }
}

impl State {
    fn worker(&mut self, number: u64) -> Option<&mut Worker> {
        self.workers.iter_mut().find(|worker| worker.number == number)
    }

    /// The workers that may know this work. If none does, all may report that.
    fn candidates(&self, class: &Class) -> impl Iterator<Item = &Worker> {
        let knows =
            |worker: &Worker| class.kind == Kind::Turn || !worker.lacks.contains(&class.name);
        let is_known = self.workers.iter().any(knows);
        self.workers.iter().filter(move |worker| !is_known || knows(worker))
    }

    /// The preferred recipient if it has room, otherwise the least loaded one that has.
    fn choose(&self, class: &Class, recipient: Recipient<'_>) -> Option<u64> {
        let is_open = |worker: &&Worker| worker.room(class.kind) > 0 && recipient.admits(worker);
        // `false` sorts first, so the preferred worker wins whatever its load.
        let rank =
            |worker: &&Worker| (!recipient.prefers(worker), worker.in_flight[class.kind as usize]);
        self.candidates(class).filter(is_open).min_by_key(rank).map(|worker| worker.number)
    }

    fn in_flight_for(&self, subject: &Subject) -> Option<&InFlight> {
        self.in_flight.get(self.tokens.get(subject)?)
    }

    /// Takes an item out of flight, and frees its room at its worker.
    fn forget(&mut self, token: u64) -> Option<InFlight> {
        let item = self.in_flight.remove(&token)?;

        // A later item about the same subject may have taken the entry.
        if self.tokens.get(&item.subject) == Some(&token) {
            self.tokens.remove(&item.subject);
        }

        let kind = if item.subject.activity.is_some() { Kind::Activity } else { Kind::Turn };
        self.reserved[kind as usize] -= usize::from(item.is_overdue);
        if let Some(worker) = self.worker(item.worker) {
            worker.in_flight[kind as usize] -= 1;
        }
        Some(item)
    }
}

impl Workers {
    pub(crate) fn new(world: &dyn World) -> Self {
        // Tokens differ from those before a restart, whose responses may still arrive.
        let state = Mutex::new(State { next_number: world.random() >> 1, ..State::default() });
        Self { state, changed: Notify::new() }
    }

    /// The number of connected workers.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().workers.len()
    }

    /// Whether the worker with this number is connected.
    pub(crate) fn is_connected(&self, worker: u64) -> bool {
        self.state.lock().worker(worker).is_some()
    }

    pub(crate) fn load(&self) -> Load {
        let state = self.state.lock();
        let subjects = || state.in_flight.values().map(|item| &item.subject);
        let instances: HashSet<_> = subjects().map(|subject| &subject.instance).collect();
        let activities = subjects().filter(|subject| subject.activity.is_some()).count();
        Load { instances: instances.len(), activities }
    }

    /// Whether room is reserved for an activity that has not been sent yet.
    pub(crate) fn has_unsent_activities(&self) -> bool {
        self.state.lock().unsent[Kind::Activity as usize] > 0
    }

    /// How many activities have timed out and still occupy a worker, if they leave no room for another one.
    pub(crate) fn blocked_by(&self) -> Option<usize> {
        let state = self.state.lock();
        let kind = Kind::Activity as usize;
        let overdue = state.in_flight.values().filter(|item| item.is_overdue).count();
        let room: usize = state.workers.iter().map(|worker| worker.concurrency[kind]).sum();
        let capacity = state.limits[kind].map_or(room, |limit| limit.min(room));
        (overdue > 0 && overdue >= capacity).then_some(overdue)
    }

    pub(crate) fn set_limits(&self, limits: [Option<usize>; 2]) {
        self.state.lock().limits = limits;
        self.changed.notify_waiters();
    }

    /// Waits until `check` returns something. It is called again whenever the workers or their load have changed.
    pub(crate) async fn when<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            // Created before the check, so that no change in between is missed.
            let changed = pin!(self.changed.notified());
            if let Some(found) = check() {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until `condition` holds. It is checked whenever the workers or their room have changed.
    pub(crate) async fn until(&self, condition: impl Fn() -> bool) {
        self.when(|| if condition() { Some(()) } else { None }).await;
    }

    /// Reserves room for work of this class, if there is some.
    pub(crate) fn try_reserve(self: &Arc<Self>, class: &Class) -> Option<Reservation> {
        let mut state = self.state.lock();
        let kind = class.kind;
        let room: usize = state.candidates(class).map(|worker| worker.room(kind)).sum();
        let limit = state.limits[kind as usize].unwrap_or(usize::MAX);

        // Unsent reservations have been promised room that the workers still show as free.
        if room <= state.unsent[kind as usize] || state.reserved[kind as usize] >= limit {
            return None;
        }

        state.reserved[kind as usize] += 1;
        state.unsent[kind as usize] += 1;
        Some(Reservation { workers: Arc::clone(self), kind, is_sent: false })
    }

    /// Sends a turn to a worker. `None` if no `recipient` is connected.
    pub(crate) async fn send_turn(
        self: &Arc<Self>,
        ticket: &mut Ticket,
        task: &Task,
        recipient: Recipient<'_>,
    ) -> Option<Sent> {
        let subject =
            Subject { instance: task.request.instance_id.as_str().into(), activity: None };

        // `None` waits for a change of the workers and tries again; `Some(None)` gives up.
        let send = || {
            let mut state = self.state.lock();
            if !state.workers.iter().any(|worker| recipient.admits(worker)) {
                return Some(None);
            }

            // Without a token, the response to an abandoned turn could be taken for the response to this one.
            if let Some(number) = state.in_flight_for(&subject).map(|item| item.worker)
                && let Some(worker) = state.worker(number)
                && !worker.returns_tokens
            {
                return None;
            }

            let worker = state.choose(&ticket.class, recipient)?;
            let (request, after) = state.worker(worker)?.turn(task);
            let purpose = task.purpose.clone();
            let queued = Queued { after, purpose, ..Queued::of(Work::Turn(request), None) };
            let reservation = &mut ticket.reservation;
            let origin = StepOrigin::default();
            self.send(&mut state, reservation, worker, subject.clone(), origin, queued).map(Some)
        };
        self.when(send).await
    }

    /// Sends an activity of the runner `runner` to a worker. `None` if the workers that had room for it have disconnected.
    pub(crate) fn send_activity(
        self: &Arc<Self>,
        ticket: &mut Ticket,
        runner: &str,
        mut request: pb::ActivityRequest,
    ) -> Option<Sent> {
        let mut state = self.state.lock();
        let instance = request.workflow_instance.as_ref();
        let run = instance.and_then(|instance| instance.execution_id.clone()).unwrap_or_default();
        let id = instance.map_or("", |instance| &instance.instance_id);
        let request_id = (runner != id).then(|| runner.to_owned());

        // An activity of an earlier run may be in flight under the same number; see `NUMBER_OFFSET`.
        let mut subject = Subject { instance: id.into(), activity: Some(request.task_id) };
        while state.in_flight_for(&subject).is_some_and(|earlier| earlier.origin.run != run) {
            request.task_id = request.task_id.wrapping_add(NUMBER_OFFSET);
            subject.activity = Some(request.task_id);
        }

        let worker = state.choose(&ticket.class, Recipient::ANY)?;
        let queued = Queued::of(Work::Activity(request), ticket.memory.take());
        let origin = StepOrigin { run, request_id };
        self.send(&mut state, &mut ticket.reservation, worker, subject, origin, queued)
    }

    fn send(
        self: &Arc<Self>,
        state: &mut State,
        reservation: &mut Reservation,
        worker: u64,
        subject: Subject,
        origin: StepOrigin,
        mut queued: Queued,
    ) -> Option<Sent> {
        let token = state.next_number;
        let kind = reservation.kind as usize;
        queued.item.completion_token = hexadecimal(token);

        let chosen = state.worker(worker)?;
        let has_functions = chosen.has_functions();
        // The workers of durable functions accept messages of any size.
        let bytes = if has_functions { 0 } else { queued.item.encoded_len() };
        let was_cached = queued.after.is_some();
        let timeouts = match &queued.item.work {
            Some(Work::Activity(request)) => chosen.timeouts_of(&request.name),
            _ => StepTimeouts::default(),
        };
        let heartbeat = timeouts.heartbeat_ms.map(|_| Arc::new(Notify::new()));

        // The channel holds the worker's full concurrency, so sending fails only if it is closed.
        chosen.items.try_send(queued).ok()?;
        chosen.in_flight[kind] += 1;

        let connection = Weak::clone(&chosen.connection);
        state.next_number += 1;
        // One reservation can serve several sends, as when a turn is offered to another worker.
        if !reservation.is_sent {
            reservation.is_sent = true;
            state.unsent[kind] -= 1;
        }

        let (responder, response) = oneshot::channel();
        let (on_disconnect, disconnect) = oneshot::channel();
        state.tokens.insert(subject.clone(), token);

        let on_disconnect = Some(on_disconnect);
        let item = InFlight {
            worker,
            subject,
            origin,
            bytes,
            is_overdue: false,
            heartbeat: heartbeat.clone(),
            response: responder,
            on_disconnect,
        };
        state.in_flight.insert(token, item);
        Some(Sent {
            workers: Arc::clone(self),
            token,
            worker,
            has_functions,
            was_cached,
            timeouts,
            heartbeat,
            bytes,
            connection,
            response,
            disconnect,
        })
    }

    /// Accepts a worker's response. Returns `false` if nobody waits for it.
    pub(crate) fn respond(&self, response: Response) -> bool {
        let (instance, activity, token) = match &response {
            Response::Turn(turn) => (&turn.instance_id, None, &turn.completion_token),
            Response::Activity(activity) => {
                (&activity.instance_id, Some(activity.task_id), &activity.completion_token)
            }
            Response::Function(_) => return false,
        };

        let mut state = self.state.lock();
        let returned_token = u64::from_str_radix(token, 16).ok();
        let token = returned_token.or_else(|| {
            state.tokens.get(&Subject { instance: instance.as_str().into(), activity }).copied()
        });
        let Some(token) = token else { return false };

        // A token alone does not end an item: the response must also be about its subject.
        let is_about_item =
            state.in_flight.get(&token).is_some_and(|InFlight { subject, .. }| {
                *subject.instance == **instance && subject.activity == activity
            });
        if !is_about_item {
            return false;
        }
        let Some(item) = state.forget(token) else { return false };

        if let Some(worker) = state.worker(item.worker) {
            worker.returns_tokens = returned_token.is_some();
            let is_end = |action: &pb::WorkflowAction| {
                matches!(action.workflow_action_type, Some(WorkflowActionType::CompleteWorkflow(_)))
            };
            // A worker drops its cached history when the run ends.
            if matches!(&response, Response::Turn(turn) if turn.actions.iter().any(is_end)) {
                worker.forget(instance);
            }
        }

        drop(state);
        self.changed.notify_waiters();
        item.response.send(response).is_ok()
    }

    /// Records that `worker` does not know the activity `name`. Returns whether another one may.
    pub(crate) fn lacks_activity(&self, worker: u64, name: &str) -> bool {
        let mut state = self.state.lock();
        if let Some(worker) = state.worker(worker)
            && worker.lacks.len() < CACHED_MAX
        {
            worker.lacks.insert(name.to_owned());
        }
        state.workers.iter().any(|other| other.number != worker && !other.lacks.contains(name))
    }

    /// Connects a worker until the returned stream is dropped, which then calls `on_end`.
    pub(crate) fn connect(
        self: &Arc<Self>,
        world: &Arc<dyn World>,
        capabilities: &[i32],
        concurrency: [usize; 2],
        connection: Weak<()>,
        on_end: impl FnOnce() + Send + 'static,
    ) -> WorkStream {
        let can = |wanted: pb::WorkerCapability| capabilities.contains(&wanted.into());
        let library = if can(pb::WorkerCapability::StatefulHistory) {
            Library::CachingSdk(CachedHistories::default())
        } else {
            Library::Sdk
        };
        let pinged = can(pb::WorkerCapability::HealthPing).then_some(world);
        let (_, stream) = self.add(library, concurrency, connection, pinged, on_end);
        stream
    }

    /// Returns the number of the new worker, and its stream.
    fn add(
        self: &Arc<Self>,
        library: Library,
        concurrency: [usize; 2],
        connection: Weak<()>,
        pinged: Option<&Arc<dyn World>>,
        on_end: impl FnOnce() + Send + 'static,
    ) -> (u64, WorkStream) {
        let (items, receiver) = mpsc::channel(concurrency.iter().sum());
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.workers.push(Worker {
            number,
            items,
            connection,
            returns_tokens: matches!(library, Library::Functions(..)),
            library,
            concurrency,
            in_flight: [0; 2],
            lacks: HashSet::new(),
        });
        drop(state);
        self.changed.notify_waiters();

        let workers = Arc::clone(self);
        let stream = WorkStream::new(receiver, pinged, move || {
            workers.disconnect(number);
            on_end();
        });
        (number, stream)
    }

    /// Gives the worker no more work. Its stream ends after the items that it has been given.
    pub(crate) fn disconnect(&self, number: u64) {
        let mut state = self.state.lock();
        // A worker that has drained ends its stream later, and still has its steps.
        if state.worker(number).is_none() {
            return;
        }
        state.workers.retain(|worker| worker.number != number);

        // A worker closes its stream when it gets an oversized message, so such an item is taken for the cause.
        let is_too_large =
            |item: &InFlight| item.worker == number && item.bytes > MESSAGE_BYTES_MAX;
        let has_too_large = state.in_flight.values().any(is_too_large);
        let mut abandoned = Vec::new();
        for (token, item) in state.in_flight.iter_mut().filter(|(_, item)| item.worker == number) {
            let why = if is_too_large(item) {
                Disconnect::TooLarge(item.bytes)
            } else if has_too_large {
                Disconnect::OtherTooLarge
            } else {
                Disconnect::Gone
            };
            // An item that is awaited stays until its `Sent` is dropped, since its response may still come.
            let is_awaited =
                item.on_disconnect.take().is_some_and(|waiting| waiting.send(why).is_ok());
            if !is_awaited {
                abandoned.push(*token);
            }
        }

        for token in abandoned {
            state.forget(token);
        }
        drop(state);
        self.changed.notify_waiters();
    }
}

impl Queued {
    fn of(work: Work, memory: Option<Memory>) -> Self {
        let item = WorkItem { work: Some(work), completion_token: String::new() };
        Self { item, after: None, purpose: Purpose::Turn, _memory: memory }
    }
}

/// `number` as `{:x}` writes it, without the cost of a formatter.
pub(crate) fn hexadecimal(number: u64) -> String {
    let digits = number.checked_ilog2().unwrap_or(0) / 4 + 1;
    let digit =
        |place: u32| char::from(b"0123456789abcdef"[(number >> (4 * place)) as usize & 0xf]);
    (0..digits).rev().map(digit).collect()
}

/// The error message for a work item that is too large for the workers.
pub(crate) fn too_large(bytes: usize) -> String {
    format!(
        "it needs a message of {bytes} bytes, and workers end their stream when they get it: raise their maximum message size"
    )
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.workers.state.lock();
        state.reserved[self.kind as usize] -= 1;
        state.unsent[self.kind as usize] -= usize::from(!self.is_sent);
        drop(state);
        self.workers.changed.notify_waiters();
    }
}

impl Sent {
    /// Lets an activity that has timed out count against the limit of the process for as long as it occupies its worker.
    pub(crate) fn set_overdue(&self) {
        let state = &mut *self.workers.state.lock();
        if let Some(item) = state.in_flight.get_mut(&self.token) {
            item.is_overdue = true;
            state.reserved[Kind::Activity as usize] += 1;
        }
    }

    /// Waits for the result of a worker of durable functions.
    pub(crate) async fn function_result(&mut self) -> Result<TurnResult, Disconnect> {
        tokio::select! {
            biased;
            Ok(Response::Function(result)) = &mut self.response => Ok(result),
            _ = &mut self.disconnect => Err(Disconnect::Gone),
        }
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        let mut state = self.workers.state.lock();
        // Closed under the lock, so that a later disconnect finds nobody waiting, and forgets the item itself.
        self.disconnect.close();
        if state.worker(self.worker).is_none() {
            state.forget(self.token);
            self.workers.changed.notify_waiters();
        }
    }
}

/// Waits for the response to a turn.
pub(crate) async fn response_to(sent: &mut Sent) -> Result<pb::WorkflowResponse, Disconnect> {
    tokio::select! {
        biased;
        Ok(Response::Turn(response)) = &mut sent.response => Ok(response),
        disconnect = &mut sent.disconnect => Err(disconnect.unwrap_or(Disconnect::Gone)),
    }
}

#[cfg(test)]
#[test]
fn tokens_are_hexadecimal() {
    for number in [0, 1, 0xf, 0x10, 0x0123_4567_89ab_cdef, 1 << 63, u64::MAX] {
        assert_eq!(hexadecimal(number), format!("{number:x}"));
    }
}
