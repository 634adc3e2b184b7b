//! Sessions: one lease that many locks and memberships depend on.
//!
//! ```text
//!   open --> ALIVE --renew (relaxed: no flush of its own)--> ALIVE
//!              |  \--close, or not renewed in time--> over, for good
//!              +-- locks, memberships, ...: held by commits that depend on the session being alive
//! ```
//!
//! | file | what |
//! |---|---|
//! | `lifecycle.rs` | [`Sessions::open`], [`Sessions::renew`], [`Sessions::close`], [`Sessions::read`], ... |
//! | `lease.rs` | how long a session may be relied on, also in a process that suspects itself |
//! | `renewal.rs` | [`SessionRenewer`]: renews the sessions of a process, and tells their owners in time when one is lost |
//! | `skipping.rs` | sessions while a test moves the clock |
//! | `tables.rs` | keys and stored records |
//!
//! **How to bind a record to a session.** Write the session's id into the record. A transaction that uses the record
//! calls [`Sessions::read`] for the session: `None` means that the record is void and may be removed, and `Some` makes
//! the commit conditional on the session being alive. So ending a session ends everything that depends on it, by one
//! commit or by expiry, and only the session has to be renewed. Removing the void records is cleanup, and not needed
//! for correctness.
//!
//! **The token** of a session is the revision of the commit that opened it: a later session's is greater, and it never changes.
//!
//! **The cost of a heartbeat.** Renewals are relaxed commits: they are handed to the operating system, and reach the
//! disk with the next flush. `kill -9` of the process that holds the data loses none; a power cut may, and then no
//! process on this machine is left to miss them.
//!
//! **Whether a session is alive** is decided by the store's clock alone. Its owner cannot know that clock's next
//! reading, so a [`RenewedSession`] counts as lost to its owner a little before it ends for others.

mod error;
mod lease;
mod lifecycle;
mod renewal;
mod skipping;
pub(crate) mod tables;
#[cfg(test)]
mod tests;

pub use error::SessionError;
pub use lease::Alive;
pub use lifecycle::{Session, SessionStatus};
pub use renewal::{RenewedSession, SessionRenewer};

use crate::capacity::Capacity;
use outrigger_keyspace::{Durability, Space};
use std::{fmt, sync::Arc, time::Duration};

/// The longest name of a session, in bytes.
pub const SESSION_NAME_BYTES_MAX: usize = 512;
/// The shortest lifetime: a third of it has to be enough for a renewal on a busy machine.
pub const SESSION_TTL_MIN: Duration = Duration::from_millis(500);
/// The longest lifetime.
pub const SESSION_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Most sessions of one store. Approximate: each process counts them periodically, so it may be exceeded a little.
pub const SESSIONS_MAX: usize = 100_000;
/// Most sessions that one commit renews; more take several.
const RENEWED_PER_COMMIT: usize = 1_000;

/// The sessions of one store. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    space: Space,
    /// The same space with relaxed durability, for renewals.
    relaxed: Space,
    store: Arc<str>,
    capacity: Arc<Capacity>,
    /// The local leases of this process.
    leases: Arc<lease::Leases>,
}

impl Sessions {
    /// The sessions of the store `store` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, store: &str) -> Self {
        let relaxed = space.clone().with_durability(Durability::Relaxed);
        Self {
            space,
            relaxed,
            store: store.into(),
            capacity: Arc::default(),
            leases: Arc::default(),
        }
    }

    /// The store's name.
    pub(crate) fn name(&self) -> Arc<str> {
        Arc::clone(&self.store)
    }

    /// The key space of the store.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sessions({})", self.store)
    }
}
