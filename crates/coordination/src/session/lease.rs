//! The local lease of a session: how long its users may rely on it, since they must stop before the store ends it.
//!
//! ```text
//!   sent (own clock) ---- 1/3: time to renew --- 9/10: not to be relied on any more | 10/10: others see its end
//!                              \-- suspecting itself: a fifth of the lifetime to have it confirmed
//! ```
//!
//! The lease is counted from *before* the renewal was sent, on the monotonic clock, and is a tenth shorter than the
//! lifetime: if the store does not respond, or this process was paused, users of the session stop before others can
//! take over. The store's wall clock is checked as well, since it is the clock that ends the session, and may jump or
//! advance while the machine sleeps.
//!
//! A process that suspects itself (it was paused, its clock jumped, or it is isolated) shortens its leases: a session
//! that the store does not confirm soon counts as lost.
//!
//! A lease does not go by [heartbeats](crate::nodes). Two processes can disagree about those, but must never both hold a lock.

use super::Sessions;
use outrigger_kernel::{Deadline, Mono, Wall, sandbox, within};
use outrigger_keyspace::{KeyRange, Watch, watch::Registry};
use parking_lot::Mutex;
use std::{collections::HashMap, future::poll_fn, pin::pin, task::Poll, time::Duration};

/// How long one session may be relied on: a pure state machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    ttl: Duration,
    sent_at: Mono,
    expires_at: Wall,
    suspected_at: Option<Mono>,
    lost: bool,
}

impl Lease {
    /// The lease of a session whose open or renew request was sent at `sent_at`.
    pub(super) fn new(ttl: Duration, sent_at: Mono, expires_at: Wall) -> Self {
        Self { ttl, sent_at, expires_at, suspected_at: None, lost: false }
    }

    /// Records the result of a renewal that was sent at `sent_at`; `None` if the session has ended.
    pub(super) fn renewed(&mut self, sent_at: Mono, alive: Option<Alive>) {
        match alive {
            Some(alive) => {
                self.sent_at = sent_at;
                self.expires_at = alive.expires_at;
                self.confirmed(sent_at);
            }
            None => self.lost = true,
        }
    }

    /// Records that a read that began at `sent_at` found the session alive.
    fn confirmed(&mut self, sent_at: Mono) {
        self.suspected_at = self.suspected_at.filter(|suspected_at| *suspected_at > sent_at);
    }

    /// Records that this process suspects itself.
    pub(super) fn suspect(&mut self, now: Mono) {
        self.suspected_at.get_or_insert(now);
    }

    /// Whether the lease is valid now, by both clocks. Once false, it stays false.
    pub(super) fn holds(&mut self, mono: Mono, store: Wall) -> bool {
        self.lost = self.lost || mono >= self.until() || store >= self.expires_at;
        !self.lost
    }

    /// When the lease is lost, unless a renewal succeeds before.
    pub(super) fn until(&self) -> Mono {
        let until = self.sent_at.plus(self.ttl / 10 * 9);
        self.suspected_at.map_or(until, |suspected_at| until.min(suspected_at.plus(self.ttl / 5)))
    }

    /// When to renew it.
    pub(super) fn due(&self) -> Mono {
        let due = self.sent_at.plus(self.ttl / 3);
        self.suspected_at.map_or(due, |suspected_at| due.min(suspected_at))
    }

    /// Whether it is worth renewing along with another one that is due.
    pub(super) fn is_nearly_due(&self, now: Mono) -> bool {
        !self.lost && (self.suspected_at.is_some() || now >= self.sent_at.plus(self.ttl / 6))
    }

    /// When a little more than half of its lifetime has passed.
    pub(super) fn past_half(&self) -> Deadline {
        Deadline(self.sent_at.plus(self.ttl / 20 * 11))
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost
    }
}

/// The leases of the sessions that this process has opened or renewed: its own, and those of its apps. About 100 bytes
/// each.
#[derive(Default)]
pub(super) struct Leases {
    table: Mutex<LeaseTable>,
    /// Wakes waiting tasks when this process suspects itself.
    suspicions: Registry,
}

#[derive(Default)]
struct LeaseTable {
    by_id: HashMap<String, Lease>,
    /// The number of entries at which expired leases are removed.
    prune_at: usize,
    suspicions: u64,
}

