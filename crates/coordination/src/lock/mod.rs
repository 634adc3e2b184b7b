//! Locks: exclusive, shared, and with a number of permits; each with a fencing token, a lifetime and a fair queue.
//!
//! ```text
//!   acquire --free--> HELD --release--> the next in the queue HOLDS, by the same commit
//!     |                | |  +--- its lifetime ends --> the next in the queue holds
//!     |                +-+ renew, acquire again by the same owner
//!     +--held--> IN THE QUEUE --(its turn)--> HELD
//!                   +--(deadline, hang-up)--> gone
//! ```
//!
//! | file | what |
//! |---|---|
//! | `acquire.rs` | [`Locks::try_acquire`], [`Locks::acquire`] |
//! | `wait.rs` | waiting in the queue |
//! | `queue.rs` | requests in the queue, and the tasks that grant the lock when a lifetime ends |
//! | `upgrade.rs` | from holding a lock together with others to holding it alone |
//! | `release.rs` | [`Locks::release`], [`Locks::renew`], [`Locks::force`] |
//! | `state.rs` | a lock in a transaction: granting it, and passing it to the next in its queue |
//! | `deadlock.rs` | requests that would wait for each other |
//! | `status.rs` | [`Locks::status`], [`Locks::observe`] |
//! | `sessions.rs` | locks under a [session](crate::Sessions): held as long as it lives |
//! | `barrier.rs` | [`Locks::arrive`]: so many wait for each other, and go on together |
//! | `external.rs` | locks of other systems |
//! | `tables.rs` | keys and stored records |
//!
//! **Fencing.** No lock with a lifetime excludes others by itself: a holder may be paused past its end and go on
//! as if nothing had happened. The *fencing token* excludes it. It is the revision of the commit that granted the lock, so
//! every holder's is greater than those of all before it; what the lock protects refuses a token smaller than the
//! greatest it has seen. (Holders that share a lock, granted by one commit, have one token.)
//!
//! **Fairness.** The queue is served in the order of arrival, and no request passes it; exclusive requests are not starved
//! by shared ones. Passing the lock on is one commit, and wakes only the new holder. A process that dies in the queue is
//! skipped when its entry expires; one that dies as a holder is replaced when the lifetime ends, by any process with a
//! request in the queue.
//!
//! **Owners** are what the user says they are: one thread of work each. Two requests of one owner exclude each other unless
//! the lock is asked for as reentrant. An owner that waits for a lock whose holder waits for one of its own is refused at
//! once, see [`LockError::Deadlock`].

mod acquire;
mod barrier;
mod deadlock;
mod error;
mod external;
mod queue;
mod release;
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
pub use release::Released;
pub use status::{Holder, LockStatus};

use crate::{Groups, Sessions};
use external::Adapter;
use outrigger_kernel::{Deadline, Wall, World};
use outrigger_keyspace::{KeyRange, Space, TransactError, Tx};
use std::{fmt, sync::Arc, time::Duration};
use tables::{HOLDERS, HOLDS};

/// The longest name of a resource.
pub const RESOURCE_BYTES_MAX: usize = 1_024;
/// The longest name of an owner.
pub const OWNER_BYTES_MAX: usize = 512;
/// The longest lifetime.
pub const TTL_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// The most permits of a semaphore.
pub const PERMITS_MAX: u32 = 1_000;
/// Most parties of a barrier.
pub const PARTIES_MAX: u32 = 1_000;
/// Most holders of one lock; one more waits.
pub const HOLDERS_MAX: usize = 1_000;
/// Most requests in the queue of one lock, of one process.
pub const WAITING_MAX: usize = 10_000;
/// The longest wait; a longer one is this long.
pub const WAIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How long conflicting writers may keep a change from happening, where the caller has more time.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// Which others may hold a lock beside its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mode {
    /// None.
    #[default]
    Exclusive,
    /// Others that share it.
    Shared,
    /// Others with a permit of the same semaphore, while there are any.
    Permit {
        /// How many permits there are.
        of: u32,
    },
}

/// A request for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// What to lock.
    pub resource: String,
    /// Its owner.
    pub owner: String,
    /// For how long, unless renewed. Counted from when the lock is granted. Of no account where there is a session.
    pub ttl: Duration,
    /// The session of this store under which it is held: as long as that lives, with nothing else to renew.
    pub session: Option<String>,
    /// Which others may hold it.
    pub mode: Mode,
    /// Whether an owner that holds it may acquire it once more, to be released as often.
    pub reentrant: bool,
}

impl LockRequest {
    /// The lock on `resource` for `owner` alone, for `ttl`.
    #[must_use]
    pub fn exclusive(resource: &str, owner: &str, ttl: Duration) -> Self {
        let (resource, owner) = (resource.to_owned(), owner.to_owned());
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

/// A lock granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The fencing token: greater than that of every holder before. 0 where another system keeps the lock, which has none.
    pub token: u64,
    /// When it ends unless it is renewed (or its session is), in the store's time.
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
    /// The locks called `store` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, store: &str) -> Self {
        let sessions = Sessions::new(space.clone(), store);
        // One for all: their members share what they read.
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
    async fn transact<T, F, Fut>(&self, deadline: Deadline, body: F) -> Result<(T, u64), LockError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<LockError>>>,
    {
        let own = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        let done = self.space.transact(deadline.earliest(own), body).await;
        let (answer, committed) = done.map_err(TransactError::into_error)?;
        Ok((answer, committed.revision))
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

    /// The number of a request; never 0.
    fn grant(&self) -> u64 {
        self.space.world().random().max(1)
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Locks({})", self.store)
    }
}

/// A lock store, ours or another system's. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyLocks {
    /// In our own key space.
    Embedded(Locks),
    /// In another system.
    External {
        /// That system.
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
    /// [`LockError::Elsewhere`] for an external store.
    pub fn embedded(&self, feature: &'static str) -> Result<&Locks, LockError> {
        match self {
            Self::Embedded(locks) => Ok(locks),
            Self::External { .. } => Err(LockError::Elsewhere(feature)),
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
