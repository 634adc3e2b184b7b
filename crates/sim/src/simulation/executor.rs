//! The deterministic executor: tasks, timers and messages, and the order in which they run.
//!
//! ```text
//!   wakers --> woken --gather--> ready (sorted) --pick by the schedule's stream--> poll, without the lock
//!                          \---> parked, while the task's node is paused
//!   nothing ready: the next event in order of (time, sequence) moves the clock and wakes, or hands over a message
//! ```
//!
//! Only the set of woken tasks matters, not the order of the wake-ups: some libraries wake in a nondeterministic order.

use super::{clock::Clock, links::Links, trace::Trace};
use crate::random::Stream;
use outrigger_kernel::{BoxFuture, whole_nanos};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    panic::RefUnwindSafe,
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

/// More steps than this without time passing indicate a busy loop.
const STEPS_AT_ONCE_MAX: u32 = 200_000;

/// The action of a message on arrival. It may run twice.
pub(super) type Delivery = Arc<dyn Fn() + Send + Sync>;

pub(super) struct Executor {
    pub(super) seed: u64,
    state: Mutex<State>,
    woken: Arc<Woken>,
}

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl RefUnwindSafe for Executor {}

#[derive(Default)]
struct Woken(Mutex<Vec<u64>>);

pub(super) struct State {
    pub(super) now: u64,
    pub(super) links: Links,
    pub(super) nodes: Vec<NodeState>,
    pub(super) trace: Trace,
    sequence: u64,
    tasks: BTreeMap<u64, Task>,
    /// Sorted, so that the pick depends on nothing but which tasks are ready.
    ready: Vec<u64>,
    events: BTreeMap<(u64, u64), Event>,
    schedule: Stream,
    steps_at_once: u32,
}

/// A node, as the executor knows it.
pub(super) struct NodeState {
    pub(super) name: String,
    pub(super) clock: Clock,
    pub(super) stream: Stream,
    /// The number of the node's current or last process.
    pub(super) process: u64,
    pub(super) up: bool,
    pub(super) paused: bool,
    parked: Vec<u64>,
    inbox: Vec<Delivery>,
}

struct Task {
    node: usize,
    name: &'static str,
    /// `None` while the task is polled.
    future: Option<BoxFuture<'static, ()>>,
    waker: Waker,
}

enum Event {
    Wake(Waker),
    Deliver { from: usize, to: usize, what: &'static str, delivery: Delivery },
}

struct TaskWaker {
    task: u64,
    woken: Arc<Woken>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.0.lock().push(self.task);
    }
}

