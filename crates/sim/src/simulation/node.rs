//! Simulated nodes and their processes: pause, kill and restart, and the `World` that a process sees.

use super::executor::Executor;
use outrigger_kernel::{BoxFuture, Mono, TaskHandle, Wall, World};
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

/// A machine with one process at a time. Cheap to clone; clones refer to the same machine.
#[derive(Clone, Debug)]
pub struct Node {
    pub(super) core: Arc<Executor>,
    pub(super) index: usize,
}

impl Node {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> String {
        self.core.state().nodes[self.index].name.clone()
    }

    /// The process that runs on it, or ran last.
    #[must_use]
    pub fn process(&self) -> Arc<Process> {
        let process = self.core.state().nodes[self.index].process;
        Arc::new(Process { core: Arc::clone(&self.core), node: self.index, process })
    }

    /// Whether its process runs (it may be paused).
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.core.state().nodes[self.index].up
    }

    /// Ends its process as `kill -9` does: all its tasks are dropped, and no other node is notified.
    pub fn kill(&self) {
        let mut state = self.core.state();
        if !std::mem::replace(&mut state.nodes[self.index].up, false) {
            return;
        }
        state.note_of(self.index, "is killed");
        if state.nodes[self.index].paused {
            state.resume(self.index);
        }
        drop(state);
        self.core.end_tasks(Some(self.index));
    }

    /// Starts a new process, after killing the running one.
    pub fn start(&self) -> Arc<Process> {
        self.kill();
        let mut state = self.core.state();
        let place = &mut state.nodes[self.index];
        place.up = true;
        place.process += 1;
        state.note_of(self.index, "starts");
        drop(state);
        self.process()
    }

    /// Suspends its process: no task runs, no timer fires and no message is delivered. Its clocks keep running.
    pub fn pause(&self) {
        let mut state = self.core.state();
        let place = &state.nodes[self.index];
        if place.up && !place.paused {
            state.note_of(self.index, "is paused");
            state.pause(self.index);
        }
    }

    /// Whether its process is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.core.state().nodes[self.index].paused
    }

    /// Resumes its process, which gets all pending timers and messages at once.
    pub fn resume(&self) {
        let mut state = self.core.state();
        if state.nodes[self.index].paused {
            state.note_of(self.index, "goes on");
            state.resume(self.index);
        }
    }

    /// Makes its wall clock jump; the monotonic clock is not affected.
    pub fn jump_wall(&self, by_ms: i64) {
        let mut state = self.core.state();
        state.nodes[self.index].clock.jump_wall(by_ms);
        state.note_of(self.index, &format!("has its wall clock set by {by_ms} ms"));
    }

    /// Undoes all jumps of its wall clock.
    pub fn set_wall_right(&self) {
        let by_ms = self.core.state().nodes[self.index].clock.wall_shift_ms();
        if by_ms != 0 {
            self.jump_wall(-by_ms);
        }
    }

    /// Sets the drift of its clocks in parts per million; positive is fast.
    pub fn set_drift(&self, ppm: i64) {
        let mut state = self.core.state();
        let now = state.now;
        state.nodes[self.index].clock.set_drift(now, ppm);
        state.note_of(self.index, &format!("has clocks that are {ppm} ppm too fast"));
        drop(state);
        self.core.wake_all(self.index);
    }

    /// Adds a line about this node to the trace.
    pub fn note(&self, what: &str) {
        self.core.state().note_of(self.index, what);
    }
}

/// A process of a [`Node`]: the [`World`] that the code under test is given. After it has ended, it spawns no tasks and
/// sends no messages.
#[derive(Debug)]
pub struct Process {
    core: Arc<Executor>,
    node: usize,
    process: u64,
}

impl Process {
    /// The node that the process runs on.
    #[must_use]
    pub fn node(&self) -> Node {
        Node { core: Arc::clone(&self.core), index: self.node }
    }

    /// Whether the process is still alive.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.core.state().nodes[self.node].is(self.process)
    }

    /// Sends a message to the process that runs on `to` at its arrival. `deliver` then runs there once, never or twice,
    /// see [`super::LinkQuality`]. `what` names the message in the trace.
    pub fn send(&self, to: &Node, what: &'static str, deliver: impl Fn() + Send + Sync + 'static) {
        if self.runs() {
            self.core.send(self.node, to.index, what, &(Arc::new(deliver) as _));
        }
    }
}

impl World for Process {
    fn wall(&self) -> Wall {
        let state = self.core.state();
        state.nodes[self.node].clock.wall(state.now)
    }

    fn mono(&self) -> Mono {
        let state = self.core.state();
        state.nodes[self.node].clock.mono(state.now)
    }

    fn random(&self) -> u64 {
        self.core.state().nodes[self.node].stream.draw()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let until = self.mono().plus(duration);
        let core = Arc::clone(&self.core);
        Box::pin(Sleep { core, node: self.node, until, timer: None, waker: Waker::noop().clone() })
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        let started = self.core.spawn(self.node, self.process, name, task);
        let core = Arc::clone(&self.core);
        TaskHandle::new(move || {
            if let Some(task) = started {
                core.abort(task);
            }
        })
    }
}

/// Ready when the node's monotonic clock shows `until`.
struct Sleep {
    core: Arc<Executor>,
    node: usize,
    until: Mono,
    timer: Option<(u64, u64)>,
    /// The waker that the timer is registered with.
    waker: Waker,
}

impl Sleep {
    fn stop(&mut self) {
        if let Some(timer) = self.timer.take() {
            self.core.cancel_timer(timer);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let state = self.core.state();
        let clock = state.nodes[self.node].clock;
        let is_over = clock.mono(state.now) >= self.until;
        drop(state);
        if is_over {
            self.stop();
            return Poll::Ready(());
        }

        // The clock's rate may have changed since the last poll.
        let when = clock.when(self.until);
        let is_current = self.timer.is_some_and(|(at, _)| at == when);
        if !is_current || !self.waker.will_wake(context.waker()) {
            self.stop();
            self.waker = context.waker().clone();
            self.timer = Some(self.core.wake_at(when, self.waker.clone()));
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.stop();
    }
}
