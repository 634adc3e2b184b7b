//! The pool of connected workers: assigns work items to them and tracks what each has in flight.
//!
//! A worker is a stream of work items to an app. It gets no more than its concurrency limit; the rest is queued here. When
//! a stream ends, its items go to another worker.

use crate::wire::{TurnRequest, Work, WorkItem};
use bytes::Bytes;
use futures_util::Stream;
use outrigger_kernel::{BoxFuture, World};
use outrigger_proto::workflows as pb;
use prost::Message as _;
use std::{
    collections::{BTreeMap, HashMap},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::{Notify, mpsc, oneshot};

/// The default maximum number of turns and of activities that one worker has in flight.
pub const WORKER_CONCURRENCY: [usize; 2] = [128, 1_024];
/// The default message size limit of gRPC clients, in bytes. A worker that gets a larger message closes its stream.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// After this many streams were closed over an oversized work item, the item counts as too large.
pub(crate) const REFUSALS_MAX: u32 = 2;
/// The maximum number of instances for which a worker's cached history is tracked.
const CACHED_MAX: usize = 10_000;
/// The interval of health pings, for workers that support them.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The two kinds of work, as an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Turn = 0,
    Activity = 1,
}

/// The workers of an app that are connected to this process.
pub(crate) struct Workers {
    state: Mutex<State>,
    world: Arc<dyn World>,
    /// Notified when capacity may have become free, by kind.
    capacity: [Notify; 2],
}

#[derive(Default)]
struct State {
    next: u64,
    workers: Vec<Worker>,
    in_flight: BTreeMap<u64, InFlight>,
    /// The tokens of in-flight turns and activities, for workers that do not return the token.
    turns: HashMap<String, u64>,
    activities: HashMap<(String, i32), u64>,
    /// The limit for all workers together, by kind; `None` for no limit.
    limits: [Option<usize>; 2],
}

struct Worker {
    number: u64,
    items: mpsc::Sender<WorkItem>,
    keeps_history: bool,
    concurrency: [usize; 2],
    in_flight: [usize; 2],
    /// For each instance, the run id and the number of events that the worker has cached.
    cached: HashMap<String, (String, usize)>,
}

/// A work item that a worker has in flight.
struct InFlight {
    worker: u64,
    responder: Responder,
}

enum Responder {
    Turn(String, oneshot::Sender<pb::WorkflowResponse>),
    Activity((String, i32), oneshot::Sender<pb::ActivityResponse>),
}

impl InFlight {
    fn kind(&self) -> Kind {
        match self.responder {
            Responder::Turn(..) => Kind::Turn,
            Responder::Activity(..) => Kind::Activity,
        }
    }
}

impl State {
    /// The worker `last` if it has free capacity, otherwise the least loaded worker that has some.
    fn choose(&mut self, kind: Kind, last: Option<u64>) -> Option<&mut Worker> {
        let limit = self.limits[kind as usize];
        let all: usize = self.workers.iter().map(|worker| worker.in_flight[kind as usize]).sum();
        if limit.is_some_and(|limit| all >= limit) {
            return None;
        }
        let open = |worker: &&mut Worker| {
            worker.in_flight[kind as usize] < worker.concurrency[kind as usize]
        };
        self.workers.iter_mut().filter(open).min_by_key(|worker| {
            (Some(worker.number) != last, worker.in_flight[kind as usize], worker.number)
        })
    }

    fn forget(&mut self, token: u64) -> Option<InFlight> {
        let item = self.in_flight.remove(&token)?;
        match &item.responder {
            Responder::Turn(instance, _) if self.turns.get(instance) == Some(&token) => {
                self.turns.remove(instance);
            }
            Responder::Activity(task, _) if self.activities.get(task) == Some(&token) => {
                self.activities.remove(task);
            }
            _ => {}
        }
        let kind = item.kind() as usize;
        if let Some(worker) = self.workers.iter_mut().find(|one| one.number == item.worker) {
            worker.in_flight[kind] = worker.in_flight[kind].saturating_sub(1);
        }
        Some(item)
    }
}

/// A turn before it is tailored to a worker's history cache.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) request: TurnRequest,
    /// The whole history. Only the part that the worker lacks is sent.
    pub(crate) past: Vec<Bytes>,
}

