//! Locks: exclusive, shared, and semaphores; each with a fencing token, a lifetime and a fair queue.
//!
//! ```text
//!   acquire --free--> HELD --release--> the next in the queue HOLDS, by the same commit
//!     |                | |  +--- its lifetime ends --> the next in the queue holds
//!     |                +-+ renew, acquire again by the same owner
//!     +--held--> IN THE QUEUE --(its turn)--> HELD
//!                   +--(deadline, cancelled)--> gone
//! ```
//!
//! | file | what |
//! |---|---|
//! | `acquire.rs` | [`Locks::try_acquire`]: one attempt |
//! | `wait.rs` | [`Locks::acquire`]: waiting in the queue |
//! | `pending.rs` | undoing a cancelled request |
//! | `queue.rs` | the tasks that grant the lock to its queue when a lifetime ends |
//! | `upgrade.rs` | from a shared to an exclusive hold |
//! | `release.rs` | [`Locks::release`], [`Locks::renew`], [`Locks::force`] |
//! | `state.rs` | a lock in a transaction: granting it, and passing it to the next in its queue |
//! | `deadlock.rs` | deadlock detection |
//! | `status.rs` | [`Locks::status`], [`Locks::observe`] |
//! | `sessions.rs` | locks under a [session](crate::Sessions): held as long as it lives |
//! | `barrier.rs` | [`Locks::arrive`]: barriers |
//! | `external.rs` | locks in external systems, behind [`AnyLocks`] |
//! | `tables.rs` | keys and stored records |
//!
//! **Fencing.** A lock with a lifetime cannot guarantee exclusion by itself: a holder may be paused past its expiry and
//! then continue. The *fencing token* excludes such a holder. It is the revision of the commit that granted the lock,
//! so every holder's token is greater than all earlier ones; the protected resource rejects a token smaller than the
//! greatest it has seen. (Shared holders that are granted the lock by one commit have the same token.)
//!
//! **Fairness.** The queue is served in the order of arrival, and no request overtakes it; exclusive requests are not
//! starved by shared ones. Passing the lock on is one commit, and wakes only the new holder. A waiter that dies is
//! skipped when its entry expires; a holder that dies is replaced when its lifetime ends, by any process with a request
//! in the queue.
//!
//! **Owners** are names that the user chooses, one for each thread of work. Two requests of one owner exclude each
//! other unless they are reentrant. An owner that would wait for a lock whose holder waits for one of the owner's locks
//! is rejected at once, see [`LockError::Deadlock`].

mod acquire;
mod barrier;
mod deadlock;
mod error;
mod external;
mod moving;
mod pending;
mod queue;
mod release;
mod revoke;
mod sessions;
mod state;
mod status;
mod tables;
#[cfg(test)]
mod tests;
mod upgrade;
mod wait;

pub use barrier::{BarrierStatus, Passed};
pub use error::LockError;
pub use external::ExternalLocks;
pub use moving::LockMove;
pub use release::Released;
pub use revoke::revoke_leases;
pub use status::{Holder, LockStatus};

use crate::{Groups, Sessions};
use external::Adapter;
use outrigger_kernel::{Deadline, Wall, World};
use outrigger_keyspace::{KeyRange, Space, TransactError, Tx};
use std::{fmt, sync::Arc, time::Duration};
use tables::{HOLDERS, HOLDS};

/// The longest name of a resource, in bytes.
pub const RESOURCE_BYTES_MAX: usize = 1_024;
/// The longest name of an owner, in bytes.
pub const OWNER_BYTES_MAX: usize = 512;
/// The longest lifetime.
pub const TTL_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// The most permits of a semaphore.
pub const PERMITS_MAX: u32 = 1_000;
/// Most parties of a barrier.
pub const PARTIES_MAX: u32 = 1_000;
/// Most holders of one lock; further requests wait.
pub const HOLDERS_MAX: usize = 1_000;
/// Most requests of one process in the queue of one lock.
pub const WAITING_MAX: usize = 10_000;
/// The longest wait; longer waits are cut to this.
pub const WAIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a transaction is retried after conflicts, unless the caller's deadline is earlier.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The mode in which a lock is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mode {
    /// A single holder.
    #[default]
    Exclusive,
    /// Held together with other shared holders.
    Shared,
    /// One permit of a semaphore.
    Permit {
        /// How many permits there are.
        of: u32,
    },
}

