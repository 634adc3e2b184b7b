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

/// How many turns and activities one worker has at once, unless it can do with fewer only.
pub const AT_ONCE: [usize; 2] = [128, 1_024];
/// A client of gRPC receives no larger message, unless it is told to. A worker that gets one ends its stream.
pub(crate) const RECEIVED_MAX: usize = 4 << 20;
/// After so many ended streams it is the work that is too large.
pub(crate) const REFUSALS: u32 = 2;
/// Most instances of which it is known how much of their history a worker has.
const KNOWN_MAX: usize = 10_000;
/// How often a worker that wants it is shown that the stream works.
const PING_EVERY: Duration = Duration::from_secs(30);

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
    /// Notified when there may be room for more, by kind.
    room: [Notify; 2],
}

#[derive(Default)]
struct State {
    next: u64,
    workers: Vec<Worker>,
    asked: BTreeMap<u64, Asked>,
    /// What is asked, for workers that do not give back the token.
    turns: HashMap<String, u64>,
    activities: HashMap<(String, i32), u64>,
    /// How much of each kind all of them may have at once; `None` for as much as they can.
    limits: [Option<usize>; 2],
}

struct Worker {
    number: u64,
    items: mpsc::Sender<WorkItem>,
    keeps_history: bool,
    at_once: [usize; 2],
    under_way: [usize; 2],
    /// The run of each instance, and how many events of it the worker has.
    known: HashMap<String, (String, usize)>,
}

/// Something that a worker is at.
struct Asked {
    worker: u64,
    what: Answerer,
}

enum Answerer {
    Turn(String, oneshot::Sender<pb::WorkflowResponse>),
    Activity((String, i32), oneshot::Sender<pb::ActivityResponse>),
}

impl Asked {
    fn kind(&self) -> Kind {
        match self.what {
            Answerer::Turn(..) => Kind::Turn,
            Answerer::Activity(..) => Kind::Activity,
        }
    }
}

impl State {
    /// The least loaded worker with free capacity; the previous one, if it has any.
    fn choose(&mut self, kind: Kind, last: Option<u64>) -> Option<&mut Worker> {
        let limit = self.limits[kind as usize];
        let all: usize = self.workers.iter().map(|worker| worker.under_way[kind as usize]).sum();
        if limit.is_some_and(|limit| all >= limit) {
            return None;
        }
        let open =
            |worker: &&mut Worker| worker.under_way[kind as usize] < worker.at_once[kind as usize];
        self.workers.iter_mut().filter(open).min_by_key(|worker| {
            (Some(worker.number) != last, worker.under_way[kind as usize], worker.number)
        })
    }

    fn forget(&mut self, token: u64) -> Option<Asked> {
        let asked = self.asked.remove(&token)?;
        match &asked.what {
            Answerer::Turn(instance, _) if self.turns.get(instance) == Some(&token) => {
                self.turns.remove(instance);
            }
            Answerer::Activity(task, _) if self.activities.get(task) == Some(&token) => {
                self.activities.remove(task);
            }
            _ => {}
        }
        let kind = asked.kind() as usize;
        if let Some(worker) = self.workers.iter_mut().find(|one| one.number == asked.worker) {
            worker.under_way[kind] = worker.under_way[kind].saturating_sub(1);
        }
        Some(asked)
    }
}

/// A turn as every worker could run it.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) request: TurnRequest,
    /// The whole history; what of it is sent depends on the worker.
    pub(crate) past: Vec<Bytes>,
}

