//! # Coordination: locks, sessions, groups, shared rate limits, and the registry of processes that share a key space
//!
//! ```text
//!   process A --announce--> registry (rows in the key space) <--announce-- process B
//!       ^                        |
//!       +--------- watch --------+--> who is there, which apps, how to reach them
//! ```
//!
//! | file | what |
//! |---|---|
//! | `registry/` | [`Registry`]: which processes there are, and their apps; [`Profile`]: what an app says of itself |
//! | `nodes/` | [`nodes::Membership`]: which of them can be heard; suspicion that comes and goes, clocks that differ |
//! | `session/` | [`Sessions`], [`SessionRenewer`]: one lease that many things depend on, and its renewal |
//! | `lock/` | [`Locks`]: locks with fencing tokens, lifetimes and a fair queue |
//! | `group/` | [`Groups`]: members that share slots, each with one owner and an epoch |
//! | `fence.rs` | [`Fence`]: commits that happen only while a lock is held or a slot owned |
//! | `limits/` | [`SharedLimits`]: rate limits that are one for all processes |
//! | `capacity.rs` | how many sessions and slots a store may have |
//!
//! **Registry.** A row says that a process *was* there, never that it still is. Whether it is, is asked of the process itself,
//! by connecting to its socket; a process that finds no listener there removes exactly the row it read ([`Registry::remove_dead`]). So
//! nothing is written while nothing changes, and a process that is merely slow or paused is never taken for dead: its silence
//! makes it suspected ([`nodes`]), which sends its calls elsewhere and takes nothing away. Shares of limits are the exception:
//! they are leases, because a share that is not used is a loss to all others.
//!
//! **Locks.** A later holder's fencing token is the greater one, so what a lock protects can refuse a former holder. The same
//! holds for the owners of a group's slots and their epochs.
//!
//! **Sessions.** What depends on one is void from the very commit that ends it, and one that ended never comes back.
//!
//! It is not a failure detector for other machines: a socket without a listener is proof on one machine only.
#![forbid(unsafe_code)]

mod capacity;
mod fence;
mod group;
mod limits;
mod lock;
pub mod nodes;
mod registry;
mod session;

pub use fence::Fence;
pub use group::{
    Assignment, CAPACITY_MAX, DRAIN_MAX, GroupError, GroupStatus, Groups, Joining,
    MEMBER_BYTES_MAX, MEMBERS_MAX, MemberStatus, NAME_BYTES_MAX, Owned, Running, SLOTS_MAX,
    STORE_SLOTS_MAX, SlotStatus,
};
pub use limits::{LimitName, SharedLimits};
pub use lock::{
    AnyLocks, BarrierStatus, ExternalLocks, HOLDERS_MAX, Held, Holder, LockError, LockRequest,
    LockStatus, Locks, Mode, OWNER_BYTES_MAX, PARTIES_MAX, PERMITS_MAX, Passed, RESOURCE_BYTES_MAX,
    Released, TTL_MAX, WAIT_MAX, WAITING_MAX,
};
pub use registry::{
    App, Instance, Profile, ProfileError, RegisteredProcess, Registry, RegistryError,
};
pub use session::{
    Alive, RenewedSession, SESSION_NAME_BYTES_MAX, SESSION_TTL_MAX, SESSION_TTL_MIN, SESSIONS_MAX,
    Session, SessionError, SessionRenewer, SessionStatus, Sessions,
};
