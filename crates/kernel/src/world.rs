//! [`World`]: the interface to clocks, randomness and task spawning, injected so that they can be simulated.
//!
//! The real world is `TokioWorld` (feature `tokio`), the simulated one is in `outrigger-sim`. Code that holds a
//! `World` runs unchanged in both, which is what makes a failing run repeatable.

use crate::{Mono, Wall, logical::SharedClock};
use std::{fmt, future::Future, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

/// A future with its type erased, as object-safe traits need it.
///
/// It also keeps builds short. Every crate that awaits an `async fn` compiles its body again, with everything that the body
/// awaits. So a large function that other crates call returns this type instead, and is compiled once.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Clocks, randomness and tasks.
pub trait World: Send + Sync + 'static {
    /// The wall clock now. In a runtime this is the time of its store, whatever the clock of the host says.
    fn wall(&self) -> Wall;

    /// The wall clock in microseconds since 1970, as far as the clock's resolution allows.
    fn wall_us(&self) -> u64 {
        self.wall().0.saturating_mul(1_000)
    }

    /// The monotonic clock now.
    fn mono(&self) -> Mono;

    /// The host's own wall clock. It may be wrong, so it is only for finding out whether it is.
    fn host_wall(&self) -> Wall {
        self.wall()
    }

    /// A monotonic clock that goes on while the machine is suspended. It has another start than [`World::mono`].
    fn uptime(&self) -> Mono {
        self.mono()
    }

    /// The hybrid clock of this process, whose stamps order events causally; see [`crate::logical`]. `None` in worlds
    /// that receive nothing from other processes.
    fn hybrid(&self) -> Option<&SharedClock> {
        None
    }

    /// 64 random bits; unpredictable in the real world, seeded in the simulated one.
    fn random(&self) -> u64;

    /// A future that is ready once `duration` has passed on the monotonic clock.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs `task` in the background until it ends or the world is shut down. `name` names it in diagnostics.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle;

    /// Called from another thread when a worker thread is blocked by a slow disk: ensures that the remaining worker
    /// threads serve all other tasks. Does nothing in worlds without worker threads.
    fn relieve(&self) {}

    /// `Some` only in a test runtime.
    fn sandbox(&self) -> Option<&dyn Sandbox> {
        None
    }
}

/// The part of a world that only a test runtime has.
pub trait Sandbox: Send + Sync {
    /// The sum of all jumps of the wall clock.
    fn skipped(&self) -> Duration;

    /// See [`sleep_until_due`](crate::sandbox::sleep_until_due).
    fn sleep_until_due(&self, wait: Duration, at_most: Duration) -> BoxFuture<'static, ()>;

    /// Counts `what` as in flight for as long as the result lives.
    fn in_flight(&self, what: &'static str) -> Arc<()>;

    /// Where a stub listens in place of the external host or binding `name`; `None` if the real one is to be used.
    fn stub_address(&self, name: &str) -> Option<SocketAddr>;
}

/// A running background task. Dropping the handle detaches the task; [`TaskHandle::abort`] cancels it.
pub struct TaskHandle(Option<Box<dyn FnOnce() + Send + Sync>>);

impl TaskHandle {
    /// A handle whose `abort` runs `stop` once.
    #[must_use]
    pub fn new(stop: impl FnOnce() + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(stop)))
    }

    /// Stops the task at its next suspension point.
    pub fn abort(mut self) {
        if let Some(stop) = self.0.take() {
            stop();
        }
    }
}

impl fmt::Debug for TaskHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskHandle")
    }
}