impl Workers {
    pub(crate) fn new(world: Arc<dyn World>) -> Self {
        // Tokens differ from those before a restart, whose answers may still arrive.
        let state = Mutex::new(State { next: world.random() >> 1, ..State::default() });
        Self { state, world, room: Default::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        self.state().workers.len()
    }

    pub(crate) fn limit(&self, limits: [Option<usize>; 2]) {
        self.state().limits = limits;
        self.room.iter().for_each(Notify::notify_waiters);
    }

    /// Has a worker run a turn, the one that ran the last one if it has capacity; answers which one did.
    ///
    /// # Errors
    /// The size of the turn when the worker went before it had answered.
    pub(crate) async fn turn(
        &self,
        last: Option<u64>,
        task: &Task,
    ) -> Result<(u64, pb::WorkflowResponse), usize> {
        let (answered, answer) = oneshot::channel();
        let what = Answerer::Turn(task.request.instance_id.clone(), answered);
        let place = self.place(Kind::Turn, last, what, |worker| worker.turn(task)).await;
        Ok((place.worker, answer.await.map_err(|_| place.bytes)?))
    }

    /// Has a worker run an activity; when it goes before it has answered, another one gets it.
    pub(crate) async fn activity(&self, request: &pb::ActivityRequest) -> pb::ActivityResponse {
        let mut refusals = 0;
        loop {
            let instance = request.workflow_instance.clone().unwrap_or_default().instance_id;
            let (answered, answer) = oneshot::channel();
            let what = Answerer::Activity((instance, request.task_id), answered);
            let work = |_: &mut Worker| Work::Activity(request.clone());
            let place = self.place(Kind::Activity, None, what, work).await;
            if let Ok(answer) = answer.await {
                return answer;
            }
            refusals += u32::from(place.bytes > RECEIVED_MAX);
            if refusals >= REFUSALS {
                let error_message = too_large(place.bytes);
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

    /// Gives work to a worker, once one has capacity.
    async fn place(
        &self,
        kind: Kind,
        last: Option<u64>,
        what: Answerer,
        work: impl Fn(&mut Worker) -> Work,
    ) -> Place<'_> {
        let mut what = Some(what);
        loop {
            let mut room = std::pin::pin!(self.room[kind as usize].notified());
            // Listening before the look, so that no place that becomes free in between is missed.
            room.as_mut().enable();
            {
                let mut state = self.state();
                let token = state.next;
                let placed = state.choose(kind, last).and_then(|worker| {
                    let completion_token = format!("{token:x}");
                    let item = WorkItem { work: Some(work(worker)), completion_token };
                    let bytes = item.encoded_len();
                    // It has room for all that a worker may have, so it is full only where it is closed.
                    worker.items.try_send(item).ok()?;
                    worker.under_way[kind as usize] += 1;
                    Some((worker.number, bytes))
                });
                if let (Some((worker, bytes)), Some(what)) =
                    (placed, what.take_if(|_| placed.is_some()))
                {
                    state.next += 1;
                    match &what {
                        Answerer::Turn(instance, _) => {
                            state.turns.insert(instance.clone(), token);
                        }
                        Answerer::Activity(task, _) => {
                            state.activities.insert(task.clone(), token);
                        }
                    }
                    state.asked.insert(token, Asked { worker, what });
                    return Place { workers: self, token, worker, kind, bytes };
                }
            }
            room.await;
        }
    }

    /// A worker has run a turn; `false` if nothing waits for that (any more).
    pub(crate) fn turn_done(&self, answer: pb::WorkflowResponse) -> bool {
        let mut state = self.state();
        let token = match u64::from_str_radix(&answer.completion_token, 16) {
            Ok(token) => Some(token),
            Err(_) => state.turns.get(&answer.instance_id).copied(),
        };
        let token = token.filter(|token| {
            matches!(state.asked.get(token), Some(Asked { what: Answerer::Turn(instance, _), .. })
                if *instance == answer.instance_id)
        });
        let Some(Asked { worker, what: Answerer::Turn(instance, answered) }) =
            token.and_then(|token| state.forget(token))
        else {
            return false;
        };
        let is_end = |action: &pb::WorkflowAction| {
            use pb::workflow_action::WorkflowActionType::CompleteWorkflow;
            matches!(action.workflow_action_type, Some(CompleteWorkflow(_)))
        };
        // It forgets the history of what has ended.
        if answer.actions.iter().any(is_end)
            && let Some(worker) = state.workers.iter_mut().find(|one| one.number == worker)
        {
            worker.known.remove(&instance);
        }
        drop(state);
        self.room[Kind::Turn as usize].notify_one();
        answered.send(answer).is_ok()
    }

    /// The same for an activity.
    pub(crate) fn activity_done(&self, answer: pb::ActivityResponse) -> bool {
        let mut state = self.state();
        let token = match u64::from_str_radix(&answer.completion_token, 16) {
            Ok(token) => Some(token),
            Err(_) => state.activities.get(&(answer.instance_id.clone(), answer.task_id)).copied(),
        };
        let token = token.filter(|token| {
            matches!(state.asked.get(token), Some(Asked { what: Answerer::Activity((instance, task), _), .. })
                if (instance, *task) == (&answer.instance_id, answer.task_id))
        });
        let Some(Asked { what: Answerer::Activity(_, answered), .. }) =
            token.and_then(|token| state.forget(token))
        else {
            return false;
        };
        drop(state);
        self.room[Kind::Activity as usize].notify_one();
        answered.send(answer).is_ok()
    }

    /// Adds a worker for as long as its stream is kept.
    pub(crate) fn connect(
        self: &Arc<Self>,
        capabilities: &[i32],
        at_once: [usize; 2],
    ) -> WorkStream {
        let can = |what: pb::WorkerCapability| capabilities.contains(&what.into());
        let (items, receiver) = mpsc::channel(at_once.iter().sum());
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.workers.push(Worker {
            number,
            items,
            keeps_history: can(pb::WorkerCapability::StatefulHistory),
            at_once,
            under_way: [0; 2],
            known: HashMap::new(),
        });
        drop(state);
        self.room.iter().for_each(Notify::notify_waiters);
        let ping = can(pb::WorkerCapability::HealthPing).then(|| self.world.sleep(PING_EVERY));
        WorkStream { workers: Arc::clone(self), number, receiver, ping, on_end: None }
    }

    fn disconnect(&self, number: u64) {
        let mut state = self.state();
        state.workers.retain(|worker| worker.number != number);
        let had = state.asked.iter().filter(|(_, asked)| asked.worker == number);
        let had: Vec<u64> = had.map(|(token, _)| *token).collect();
        // A task that waits for an answer learns that there will be none.
        let lost: Vec<Asked> = had.into_iter().filter_map(|token| state.forget(token)).collect();
        drop((state, lost));
        // Work may have been kept for it that others can have now.
        self.room.iter().for_each(Notify::notify_waiters);
    }
}

impl Worker {
    /// The turn with the part of the history that it lacks.
    fn turn(&mut self, task: &Task) -> Work {
        let mut request = task.request.clone();
        let run = request.execution_id.clone().unwrap_or_default();
        let known = self.known.get(&request.instance_id).filter(|(known, _)| *known == run);
        let known = known.map_or(0, |(_, events)| *events).min(task.past.len());
        request.past_events = task.past[known..].to_vec();
        if known > 0 {
            let event_count = i32::try_from(known).unwrap_or(i32::MAX);
            request.cached_history = Some(pb::CachedHistory { event_count });
        }
        if self.keeps_history {
            if self.known.len() >= KNOWN_MAX {
                self.known.clear();
            }
            self.known.insert(request.instance_id.clone(), (run, task.past.len()));
        }
        Work::Turn(request)
    }
}

/// Why a piece of work is not sent any more.
pub(crate) fn too_large(bytes: usize) -> String {
    format!(
        "it takes a message of {bytes} bytes, and workers end their stream when they get it: have them receive larger ones"
    )
}

/// Work that a worker has. Given up when it is dropped before it is done.
struct Place<'a> {
    workers: &'a Workers,
    token: u64,
    worker: u64,
    kind: Kind,
    /// How large it is.
    bytes: usize,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.workers.state().forget(self.token).is_some() {
            self.workers.room[self.kind as usize].notify_one();
        }
    }
}

/// The work of one worker. The worker is there until this is dropped.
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
            this.ping = Some(this.workers.world.sleep(PING_EVERY));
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
