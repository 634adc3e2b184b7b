//! When a dispatcher has to look at its work again, although nothing has happened.

use super::{Dispatcher, elapsed};
use outrigger_kernel::{
    BoxFuture, Mono,
    sandbox::{InFlight, sleep_until_due},
};

#[derive(Default)]
pub(super) struct Timer {
    sleep: Option<(Mono, BoxFuture<'static, ()>)>,
    /// The next retry, as `sleep` knows it.
    retry_at: Option<Mono>,
    in_flight: Option<InFlight>,
}

impl Timer {
    pub(super) async fn elapsed(&mut self) {
        elapsed(&mut self.sleep).await;
        self.sleep = None;
    }
}

impl Dispatcher {
    /// Sets the timer to the earliest time at which waiting work can start.
    pub(super) fn set_timer(&mut self) {
        let world = &**self.start.shared.space.world();
        let batch =
            if self.is_blocked() { None } else { self.machine.next_due(self.ledger.ready()) };
        let room = self.full_until.filter(|_| self.saving.is_none());
        let commit = self.saving.is_none() && self.ledger.is_dirty(self.full_until.is_none());
        let commit = commit.then_some(self.next_commit_at);
        let due = self.ledger.next_due();
        let load = due.and_then(|due| self.load_time(due));
        let times = [load, batch, self.retry_read_at, room, commit, self.slow.next_check_at];
        let next = times.into_iter().flatten().min();

        let is_busy = self.machine.messages_in_flight() > 0 || batch.is_some();
        self.timer.in_flight = is_busy.then(|| InFlight::new(world, "the delivery of an event"));

        // A load that only waits for its turn is no retry in the future.
        let retry_at = if load == due { load } else { None };
        if self.timer.sleep.as_ref().map(|(at, _)| *at) == next && self.timer.retry_at == retry_at {
            return;
        }
        let now = self.now();
        self.timer.retry_at = retry_at;
        self.timer.sleep = next.map(|at| match retry_at {
            Some(retry_at) => (at, sleep_until_due(world, retry_at.since(now), at.since(now))),
            None => (at, world.sleep(at.since(now))),
        });
    }
}
