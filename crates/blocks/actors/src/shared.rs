//! [`Shared`]: what all actor types of an app have in common.

use crate::tables::{SLOTS, STORE};
use outrigger_kernel::{AppName, Deadline, StorageName, World};
use outrigger_keyspace::Space;

use outrigger_work::{Drain, Slots};
use std::{
    sync::atomic::{AtomicBool, AtomicU32},
    time::Duration,
};

/// The timeout of a transaction.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What all types of an app share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) space: Space,
    pub(crate) namespace: String,
    pub(crate) app: StorageName,
    /// The name of this host in the groups.
    pub(crate) member: String,
    pub(crate) lease: Duration,
    /// Grows whenever the app may have restarted, and when hosting begins.
    pub(crate) app_generation: AtomicU32,
    pub(crate) tasks: Drain,
    /// Whether the runtime stops, and hosts actors only for the calls of its last turns.
    pub(crate) is_finishing: AtomicBool,
}

impl Shared {
    pub(crate) fn world(&self) -> &dyn World {
        &**self.space.world()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.world(), TIMEOUT)
    }

    /// The name under which a type is stored.
    pub(crate) fn stored(&self, actor_type: &str) -> String {
        AppName::new(&self.namespace, actor_type).storage_name()
    }

    pub(crate) fn slots(&self, actor_type: &str) -> Slots {
        Slots::new(&self.space, STORE, &self.stored(actor_type), SLOTS)
            .with_member(&self.member)
            .with_lease(self.lease)
    }

    /// Spawns a task that a stop waits for.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.spawn(self.world(), name, Box::pin(work));
    }
}