impl Executor {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        let state = State {
            now: 0,
            links: Links::new(Stream::named(seed, "network")),
            nodes: Vec::new(),
            trace: Trace::default(),
            sequence: 0,
            tasks: BTreeMap::new(),
            ready: Vec::new(),
            events: BTreeMap::new(),
            schedule: Stream::named(seed, "schedule"),
            steps_at_once: 0,
        };
        Arc::new(Self { seed, state: Mutex::new(state), woken: Arc::default() })
    }

    /// Never hold this lock while foreign code runs, which may wake, spawn, send and drop.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Starts a task of a node's process; `None` if that process has ended.
    pub(super) fn spawn(
        &self,
        node: usize,
        process: u64,
        name: &'static str,
        future: BoxFuture<'static, ()>,
    ) -> Option<u64> {
        let mut state = self.state();
        if !state.nodes[node].is(process) {
            // Drop outside the lock: a destructor may call into this world.
            drop(state);
            drop(future);
            return None;
        }
        let task = state.next();
        let waker = Waker::from(Arc::new(TaskWaker { task, woken: Arc::clone(&self.woken) }));
        waker.wake_by_ref();
        state.tasks.insert(task, Task { node, name, future: Some(future), waker });
        Some(task)
    }

    pub(super) fn abort(&self, task: u64) {
        let gone = self.state().tasks.remove(&task);
        drop(gone);
    }

    /// Drops the tasks of a node's process, or of all nodes.
    pub(super) fn end_tasks(&self, node: Option<usize>) {
        let mut state = self.state();
        let ended = |task: &Task| node.is_none_or(|node| task.node == node);
        let ids: Vec<u64> =
            state.tasks.iter().filter(|(_, task)| ended(task)).map(|(id, _)| *id).collect();
        let gone: Vec<_> = ids.iter().filter_map(|id| state.tasks.remove(id)).collect();
        let events =
            if node.is_none() { std::mem::take(&mut state.events) } else { BTreeMap::new() };
        drop(state);
        drop(gone);
        drop(events);
    }

    /// Wakes every task of a node, for example after a change of its clock: a timer may be due earlier.
    pub(super) fn wake_all(&self, node: usize) {
        let state = self.state();
        state.tasks.values().filter(|task| task.node == node).for_each(|t| t.waker.wake_by_ref());
    }

    /// Runs the next task or event that is due by `limit`. Returns `false` if there is none.
    pub(super) fn step(&self, limit: u64) -> bool {
        let mut state = self.state();
        state.gather(&self.woken);
        if let Some((id, future, waker)) = state.pick() {
            drop(state);
            self.poll(id, future, &waker);
            return true;
        }
        let Some((at, event)) = state.pop_event_due_by(limit) else {
            state.now = state.now.max(limit);
            return false;
        };
        if at > state.now {
            state.now = at;
            state.steps_at_once = 0;
        }

        match event {
            Event::Wake(waker) => {
                drop(state);
                waker.wake();
            }
            Event::Deliver { from, to, what, delivery } => {
                let arrived = state.arrives(from, to, what, &delivery);
                drop(state);
                if arrived {
                    delivery();
                }
            }
        }
        true
    }

    fn poll(&self, id: u64, mut future: BoxFuture<'static, ()>, waker: &Waker) {
        let done = future.as_mut().poll(&mut Context::from_waker(waker)).is_ready();
        let mut state = self.state();
        match state.tasks.get_mut(&id) {
            Some(task) if !done => task.future = Some(future),
            // The task has finished, or was aborted meanwhile.
            _ => {
                let task = state.tasks.remove(&id);
                drop(state);
                drop((task, future));
            }
        }
    }

    /// Sends a message.
    pub(super) fn send(&self, from: usize, to: usize, what: &'static str, delivery: &Delivery) {
        let mut state = self.state();
        let delays = state.links.delays(from, to);
        if delays[0].is_none() {
            let text = format!("{what} to {} is lost", state.nodes[to].name);
            state.note_of(from, &text);
        }
        for delay in delays.into_iter().flatten() {
            let delivery = Arc::clone(delivery);
            state.after(delay, Event::Deliver { from, to, what, delivery });
        }
    }

    /// Wakes `waker` at the true time `at`; returns the key that cancels the timer.
    pub(super) fn wake_at(&self, at: u64, waker: Waker) -> (u64, u64) {
        let mut state = self.state();
        let key = (at, state.next());
        state.events.insert(key, Event::Wake(waker));
        key
    }

    pub(super) fn cancel_timer(&self, timer: (u64, u64)) {
        let event = self.state().events.remove(&timer);
        drop(event);
    }
}

