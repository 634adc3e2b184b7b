//! [`Retimed`]: a world whose wall clock has another source.

use crate::{BoxFuture, Mono, TaskHandle, Wall, World, logical::SharedClock, sandbox::Sandbox};
use std::{fmt, sync::Arc, time::Duration};

/// Where a [`Retimed`] world gets its wall time.
pub trait TimeSource: Send + Sync + 'static {
    /// The time in microseconds since 1970.
    fn now_us(&self, host: &dyn World) -> u64;

    /// Whether that is more than a guess.
    fn is_known(&self) -> bool {
        true
    }
}

/// A time that stands still.
impl TimeSource for Wall {
    fn now_us(&self, _: &dyn World) -> u64 {
        self.0.saturating_mul(1_000)
    }
}

/// The world of a host, with the wall time of a [`TimeSource`].
pub struct Retimed<S> {
    host: Arc<dyn World>,
    source: S,
}

impl<S: TimeSource> Retimed<S> {
    /// `host` with the time of `source`.
    pub fn new(host: Arc<dyn World>, source: S) -> Arc<Self> {
        Arc::new(Self { host, source })
    }

    /// Its source.
    pub fn source(&self) -> &S {
        &self.source
    }
}

impl<S: TimeSource> World for Retimed<S> {
    fn wall(&self) -> Wall {
        Wall(self.wall_us() / 1_000)
    }

    fn wall_us(&self) -> u64 {
        self.source.now_us(&*self.host)
    }

    fn mono(&self) -> Mono {
        self.host.mono()
    }

    fn host_wall(&self) -> Wall {
        self.host.host_wall()
    }

    fn uptime(&self) -> Mono {
        self.host.uptime()
    }

    /// A hybrid clock never goes back, so it must not see a guess.
    fn hybrid(&self) -> Option<&SharedClock> {
        if self.source.is_known() { self.host.hybrid() } else { None }
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.host.sleep(duration)
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.host.spawn(name, task)
    }

    fn relieve(&self) {
        self.host.relieve();
    }

    fn sandbox(&self) -> Option<&dyn Sandbox> {
        self.host.sandbox()
    }
}

impl<S> fmt::Debug for Retimed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Retimed")
    }
}
