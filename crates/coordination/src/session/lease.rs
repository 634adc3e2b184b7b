//! The local lease of a session: how long its users may rely on it, since they must stop before the store ends it.
//!
//! ```text
//!   asked (own clock) --- 1/3: time to renew --- 9/10: not to be relied on any more | 10/10: others see its end
//!                              \-- suspecting itself: a fifth of the lifetime to have it confirmed
//! ```
//!
//! A lifetime is counted from *before* the renewal was sent, on the monotonic clock, and a tenth less than it is: when the store
//! does not answer, or this process was paused, users of the session stop before others can take over. The store's wall
//! clock is asked as well, since it is the one that ends the session, and may jump or go on while the machine sleeps.
//!
//! A process that has reason to suspect itself (it was stopped, its clock was set, no other hears it) relies on nothing for long:
//! what the store does not confirm soon is taken for lost.

use super::{Alive, Sessions};
use outrigger_kernel::{Deadline, Mono, Wall, within};
use outrigger_keyspace::{KeyRange, Watch, watch::Registry};
use std::{
    collections::HashMap,
    future::poll_fn,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    task::Poll,
    time::Duration,
};

/// How long one session may be relied on: a pure machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    ttl: Duration,
    asked_at: Mono,
    expires_at: Wall,
    suspected_at: Option<Mono>,
    lost: bool,
}

impl Lease {
    /// Of a session that was asked for, or renewed, at `asked_at`.
    pub(super) fn new(ttl: Duration, asked_at: Mono, expires_at: Wall) -> Self {
        Self { ttl, asked_at, expires_at, suspected_at: None, lost: false }
    }

    /// A renewal sent at `asked_at` was answered.
    pub(super) fn renewed(&mut self, asked_at: Mono, alive: Option<Alive>) {
        match alive {
            Some(alive) => {
                (self.asked_at, self.expires_at) = (asked_at, alive.expires_at);
                self.confirmed(asked_at);
            }
            None => self.lost = true,
        }
    }

    /// The store, asked at `asked_at`, has said that it lives.
    fn confirmed(&mut self, asked_at: Mono) {
        self.suspected_at = self.suspected_at.filter(|suspected_at| *suspected_at > asked_at);
    }

    /// This process has reason to suspect itself.
    pub(super) fn suspect(&mut self, now: Mono) {
        self.suspected_at.get_or_insert(now);
    }

    /// Whether it can be relied on at this time, by both clocks. Once not, never again.
    pub(super) fn holds(&mut self, mono: Mono, store: Wall) -> bool {
        self.lost = self.lost || mono >= self.until() || store >= self.expires_at;
        !self.lost
    }

    /// When it is lost unless a renewal is answered before.
    pub(super) fn until(&self) -> Mono {
        let until = self.asked_at.plus(self.ttl / 10 * 9);
        self.suspected_at.map_or(until, |suspected_at| until.min(suspected_at.plus(self.ttl / 5)))
    }

    /// When to renew it.
    pub(super) fn due(&self) -> Mono {
        let due = self.asked_at.plus(self.ttl / 3);
        self.suspected_at.map_or(due, |suspected_at| due.min(suspected_at))
    }

    /// Whether it is worth renewing along with another one that is due.
    pub(super) fn is_nearly_due(&self, now: Mono) -> bool {
        !self.lost && (self.suspected_at.is_some() || now >= self.asked_at.plus(self.ttl / 6))
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost
    }
}

/// What this process knows of the sessions it has opened or renewed: its own, and those of its apps. About 100 bytes each.
#[derive(Default)]
pub(super) struct Leases {
    table: Mutex<LeaseTable>,
    /// Tells tasks that wait that this process suspects itself.
    suspicions: Registry,
}

#[derive(Default)]
struct LeaseTable {
    by_id: HashMap<String, Lease>,
    /// With how many entries those are struck out that have ended.
    full_at: usize,
    suspicions: u64,
}

impl Leases {
    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A session of that lifetime was opened or renewed by a commit sent at `asked_at`.
    pub(super) fn write(&self, id: &str, ttl: Duration, asked_at: Mono, alive: Alive) {
        let mut table = self.table();
        if let Some(lease) = table.by_id.get_mut(id) {
            return lease.renewed(asked_at, Some(alive));
        }
        if table.by_id.len() >= table.full_at {
            table.by_id.retain(|_, lease| asked_at < lease.asked_at.plus(lease.ttl));
            table.full_at = 2 * table.by_id.len() + 16;
        }
        table.by_id.insert(id.to_owned(), Lease::new(ttl, asked_at, alive.expires_at));
    }

    /// Does something with what is known of a session; `None` where nothing is, or not any more.
    pub(super) fn with<T>(&self, id: &str, look: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        self.table().by_id.get_mut(id).map(look)
    }
}

impl Sessions {
    /// To be called when this process has reason to suspect itself: it was stopped for a while, its clock was set, no other hears
    /// it. Its sessions, and those that its apps keep through it, have to be confirmed by the store within a fifth of their
    /// lifetimes; users of one that is not are told to stop.
    pub fn suspect(&self) {
        let now = self.space.world().mono();
        let mut table = self.leases.table();
        table.by_id.values_mut().for_each(|lease| lease.suspect(now));
        table.suspicions += 1;
        let round = table.suspicions;
        drop(table);
        self.leases.suspicions.notify([(round, &bytes::Bytes::new())], []);
    }

    /// Tells when this process suspects itself, from now on.
    pub(crate) fn suspicions(&self) -> Watch {
        self.leases.suspicions.watch(KeyRange::all())
    }

    /// The store, asked at `asked_at`, has said that the session lives.
    pub(crate) fn confirm(&self, id: &str, asked_at: Mono) {
        self.leases.with(id, |lease| lease.confirmed(asked_at));
    }

    /// Whether the session can be relied on for less than a third of its lifetime.
    pub(crate) fn is_nearly_lost(&self, id: &str) -> bool {
        let now = self.space.world().mono();
        self.leases.with(id, |lease| lease.until().since(now) < lease.ttl / 3).unwrap_or(false)
    }

    /// Does `work` as long as `session` can be relied on, as far as this process knows; `None` when it cannot any more. Where it
    /// could not at the begin either, there is a tenth of the lifetime to find out.
    pub(crate) async fn while_relied_on<T>(
        &self,
        session: &str,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let world = &**self.space.world();
        let began = world.mono();
        let until = || {
            let (now, store) = (world.mono(), self.space.now());
            let last = self.leases.with(session, |lease| {
                // By the clock that others end it by, too.
                let until = lease.until().min(now.plus(lease.expires_at.since(store)));
                if until > began { until } else { began.plus(lease.ttl / 10) }
            });
            last.map(Deadline)
        };
        let (mut work, mut suspicions) = (pin!(work), self.suspicions());
        loop {
            // Not known here: another process tells in time.
            let Some(deadline) = until() else { return Some(work.await) };
            let mut suspected = pin!(suspicions.changed());
            let step = poll_fn(|context| match work.as_mut().poll(context) {
                Poll::Ready(done) => Poll::Ready(Some(done)),
                Poll::Pending => suspected.as_mut().poll(context).map(|_| None),
            });
            match within(world, deadline, step).await {
                Ok(Some(done)) => return Some(done),
                // Renewed meanwhile, there is more time; suspected, there is less.
                Err(_) if until().is_some_and(|until| until.expired(world.mono())) => return None,
                Ok(None) | Err(_) => {}
            }
        }
    }
}