impl Leases {
    /// Records that a session with the lifetime `ttl` was opened or renewed by a commit sent at `sent_at`.
    pub(super) fn write(&self, id: &str, ttl: Duration, sent_at: Mono, alive: Alive) {
        let mut table = self.table.lock();
        if let Some(lease) = table.by_id.get_mut(id) {
            return lease.renewed(sent_at, Some(alive));
        }
        if table.by_id.len() >= table.prune_at {
            table.by_id.retain(|_, lease| sent_at < lease.sent_at.plus(lease.ttl));
            table.prune_at = 2 * table.by_id.len() + 16;
        }
        table.by_id.insert(id.to_owned(), Lease::new(ttl, sent_at, alive.expires_at));
    }

    /// Calls `f` with the lease of a session; `None` if this process has none for it.
    pub(super) fn with<T>(&self, id: &str, f: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        self.table.lock().by_id.get_mut(id).map(f)
    }
}

impl Sessions {
    /// Call this when this process has reason to suspect itself: it was paused, its clock jumped, or no other node
    /// receives its heartbeats. Its sessions, and those that its apps keep through it, then have to be confirmed by the
    /// store within a fifth of their lifetimes; users of an unconfirmed session are told to stop.
    pub fn suspect(&self) {
        let now = self.space.world().mono();
        let mut table = self.leases.table.lock();
        table.by_id.values_mut().for_each(|lease| lease.suspect(now));
        table.suspicions += 1;
        let round = table.suspicions;
        drop(table);
        self.leases.suspicions.notify([(round, &bytes::Bytes::new())], []);
    }

    /// A watch that fires when this process suspects itself.
    pub(crate) fn suspicions(&self) -> Watch {
        self.leases.suspicions.watch(KeyRange::all())
    }

    /// Records that a read that began at `sent_at` found the session alive.
    pub(crate) fn confirm(&self, id: &str, sent_at: Mono) {
        self.leases.with(id, |lease| lease.confirmed(sent_at));
    }

    /// Whether the session can be relied on for less than a third of its lifetime.
    pub(crate) fn is_nearly_lost(&self, id: &str) -> bool {
        let now = self.space.world().mono();
        self.leases.with(id, |lease| lease.until().since(now) < lease.ttl / 3).unwrap_or(false)
    }

    /// Runs `work` as long as the local lease of `session` is valid; `None` if the lease ends first. If it had ended
    /// before the call, `work` gets a tenth of the lifetime.
    pub(crate) async fn while_relied_on<T>(
        &self,
        session: &str,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let world = &**self.space.world();
        let began = world.mono();
        let until = || {
            let now = world.mono();
            let store = self.lease_time();
            let last = self.leases.with(session, |lease| {
                // Also limited by the store's clock, which ends the session for other processes.
                let until = lease.until().min(now.plus(lease.expires_at.since(store)));
                if until > began { until } else { began.plus(lease.ttl / 10) }
            });
            last.map(Deadline)
        };

        let mut work = pin!(work);
        let mut suspicions = self.suspicions();
        loop {
            // No lease here: the process that has the lease enforces it.
            let Some(deadline) = until() else { return Some(work.await) };
            let mut suspected = pin!(suspicions.changed());
            let step = poll_fn(|context| match work.as_mut().poll(context) {
                Poll::Ready(done) => Poll::Ready(Some(done)),
                Poll::Pending => suspected.as_mut().poll(context).map(|_| None),
            });
            match within(world, deadline, step).await {
                Ok(Some(done)) => return Some(done),
                // Recompute the deadline: a renewal extends it, a suspicion shortens it.
                Err(_) if until().is_some_and(|until| until.expired(world.mono())) => return None,
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// The store's time for local leases, which leaves out all jumps.
    pub(super) fn lease_time(&self) -> Wall {
        self.without_jumps(self.space.now())
    }

    /// `alive` with its expiry in [lease time](Sessions::lease_time).
    pub(super) fn for_lease(&self, alive: Alive) -> Alive {
        Alive { expires_at: self.without_jumps(alive.expires_at), ..alive }
    }

    fn without_jumps(&self, time: Wall) -> Wall {
        time.minus(sandbox::skipped(&**self.space.world()))
    }
}

/// The token and expiry of a live session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alive {
    /// As in [`Session::token`](super::Session::token).
    pub token: u64,
    /// When it expires unless it is renewed, by the store's clock.
    pub expires_at: Wall,
}
