//! Sessions: one lease that many locks and memberships depend on.
//!
//! ```text
//!   open --> ALIVE --renew (relaxed: no flush of its own)--> ALIVE
//!              |  \--close, or not renewed in time--> over, for good
//!              +-- locks, memberships, ...: held by commits that rest on the session being alive
//! ```
//!
//! | file | what |
//! |---|---|
//! | `lifecycle.rs` | [`Sessions::open`], [`Sessions::renew`], [`Sessions::close`], [`Sessions::read`], ... |
//! | `lease.rs` | how long a session may be relied on, and what is left of that in a process that suspects itself |
//! | `renewal.rs` | [`SessionRenewer`]: renews the sessions of a process, and tells their owners in time when one must be taken for lost |
//! | `tables.rs` | keys and stored records |
//!
//! **How to bind a record to a session.** Write the session's id into the record. A transaction that uses the record asks
//! [`Sessions::read`] for the session in the same transaction: `None` means that the record is void and may be removed,
//! and `Some` makes the commit conditional on the session living until then. So ending a session ends everything that
//! depends on it, by one commit or by none at all, and nothing has to be renewed but the session. What is left to do then is
//! tidying up, not correctness.
//!
//! **The token** of a session is the revision of the commit that opened it: a later session's is greater, and it never changes.
//!
//! **What a heartbeat costs.** Renewals are relaxed commits: the operating system has them, the disk gets them with whatever is
//! flushed next. `kill -9` of the process that holds the data loses none; a power cut may, and then no process on this machine is left that
//! could miss them.
//!
//! **Whether a session lives** is decided by the store's clock alone. Its owner cannot know that clock's next reading, so a
//! [`RenewedSession`] session counts as lost to its owner a little before it ends for others.

mod error;
mod lease;
mod lifecycle;
mod renewal;
mod tables;
#[cfg(test)]
mod tests;

pub use error::SessionError;
pub use lifecycle::{Alive, Session, SessionStatus};
pub use renewal::{RenewedSession, SessionRenewer};

use crate::capacity::Capacity;
use outrigger_keyspace::{Durability, Space};
use std::{fmt, sync::Arc, time::Duration};

/// The longest name of a session.
pub const SESSION_NAME_BYTES_MAX: usize = 512;
/// The shortest lifetime: a third of it has to be enough for a renewal on a busy machine.
pub const SESSION_TTL_MIN: Duration = Duration::from_millis(500);
/// The longest lifetime.
pub const SESSION_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Most sessions of one store. Every process counts for itself now and then, so a few more may come to be.
pub const SESSIONS_MAX: usize = 100_000;
/// Most sessions that one commit renews; more take several.
const RENEWED_PER_COMMIT: usize = 1_000;

/// The sessions of one store. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    space: Space,
    /// The same space, for renewals.
    relaxed: Space,
    store: Arc<str>,
    capacity: Arc<Capacity>,
    /// What this process knows of them.
    leases: Arc<lease::Leases>,
}

impl Sessions {
    /// The sessions called `store` in `space`. Processes that use the same space and name share them.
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

    /// What they are called.
    pub(crate) fn name(&self) -> Arc<str> {
        Arc::clone(&self.store)
    }

    /// The key space they are in.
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
