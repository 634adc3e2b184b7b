//! [`Queue`]: acknowledged work that waits under the name of a component, and the [`Work`] that a block finds in one.
//!
//! These are facts. What they mean for a change of the components is decided by the crate `changes`.

use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{Space, StoreFault};
use serde::{Deserialize, Serialize};
use std::{future::ready, sync::Arc};

/// Where data is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// In the memory of one process.
    Memory,
    /// In the runtime's own store.
    Embedded,
    /// In another system, at this location if the system names one.
    External(Option<String>),
}

impl Place {
    /// The place of `space`, for a runtime whose own store is `own`.
    #[must_use]
    pub fn of(space: &Space, own: Option<&Space>) -> Self {
        match own {
            Some(own) if Arc::ptr_eq(own.engine(), space.engine()) => Self::Embedded,
            _ => Self::Memory,
        }
    }

    /// Whether components in these two places have the same keys, whatever their names are.
    #[must_use]
    pub fn is_same_database(&self, other: &Self) -> bool {
        matches!(self, Self::External(Some(_))) && self == other
    }
}

/// The state store that pending writes are for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedStore {
    /// Its name. It is empty for the writes of a release that did not store it.
    pub name: String,
    /// A hash of its location.
    pub location_hash: Option<u64>,
    /// Whether it is an external system. Release 0.4 did not store that for a store without a location.
    pub is_external: Option<bool>,
}

impl CachedStore {
    /// Whether it is the store with this `name` or location. So writes follow a store that gets another address or another name.
    #[must_use]
    pub fn is(&self, name: &str, location_hash: Option<u64>) -> bool {
        self.name == name || self.location_hash.is_some() && self.location_hash == location_hash
    }

    /// Whether it may get the writes that were accepted for `other`. The embedded store and an external system have different data.
    #[must_use]
    pub fn takes_writes_for(&self, other: &Self) -> bool {
        if other.name.is_empty() {
            return true;
        }
        let is_same_kind = match other.is_external {
            Some(_) => self.is_external == other.is_external,
            // It had no location, so it may have been the embedded store.
            None => self.location_hash.is_none(),
        };
        is_same_kind && self.is(&other.name, other.location_hash)
    }
}

/// What waits in a [`Queue`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// The events of an outbox, which wait in this place.
    Outbox(Place),
    /// The writes that a cache has yet to save to this store.
    Writes(CachedStore),
    /// The locks that sagas hold on the keys of a state store.
    Locks,
    /// The delayed events for a broker in this place.
    Delayed(Place),
}

impl Content {
    /// Whether it is lost or overtaken if the app goes on without its queue. Locks end with their sagas, and delayed events have no order.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Outbox(_) | Self::Writes(_))
    }
}

/// A queue of one app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The name under which it is stored: that of its component, or a former name that the component goes on with.
    pub name: String,
    /// What waits in it.
    pub content: Content,
}

impl Queue {
    /// Whether a component that has this queue passes on the work of `other`.
    #[must_use]
    pub fn serves(&self, other: &Self) -> bool {
        self.name == other.name
            && match (&self.content, &other.content) {
                (Content::Writes(own), Content::Writes(other)) => own.takes_writes_for(other),
                (own, other) => own == other,
            }
    }
}

/// What is known about the work in a [`Queue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// There is none.
    Empty,
    /// There is some, and a runtime is passing it on.
    Attended,
    /// There is some that nobody is seen to pass on. The oldest is due at this time, or at `Wall(0)` if that is not known.
    Due(Wall),
    /// There is some, but it is up to other apps.
    OfOtherApps,
    /// There may be some: its database does not respond, is too large to search, or has been given up.
    Unreachable,
    /// There may be some, and only a runtime with the former component can look.
    Unseen,
}

impl Work {
    /// What a [`Carrier`] reports after it has asked its store whether there is work.
    #[must_use]
    pub fn of_carrier<E>(has_work: Result<bool, E>) -> Self {
        match has_work {
            Ok(true) => Self::Attended,
            Ok(false) => Self::Empty,
            Err(_) => Self::Unreachable,
        }
    }
}

/// Passes the work of a queue on until it is dropped.
pub trait Carrier: Send + Sync {
    /// The work from `time` or earlier that still waits.
    fn work_from(&self, time: Wall) -> BoxFuture<'_, Work>;

    /// The name of its queue, if the runtime's store decides that, as for a cache that may have inherited a queue.
    fn stored_name(&self) -> BoxFuture<'_, Result<Option<String>, StoreFault>> {
        Box::pin(ready(Ok(None)))
    }
}

/// A queue of a component that has been built.
pub struct OpenQueue {
    /// The name of the component.
    pub component: String,
    /// The queue.
    pub queue: Queue,
    /// What passes its work on.
    pub carrier: Box<dyn Carrier>,
}

/// A queue that has, or may have, work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The queue.
    pub queue: Queue,
    /// Its work.
    pub work: Work,
    /// What a user can do to have the work passed on.
    pub remedy: String,
}
