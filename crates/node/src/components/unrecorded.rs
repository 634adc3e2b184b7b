//! [`Unrecorded`]: what the builder knows about a component whose use of an external system has yet to be [recorded](super::moves).

use outrigger_kernel::StorageName;
use outrigger_resources::Component;
use outrigger_state::{AnyStore, AppKeys};
use std::collections::BTreeSet;

/// A component whose external system an app is about to use, as the store or the app's folder does not know yet.
#[derive(Debug)]
pub(crate) struct Unrecorded {
    pub(super) component: Component,
    pub(super) app: StorageName,
    pub(super) successor: Successor,
    /// Whether this is the app's first use of the external system since it has had a stand-in.
    pub(super) has_left_stand_in: bool,
}

/// The external system, as far as it decides what is left behind.
#[derive(Debug)]
pub(super) enum Successor {
    Store {
        store: AnyStore,
        /// The app's keys in the embedded store.
        keys: AppKeys,
        /// How the keys of its actors begin in `store`, if that is known yet.
        actor_prefix: Option<String>,
    },
    Broker {
        /// Whether it takes over the app's delayed events.
        adopts_events: bool,
        /// The ids of the apps that, by the data folder, have had the stand-in.
        app_ids: BTreeSet<String>,
    },
}
