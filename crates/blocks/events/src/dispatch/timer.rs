//! When a dispatcher has to look at its work again, although nothing has happened.

use crate::running::elapsed;
use outrigger_kernel::{
    BoxFuture, Mono, World,
    sandbox::{InFlight, schedule_time, sleep_until_due},
};

#[derive(Default)]
pub(super) struct Timer {
    sleep: Option<(Mono, BoxFuture<'static, ()>)>,
    /// The next retry, as `sleep` knows it.
    retry_at: Option<Mono>,
    in_flight: Option<InFlight>,
}

impl Timer {
    /// Sets the timer to `next`, the earliest time at which waiting work can start.
    ///
    /// The rest is for tests of applications, which skip the wait for a retry, but not while the dispatcher `is_busy`.
    pub(super) fn set(
        &mut self,
        world: &dyn World,
        next: Option<Mono>,
        retry_at: Option<Mono>,
        is_busy: bool,
    ) {
        self.in_flight = is_busy.then(|| InFlight::new(world, "the delivery of an event"));
        if self.sleep.as_ref().map(|(at, _)| *at) == next && self.retry_at == retry_at {
            return;
        }
        let now = schedule_time(world);
        self.retry_at = retry_at;
        self.sleep = next.map(|at| match retry_at {
            Some(retry_at) => (at, sleep_until_due(world, retry_at.since(now), at.since(now))),
            None => (at, world.sleep(at.since(now))),
        });
    }

    pub(super) async fn elapsed(&mut self) {
        elapsed(&mut self.sleep).await;
        self.sleep = None;
    }
}