/// A request for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The resource to lock.
    pub resource: String,
    /// The owner that requests the lock.
    pub owner: String,
    /// The lifetime, counted from the grant, unless the lock is renewed. Ignored if there is a session.
    pub ttl: Duration,
    /// A session of this store: the lock is held as long as the session lives, and needs no renewal of its own.
    pub session: Option<String>,
    /// The mode.
    pub mode: Mode,
    /// Whether an owner that holds the lock may acquire it again; it then has to release it as many times.
    pub reentrant: bool,
}

impl LockRequest {
    /// A request for an exclusive lock on `resource`.
    #[must_use]
    pub fn exclusive(resource: &str, owner: &str, ttl: Duration) -> Self {
        let resource = resource.to_owned();
        let owner = owner.to_owned();
        Self { resource, owner, ttl, session: None, mode: Mode::Exclusive, reentrant: false }
    }

    fn check(&self) -> Result<(), LockError> {
        check_names(&self.resource, &self.owner)?;
        if self.session.is_none() {
            check_ttl(self.ttl)?;
        }
        match self.mode {
            Mode::Permit { of } if of == 0 || of > PERMITS_MAX => Err(LockError::Permits(of)),
            _ => Ok(()),
        }
    }
}

/// A granted lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The fencing token: greater than that of every earlier holder. 0 for an external store, which has no tokens.
    pub token: u64,
    /// When it expires unless it (or its session) is renewed, by the store's clock.
    pub expires_at: Wall,
    /// How many times the owner has to release it.
    pub depth: u32,
}

/// The locks of one store. Cheap to clone; clones share the tasks of its queues.
#[derive(Clone)]
pub struct Locks {
    space: Space,
    store: Arc<str>,
    sessions: Sessions,
    groups: Arc<Groups>,
    queue: Arc<queue::QueueTasks>,
}

impl Locks {
    /// The store and the name of a lock, if `key` is that of one of its holders.
    #[deprecated = "use `LockMove::lock_of`, which knows all rows of a held lock"]
    #[must_use]
    pub fn held_lock(key: &[u8]) -> Option<(String, String)> {
        HOLDERS.decode_key(key).ok().map(|(store, resource, ..)| (store, resource))
    }

    /// The locks of the store `store` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, store: &str) -> Self {
        let sessions = Sessions::new(space.clone(), store);
        // One instance for all callers, so that members share their reads.
        let groups = Arc::new(Groups::of(sessions.clone()));
        Self { space, store: store.into(), sessions, groups, queue: Arc::default() }
    }

    /// The groups of the same store. Their members have sessions under which locks can be held, too.
    #[must_use]
    pub fn groups(&self) -> Groups {
        (*self.groups).clone()
    }

    /// The sessions under which its locks can be held.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Runs one transaction on locks.
    async fn transact<T, F, Fut>(&self, deadline: Deadline, body: F) -> Result<T, LockError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<LockError>>>,
    {
        let (result, _revision) = self.transact_with_revision(deadline, body).await?;
        Ok(result)
    }

    /// The same, and also returns the revision of the commit.
    async fn transact_with_revision<T, F, Fut>(
        &self,
        deadline: Deadline,
        body: F,
    ) -> Result<(T, u64), LockError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<LockError>>>,
    {
        let timeout = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
        let done = self.space.transact(deadline.earliest(timeout), body).await;
        let (result, committed) = done.map_err(TransactError::into_error)?;
        Ok((result, committed.revision))
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    fn store(&self) -> String {
        (*self.store).to_owned()
    }

    /// Where the holders of `resource` are stored.
    fn holders_of(&self, resource: &str) -> KeyRange {
        HOLDERS.range(&(self.store(), resource.to_owned(), HOLDS))
    }

    /// A random id for a request; never 0.
    fn new_request_id(&self) -> u64 {
        self.space.world().random().max(1)
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Locks({})", self.store)
    }
}

