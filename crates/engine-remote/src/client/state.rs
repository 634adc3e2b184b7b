//! A follower's cached state: the newest revision and time it has received, the last status, and its registered watches.
//!
//! A revision here is a lower bound that only grows, across holders too. A store whose files were
//! replaced with an older copy breaks that rule, and is recognised by it.

use super::Connection;
use crate::{
    limits::WATCHES_MAX,
    wire::{EngineStatus, Heartbeat, Request},
};
use outrigger_kernel::{Mono, World};
use outrigger_keyspace::{
    Committed, KeyRange,
    clock::{Reading, TrackedClock},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// A revision that has been visible for this long is on disk, also that of a relaxed commit.
const DURABLE_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct FollowerState {
    revision: AtomicU64,
    /// A revision that no failure can undo.
    durable: AtomicU64,
    /// The next such revision, and when it was seen on the current connection.
    maturing: Mutex<Option<(u64, Mono)>>,
    /// The store's time.
    pub(crate) clock: TrackedClock,
    status: Mutex<EngineStatus>,
    watches: Mutex<Watches>,
}

#[derive(Default)]
struct Watches {
    by_number: HashMap<u64, ActiveWatch>,
    /// The connection on which the watches are registered.
    connection: Option<Arc<Connection>>,
}

struct ActiveWatch {
    range: KeyRange,
    /// The last revision that touched the range.
    latest: watch::Sender<u64>,
    /// Whether the holder knows the watch. Watches beyond a connection's limit are woken whenever anything changes.
    is_registered: bool,
}

impl FollowerState {
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn durable_revision(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    pub(crate) fn status(&self) -> EngineStatus {
        self.status.lock().clone()
    }

    pub(crate) fn observe_revision(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::AcqRel);
    }

    pub(crate) fn observe_commit(&self, committed: Committed, world: &dyn World) {
        self.observe_revision(committed.revision);
        // A duplicate has the time of the first commit, which may be too old to start from.
        if self.clock.is_known() {
            self.clock.follow(Reading::at_least(committed.time, world.uptime()));
        }
    }

    /// `asked_at` is the uptime at which the heartbeat was requested, if it was.
    pub(crate) fn observe_heartbeat(
        &self,
        heartbeat: Heartbeat,
        asked_at: Option<Mono>,
        world: &dyn World,
    ) {
        let Heartbeat { now: time, revision, status } = heartbeat;
        self.observe_revision(revision);
        match asked_at {
            _ if time == Heartbeat::TIME_UNKNOWN => {}
            Some(asked_at) => self.clock.follow(Reading::between(asked_at, time, world.uptime())),
            None => self.clock.follow(Reading::at_least(time, world.uptime())),
        }

        let at = world.mono();
        let mut maturing = self.maturing.lock();
        let mature = maturing.take_if(|(_, since)| at.since(*since) >= DURABLE_AFTER);
        self.durable.fetch_max(mature.map_or(0, |(revision, _)| revision), Ordering::AcqRel);
        maturing.get_or_insert((revision, at));
        drop(maturing);
        if let Some(status) = status {
            *self.status.lock() = status;
        }

        let watches = self.watches.lock();
        for watch in watches.by_number.values().filter(|watch| !watch.is_registered) {
            watch.notify(revision);
        }
    }

    pub(super) fn observe_change(&self, watch: u64, revision: u64) {
        self.observe_revision(revision);
        if let Some(watch) = self.watches.lock().by_number.get(&watch) {
            watch.notify(revision);
        }
    }

    /// The holder may have lost power, and with it the latest relaxed commits.
    pub(super) fn lose_holder(&self) {
        *self.maturing.lock() = None;
    }

    /// Registers a watch with this number.
    pub(super) fn watch(&self, watch: u64, range: KeyRange) -> watch::Receiver<u64> {
        let (latest, receiver) = watch::channel(0);
        let mut watches = self.watches.lock();
        let is_registered = watches.by_number.len() < WATCHES_MAX;
        if is_registered && let Some(connection) = &watches.connection {
            connection.send(&Request::Watch { watch, catch_up: false, range: range.clone() });
        }
        watches.by_number.insert(watch, ActiveWatch { range, latest, is_registered });
        receiver
    }

    pub(super) fn unwatch(&self, watch: u64) {
        let mut watches = self.watches.lock();
        let removed = watches.by_number.remove(&watch);
        let is_registered = removed.is_some_and(|watch| watch.is_registered);
        if is_registered && let Some(connection) = &watches.connection {
            connection.send_later(&Request::Unwatch { watch });
        }
    }

    /// Registers all watches with `connection`. They are notified immediately of changes that they missed meanwhile.
    pub(super) fn attach(&self, connection: &Arc<Connection>) {
        let mut watches = self.watches.lock();
        for (at, (number, watch)) in watches.by_number.iter_mut().enumerate() {
            watch.is_registered = at < WATCHES_MAX;
            if watch.is_registered {
                let range = watch.range.clone();
                connection.send(&Request::Watch { watch: *number, catch_up: true, range });
            }
        }
        watches.connection = Some(connection.clone());
    }

    /// Whether some watches are not registered with the holder, and rely on its heartbeats.
    pub(super) fn has_unregistered_watches(&self) -> bool {
        self.watches.lock().by_number.values().any(|watch| !watch.is_registered)
    }

    /// Drops the connection for good. If the engine is in this process, each watch switches to it.
    pub(super) fn detach(&self) {
        self.watches.lock().connection = None;
    }
}

impl ActiveWatch {
    fn notify(&self, revision: u64) {
        self.latest.send_if_modified(|latest| {
            let is_newer = *latest < revision;
            *latest = revision.max(*latest);
            is_newer
        });
    }
}
