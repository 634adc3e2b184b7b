//! [`Sandbox`]: what the world of a test runtime has to know, and to decide.
//!
//! A test runtime skips time. Its wall clock jumps, and its monotonic clock does not, so no request times out over a jump. To jump
//! from one due time to the next, and never while a handler runs, it must learn of both: blocks wait for scheduled work with
//! [`sleep_until_due`], and hold an [`InFlight`] while an app has their work. In any other world the first is an ordinary sleep,
//! and the second is empty.

use crate::{BoxFuture, Mono, World};
use std::{sync::Arc, time::Duration};

pub use crate::world::Sandbox;

/// Waits for scheduled work, such as a timer or a retry, that is due after `wait`. It ends after `at_most` in any case.
pub fn sleep_until_due(
    world: &dyn World,
    wait: Duration,
    at_most: Duration,
) -> BoxFuture<'static, ()> {
    match world.sandbox() {
        Some(sandbox) => sandbox.sleep_until_due(wait, at_most),
        None => world.sleep(wait.min(at_most)),
    }
}

/// The time that a test runtime has skipped; zero in any other world.
pub fn skipped(world: &dyn World) -> Duration {
    world.sandbox().map_or(Duration::ZERO, Sandbox::skipped)
}

/// The monotonic clock with the skipped time, for due times that are kept in memory. It must not be used for a deadline.
pub fn schedule_time(world: &dyn World) -> Mono {
    world.mono().plus(skipped(world))
}

/// Keeps a test runtime from counting as settled, until it is dropped.
#[derive(Debug, Default)]
pub struct InFlight {
    _count: Option<Arc<()>>,
}

impl InFlight {
    /// `what` names the work in the message of a runtime that does not settle.
    #[must_use]
    pub fn new(world: &dyn World, what: &'static str) -> Self {
        Self { _count: world.sandbox().map(|sandbox| sandbox.in_flight(what)) }
    }
}