/// An embedded or external lock store. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyLocks {
    /// In the key space.
    Embedded(Locks),
    /// In an external system.
    External {
        /// The connector.
        locks: Arc<dyn ExternalLocks>,
        /// Clocks, randomness and tasks.
        world: Arc<dyn World>,
    },
}

impl AnyLocks {
    /// See [`Locks::try_acquire`].
    ///
    /// # Errors
    /// See [`LockError`].
    pub async fn try_acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        match self {
            Self::Embedded(locks) => locks.try_acquire(request, deadline).await,
            Self::External { locks, world } => {
                Adapter::new(locks, world).try_acquire(request, deadline).await
            }
        }
    }

    /// See [`Locks::acquire`]. An external lock is polled until it is free.
    ///
    /// # Errors
    /// See [`LockError`].
    pub async fn acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Held, LockError> {
        match self {
            Self::Embedded(locks) => locks.acquire(request, deadline).await,
            Self::External { locks, world } => {
                Adapter::new(locks, world).acquire(request, deadline).await
            }
        }
    }

    /// See [`Locks::renew`].
    ///
    /// # Errors
    /// See [`LockError`].
    pub async fn renew(
        &self,
        (resource, owner): (&str, &str),
        token: Option<u64>,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        match self {
            Self::Embedded(locks) => {
                Box::pin(locks.renew(resource, owner, token, ttl, deadline)).await
            }
            Self::External { locks, world } => {
                Adapter::new(locks, world).renew(resource, owner, token, ttl, deadline).await
            }
        }
    }

    /// See [`Locks::release`].
    ///
    /// # Errors
    /// See [`LockError`].
    pub async fn release(
        &self,
        (resource, owner): (&str, &str),
        token: Option<u64>,
        deadline: Deadline,
    ) -> Result<Released, LockError> {
        match self {
            Self::Embedded(locks) => {
                Box::pin(locks.release(resource, owner, token, deadline)).await
            }
            Self::External { locks, world } => {
                Adapter::new(locks, world).release(resource, owner, token, deadline).await
            }
        }
    }

    /// Returns the embedded store, for a `feature` that external stores lack.
    ///
    /// # Errors
    /// [`LockError::Unsupported`] for an external store.
    pub fn embedded(&self, feature: &'static str) -> Result<&Locks, LockError> {
        match self {
            Self::Embedded(locks) => Ok(locks),
            Self::External { .. } => Err(LockError::Unsupported(feature)),
        }
    }
}

impl fmt::Debug for AnyLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Embedded(locks) => locks.fmt(f),
            Self::External { .. } => f.write_str("another system's locks"),
        }
    }
}

impl From<Locks> for AnyLocks {
    fn from(locks: Locks) -> Self {
        Self::Embedded(locks)
    }
}

fn check_names(resource: &str, owner: &str) -> Result<(), LockError> {
    if !(1..=RESOURCE_BYTES_MAX).contains(&resource.len()) {
        return Err(LockError::Resource(resource.len()));
    }
    if !(1..=OWNER_BYTES_MAX).contains(&owner.len()) {
        return Err(LockError::Owner(owner.len()));
    }
    Ok(())
}

fn check_ttl(ttl: Duration) -> Result<(), LockError> {
    let allowed = Duration::from_millis(1)..=TTL_MAX;
    if allowed.contains(&ttl) { Ok(()) } else { Err(LockError::Ttl(ttl)) }
}
