//! [`Connections`]: the pool of a component. Its client, its leases and the tasks that cancel statements share it.

use super::{abandoned::Abandoned, fault::PostgresFault, target::PostgresTarget};
use crate::ConnectorContext;
use deadpool_postgres::{Object, Pool};
use outrigger_kernel::{Deadline, Mono};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

pub(super) struct Connections {
    pub(super) target: PostgresTarget,
    pub(super) context: ConnectorContext,
    pub(super) pool: Pool,
    pub(super) abandoned: Abandoned,
    /// Whether the component is known to write.
    pub(super) writes: AtomicBool,
    /// The cached connect failure and its expiry.
    pub(super) failure: Mutex<Option<(Mono, PostgresFault)>>,
    reader: Mutex<Option<Arc<Object>>>,
}

impl Connections {
    pub(super) fn new(target: PostgresTarget, context: ConnectorContext, pool: Pool) -> Self {
        Self {
            target,
            context,
            pool,
            abandoned: Abandoned::default(),
            writes: AtomicBool::default(),
            failure: Mutex::default(),
            reader: Mutex::default(),
        }
    }

    /// The connection on which reads are pipelined.
    pub(super) fn reader(&self) -> MutexGuard<'_, Option<Arc<Object>>> {
        self.reader.lock()
    }

    /// Closes the idle connections to a server that refuses writes. After a failover its name may stand for another.
    pub(super) fn found_read_only(&self) {
        self.writes.store(true, Ordering::Relaxed);
        self.close_unused();
    }

    /// Closes all connections that are not in use.
    pub(super) fn close_unused(&self) {
        *self.reader() = None;
        self.pool.retain(|_, _| false);
    }

    /// Whether statements are prepared under names. This is known once there is a connection.
    pub(super) fn names_statements(&self) -> bool {
        self.target.prepares && !self.target.hosts.has_pooler.load(Ordering::Relaxed)
    }

    /// The default deadline of a statement.
    pub(super) fn due(&self) -> Deadline {
        Deadline::after(&*self.context.world, self.target.request_timeout)
    }
}