impl Workers {
    pub(crate) fn new(world: Arc<dyn World>) -> Self {
        // Tokens differ from those before a restart, whose responses may still arrive.
        let state = Mutex::new(State { next: world.random() >> 1, ..State::default() });
        Self { state, world, capacity: Default::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of connected workers.
    pub(crate) fn count(&self) -> usize {
        self.state().workers.len()
    }

    pub(crate) fn set_limits(&self, limits: [Option<usize>; 2]) {
        self.state().limits = limits;
        self.capacity.iter().for_each(Notify::notify_waiters);
    }

    /// Runs a turn on a worker, preferably on `last`. Returns the worker's number and its response.
    ///
    /// # Errors
    /// The size of the turn in bytes, if the worker disconnected before it responded.
    pub(crate) async fn turn(
        &self,
        last: Option<u64>,
        task: &Task,
    ) -> Result<(u64, pb::WorkflowResponse), usize> {
        let (sender, response) = oneshot::channel();
        let responder = Responder::Turn(task.request.instance_id.clone(), sender);
        let assignment = self.assign(Kind::Turn, last, responder, |worker| worker.turn(task)).await;
        Ok((assignment.worker, response.await.map_err(|_| assignment.bytes)?))
    }

    /// Runs an activity on a worker. If the worker disconnects before it responds, another one gets the activity.
    pub(crate) async fn activity(&self, request: &pb::ActivityRequest) -> pb::ActivityResponse {
        let mut refusals = 0;
        loop {
            let instance = request.workflow_instance.clone().unwrap_or_default().instance_id;
            let (sender, response) = oneshot::channel();
            let responder = Responder::Activity((instance, request.task_id), sender);
            let work = |_: &mut Worker| Work::Activity(request.clone());
            let assignment = self.assign(Kind::Activity, None, responder, work).await;
            if let Ok(response) = response.await {
                return response;
            }
            refusals += u32::from(assignment.bytes > MESSAGE_BYTES_MAX);
            if refusals >= REFUSALS_MAX {
                let error_message = too_large(assignment.bytes);
                let failure = pb::TaskFailureDetails {
                    error_type: "PayloadSizeExceeded".to_owned(),
                    error_message,
                    ..pb::TaskFailureDetails::default()
                };
                let failure_details = Some(failure);
                return pb::ActivityResponse { failure_details, ..pb::ActivityResponse::default() };
            }
        }
    }

    /// Assigns work to a worker, waiting until one has capacity.
    async fn assign(
        &self,
        kind: Kind,
        last: Option<u64>,
        responder: Responder,
        work: impl Fn(&mut Worker) -> Work,
    ) -> Assignment<'_> {
        let mut responder = Some(responder);
        loop {
            let mut capacity = std::pin::pin!(self.capacity[kind as usize].notified());
            // Register before the check, so that no capacity that becomes free in between is missed.
            capacity.as_mut().enable();
            {
                let mut state = self.state();
                let token = state.next;
                let assigned = state.choose(kind, last).and_then(|worker| {
                    let completion_token = format!("{token:x}");
                    let item = WorkItem { work: Some(work(worker)), completion_token };
                    let bytes = item.encoded_len();
                    // The channel holds the worker's full concurrency, so sending fails only if it is closed.
                    worker.items.try_send(item).ok()?;
                    worker.in_flight[kind as usize] += 1;
                    Some((worker.number, bytes))
                });
                if let (Some((worker, bytes)), Some(responder)) =
                    (assigned, responder.take_if(|_| assigned.is_some()))
                {
                    state.next += 1;
                    match &responder {
                        Responder::Turn(instance, _) => {
                            state.turns.insert(instance.clone(), token);
                        }
                        Responder::Activity(task, _) => {
                            state.activities.insert(task.clone(), token);
                        }
                    }
                    state.in_flight.insert(token, InFlight { worker, responder });
                    return Assignment { workers: self, token, worker, kind, bytes };
                }
            }
            capacity.await;
        }
    }

    /// Accepts a worker's response to a turn. Returns `false` if no such turn is in flight.
    pub(crate) fn turn_done(&self, response: pb::WorkflowResponse) -> bool {
        let mut state = self.state();
        let token = match u64::from_str_radix(&response.completion_token, 16) {
            Ok(token) => Some(token),
            Err(_) => state.turns.get(&response.instance_id).copied(),
        };
        let token = token.filter(|token| {
            matches!(state.in_flight.get(token), Some(InFlight { responder: Responder::Turn(instance, _), .. })
                if *instance == response.instance_id)
        });
        let Some(InFlight { worker, responder: Responder::Turn(instance, sender) }) =
            token.and_then(|token| state.forget(token))
        else {
            return false;
        };
        let is_end = |action: &pb::WorkflowAction| {
            use pb::workflow_action::WorkflowActionType::CompleteWorkflow;
            matches!(action.workflow_action_type, Some(CompleteWorkflow(_)))
        };
        // A worker drops its cached history when the run ends.
        if response.actions.iter().any(is_end)
            && let Some(worker) = state.workers.iter_mut().find(|one| one.number == worker)
        {
            worker.cached.remove(&instance);
        }
        drop(state);
        self.capacity[Kind::Turn as usize].notify_one();
        sender.send(response).is_ok()
    }

    /// Accepts a worker's response to an activity. Returns `false` if no such activity is in flight.
    pub(crate) fn activity_done(&self, response: pb::ActivityResponse) -> bool {
        let mut state = self.state();
        let token = match u64::from_str_radix(&response.completion_token, 16) {
            Ok(token) => Some(token),
            Err(_) => {
                state.activities.get(&(response.instance_id.clone(), response.task_id)).copied()
            }
        };
        let token = token.filter(|token| {
            matches!(state.in_flight.get(token), Some(InFlight { responder: Responder::Activity((instance, task), _), .. })
                if (instance, *task) == (&response.instance_id, response.task_id))
        });
        let Some(InFlight { responder: Responder::Activity(_, sender), .. }) =
            token.and_then(|token| state.forget(token))
        else {
            return false;
        };
        drop(state);
        self.capacity[Kind::Activity as usize].notify_one();
        sender.send(response).is_ok()
    }

    /// Connects a worker until the returned stream is dropped.
    pub(crate) fn connect(
        self: &Arc<Self>,
        capabilities: &[i32],
        concurrency: [usize; 2],
    ) -> WorkStream {
        let can = |wanted: pb::WorkerCapability| capabilities.contains(&wanted.into());
        let (items, receiver) = mpsc::channel(concurrency.iter().sum());
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.workers.push(Worker {
            number,
            items,
            keeps_history: can(pb::WorkerCapability::StatefulHistory),
            concurrency,
            in_flight: [0; 2],
            cached: HashMap::new(),
        });
        drop(state);
        self.capacity.iter().for_each(Notify::notify_waiters);
        let ping = can(pb::WorkerCapability::HealthPing).then(|| self.world.sleep(PING_INTERVAL));
        WorkStream { workers: Arc::clone(self), number, receiver, ping, on_end: None }
    }

    fn disconnect(&self, number: u64) {
        let mut state = self.state();
        state.workers.retain(|worker| worker.number != number);
        let tokens = state.in_flight.iter().filter(|(_, item)| item.worker == number);
        let tokens: Vec<u64> = tokens.map(|(token, _)| *token).collect();
        // Dropping the senders tells the waiting tasks that no response will come.
        let lost: Vec<InFlight> =
            tokens.into_iter().filter_map(|token| state.forget(token)).collect();
        drop((state, lost));
        // The worker's share of the limits is free for the other workers now.
        self.capacity.iter().for_each(Notify::notify_waiters);
    }
}

impl Worker {
    /// The turn with the part of the history that this worker has not cached.
    fn turn(&mut self, task: &Task) -> Work {
        let mut request = task.request.clone();
        let run = request.execution_id.clone().unwrap_or_default();
        let cached = self.cached.get(&request.instance_id).filter(|(cached, _)| *cached == run);
        let cached = cached.map_or(0, |(_, events)| *events).min(task.past.len());
        request.past_events = task.past[cached..].to_vec();
        if cached > 0 {
            let event_count = i32::try_from(cached).unwrap_or(i32::MAX);
            request.cached_history = Some(pb::CachedHistory { event_count });
        }
        if self.keeps_history {
            if self.cached.len() >= CACHED_MAX {
                self.cached.clear();
            }
            self.cached.insert(request.instance_id.clone(), (run, task.past.len()));
        }
        Work::Turn(request)
    }
}

/// The error message for a work item that is too large for the workers.
pub(crate) fn too_large(bytes: usize) -> String {
    format!(
        "it needs a message of {bytes} bytes, and workers end their stream when they get it: raise their maximum message size"
    )
}

/// The assignment of a work item to a worker. Dropping it before the response frees the worker's capacity.
struct Assignment<'a> {
    workers: &'a Workers,
    token: u64,
    worker: u64,
    kind: Kind,
    /// The encoded size of the work item.
    bytes: usize,
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        if self.workers.state().forget(self.token).is_some() {
            self.workers.capacity[self.kind as usize].notify_one();
        }
    }
}

