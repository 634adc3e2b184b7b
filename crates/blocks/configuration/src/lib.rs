//! # Configuration: values that apps read and follow, with every version kept
//!
//! A [`Store`] is a named region of a key space. Each key has a value and a version, a number that grows with every change
//! of the key. A list of changes is ONE commit, and followers of the keys see them together.
//!
//! ```text
//!   apply([set, delete, restore, forget ..]) --> versions checked --> one commit: the values, and their history
//!                                                                        |
//!   get, history <-- one snapshot                    Follower::changed <--+  woken by a watch; diffs what it has seen
//! ```
//!
//! Invariants:
//!
//! - The versions of a key are 1, 2, 3 and so on. A deletion is a version too, and a value set after it has the next one,
//!   so a stale version never matches by accident. Only [`Action::Forget`] restarts the numbering.
//! - All conditions of a request are checked against the state before it; one that fails changes nothing.
//! - Setting a key to its current value is no change: no follower is woken, and the version stays.
//! - A [`Follower`] never misses the latest value. A key that changed several times while it was busy is reported once.
//!
//! [`flags`] are documents in a section of their own in the same store.
//!
//! It is not a store for application data: it is made for thousands of keys that change a few times a day.
//!
//! ```
//! use outrigger_configuration::{Change, Signature, Store};
//! use outrigger_kernel::{Deadline, World};
//! use outrigger_keyspace::{Space, memory::Memory};
//! use std::{sync::Arc, time::Duration};
//!
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
//! # runtime.block_on(async {
//! let world: Arc<dyn World> = outrigger_sim::SimWorld::new(7);
//! let space = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
//! let store = Store::new(space, "settings");
//! let soon = || Deadline::after(&*world, Duration::from_secs(5));
//!
//! let mut follower = store.follow(&["colour".to_owned()]).await?;
//! store.apply(&[Change::set("colour", "red")], &Signature::default(), soon()).await?;
//! assert_eq!(follower.changed().await["colour"].value.as_deref(), Some("red"));
//!
//! // A change that was decided on version 1 does nothing once there is a version 2.
//! let blue = || [Change::set("colour", "blue").if_version(1)];
//! store.apply(&blue(), &Signature::default(), soon()).await?;
//! assert!(store.apply(&blue(), &Signature::default(), soon()).await.is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

pub mod api;
mod apply;
mod block;
mod change;
pub mod command;
mod copy;
mod error;
mod external;
pub mod flags;
mod follow;
mod last_known;
pub mod limits;
mod metrics;
mod read;
mod store;
mod tables;
#[cfg(test)]
mod tests;
mod version;

pub use block::ConfigurationBlock;
pub use change::{Action, Change, Signature};
pub use error::{ApplyError, GetError, IllegalKey};
pub use external::{AnyFollower, AnyStore, ExternalStore, ExternalWatch};
pub use follow::Follower;
pub use store::Store;
pub use version::Version;