impl State {
    fn next(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn after(&mut self, delay: Duration, event: Event) {
        let delay = whole_nanos(delay);
        let key = (self.now.saturating_add(delay), self.next());
        self.events.insert(key, event);
    }

    /// Takes the next event with its time, unless it is later than `limit`.
    fn pop_event_due_by(&mut self, limit: u64) -> Option<(u64, Event)> {
        let next = self.events.first_entry()?;
        let (at, _sequence) = *next.key();
        if at > limit {
            return None;
        }
        Some((at, next.remove()))
    }

    /// Collects the tasks that were woken.
    fn gather(&mut self, woken: &Woken) {
        let woken = std::mem::take(&mut *woken.0.lock());
        for id in woken {
            let Some(task) = self.tasks.get(&id) else { continue };
            let place = &mut self.nodes[task.node];
            let list = if place.paused { &mut place.parked } else { &mut self.ready };
            if let Err(at) = list.binary_search(&id) {
                list.insert(at, id);
            }
        }
    }

    fn pick(&mut self) -> Option<(u64, BoxFuture<'static, ()>, Waker)> {
        while !self.ready.is_empty() {
            let at = self.schedule.below(self.ready.len() as u64);
            let id = self.ready.remove(usize::try_from(at).unwrap_or(0));
            let now = self.now;
            let Some(task) = self.tasks.get_mut(&id) else { continue };
            let Some(future) = task.future.take() else { continue };

            self.trace.step(now, id);
            self.steps_at_once += 1;
            assert!(
                self.steps_at_once < STEPS_AT_ONCE_MAX,
                "'{}' of {} goes on and on without time passing",
                task.name,
                self.nodes[task.node].name
            );
            return Some((id, future, task.waker.clone()));
        }
        None
    }

    /// Whether a message is delivered now. It is lost if the link is cut or no process runs, and queued if the node is
    /// paused.
    fn arrives(&mut self, from: usize, to: usize, what: &str, delivery: &Delivery) -> bool {
        self.trace.step(self.now, (from * 1_000 + to) as u64);
        let lost =
            if self.links.is_cut(from, to) { "is lost on its way" } else { "finds no process" };
        if self.links.is_cut(from, to) || !self.nodes[to].up {
            let text = format!("{what} to {} {lost}", self.nodes[to].name);
            self.note_of(from, &text);
            return false;
        }

        let place = &mut self.nodes[to];
        if place.paused {
            place.inbox.push(Arc::clone(delivery));
        }
        !place.paused
    }

    pub(super) fn add(&mut self, name: &str, stream: Stream) -> usize {
        self.nodes.push(NodeState {
            name: name.to_owned(),
            clock: Clock::default(),
            stream,
            process: 0,
            up: true,
            paused: false,
            parked: Vec::new(),
            inbox: Vec::new(),
        });
        self.nodes.len() - 1
    }

    pub(super) fn pause(&mut self, node: usize) {
        self.nodes[node].paused = true;
        let (parked, ready) = std::mem::take(&mut self.ready)
            .into_iter()
            .partition(|id| self.tasks.get(id).is_some_and(|task| task.node == node));
        self.ready = ready;
        self.nodes[node].parked = parked;
    }

    /// Resumes a node: its parked tasks and queued messages all become ready at once.
    pub(super) fn resume(&mut self, node: usize) {
        let place = &mut self.nodes[node];
        place.paused = false;
        let parked = std::mem::take(&mut place.parked);
        let inbox = std::mem::take(&mut place.inbox);
        self.ready.extend(parked);
        self.ready.sort_unstable();
        for delivery in inbox {
            let what = "mail";
            self.after(Duration::ZERO, Event::Deliver { from: node, to: node, what, delivery });
        }
    }

    pub(super) fn note(&mut self, who: &str, what: &str) {
        self.trace.note(self.now, who, what);
    }

    pub(super) fn note_link(&mut self, what: &str, from: usize, to: usize) {
        let text = format!("{what} from {} to {}", self.nodes[from].name, self.nodes[to].name);
        self.note("network", &text);
    }

    pub(super) fn note_of(&mut self, node: usize, what: &str) {
        self.trace.note(self.now, &self.nodes[node].name, what);
    }
}

impl NodeState {
    /// Whether `process` is the node's running process.
    pub(super) fn is(&self, process: u64) -> bool {
        self.up && self.process == process
    }

    /// Stops the node permanently, and returns its undelivered messages.
    pub(super) fn close(&mut self) -> Vec<Delivery> {
        self.up = false;
        std::mem::take(&mut self.inbox)
    }
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Simulation(seed {})", self.seed)
    }
}
