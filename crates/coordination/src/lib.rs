//! # Coordination: locks, sessions, groups, shared rate limits, and the registry of processes that share a key space
//!
//! ```text
//!   process A --announce--> registry (rows in the key space) <--announce-- process B
//!       ^                        |
//!       +--------- watch --------+--> processes, their apps and addresses
//! ```
//!
//! | file | what |
//! |---|---|
//! | `registry/` | [`Registry`]: which processes there are, and their apps; [`Profile`]: the metadata that an app publishes |
//! | `nodes/` | [`nodes::Membership`]: failure detection by heartbeats, and clock skew |
//! | `session/` | [`Sessions`], [`SessionRenewer`]: one lease that many things depend on, and its renewal |
//! | `lock/` | [`Locks`]: locks with fencing tokens, lifetimes and a fair queue |
//! | `group/` | [`Groups`]: members that share slots, each with one owner and an epoch |
//! | `fence.rs` | [`Fence`]: commits that happen only while a lock is held or a slot owned |
//! | `limits/` | [`SharedLimits`]: rate limits shared by all processes |
//! | `capacity.rs` | how many sessions and slots a store may have |
//!
//! **Registry.** A row says that a process *was* alive, never that it still is. Liveness is checked by connecting to
//! its socket; a process that finds no listener there removes exactly the row it read ([`Registry::remove_dead`]). So
//! nothing is written while nothing changes, and a process that is merely slow or paused is never declared dead: it is
//! only suspected ([`nodes`]), which sends its calls elsewhere and revokes nothing. Shares of limits are the exception:
//! they are leases, because an unused share is a loss to all other processes.
//!
//! **Locks.** A later holder has a greater fencing token, so the protected resource can reject a former holder. The
//! same holds for the owners of a group's slots and their epochs.
//!
//! **Sessions.** Everything that depends on a session is void from the commit that ends it, and an ended session never
//! comes back, not even with a restore ([`revoke_leases`]).
//!
//! It is not a failure detector for other machines: a socket without a listener is proof on one machine only.
#![forbid(unsafe_code)]

mod capacity;
mod fence;
mod group;
mod limits;
mod lock;
mod names;
pub mod nodes;
mod registry;
mod session;

pub use fence::Fence;
pub use group::{
    Assignment, CAPACITY_MAX, DRAIN_MAX, GroupError, GroupStatus, Groups, Joining,
    MEMBER_BYTES_MAX, MEMBERS_MAX, MemberStatus, Membership, NAME_BYTES_MAX, Owned, Running,
    SLOTS_MAX, STORE_SLOTS_MAX, SlotStatus, repair_group_times,
};
pub use limits::{LimitName, SharedLimits};
pub use lock::{
    AnyLocks, BarrierStatus, ExternalLocks, HOLDERS_MAX, Held, Holder, LockError, LockMove,
    LockRequest, LockStatus, Locks, Mode, OWNER_BYTES_MAX, PARTIES_MAX, PERMITS_MAX, Passed,
    RESOURCE_BYTES_MAX, Released, TTL_MAX, WAIT_MAX, WAITING_MAX, revoke_leases,
};
pub use registry::{
    App, Instance, Profile, ProfileError, RegisteredProcess, Registry, RegistryError,
};
pub use session::{
    Alive, RenewedSession, SESSION_NAME_BYTES_MAX, SESSION_TTL_MAX, SESSION_TTL_MIN, SESSIONS_MAX,
    Session, SessionError, SessionRenewer, SessionStatus, Sessions,
};