/// The stream of work items for one worker. Dropping it disconnects the worker.
pub struct WorkStream {
    workers: Arc<Workers>,
    number: u64,
    receiver: mpsc::Receiver<WorkItem>,
    ping: Option<BoxFuture<'static, ()>>,
    pub(crate) on_end: Option<Box<dyn FnOnce() + Send>>,
}

impl Stream for WorkStream {
    type Item = WorkItem;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WorkItem>> {
        let this = self.get_mut();
        if let Poll::Ready(item) = this.receiver.poll_recv(cx) {
            return Poll::Ready(item);
        }
        if let Some(ping) = &mut this.ping
            && ping.as_mut().poll(cx).is_ready()
        {
            this.ping = Some(this.workers.world.sleep(PING_INTERVAL));
            cx.waker().wake_by_ref();
            let work = Some(Work::Ping(pb::HealthPing {}));
            return Poll::Ready(Some(WorkItem { work, completion_token: String::new() }));
        }
        Poll::Pending
    }
}

impl Drop for WorkStream {
    fn drop(&mut self) {
        self.workers.disconnect(self.number);
        if let Some(on_end) = self.on_end.take() {
            on_end();
        }
    }
}

impl std::fmt::Debug for WorkStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WorkStream({})", self.number)
    }
}
