//! The stores of an app's workflows and sagas, as the runtime and its operator see them. [`partitions`](crate::partitions) does the work.

use crate::{
    partitions::{ChangeError, StoreAccess, StoresStatus},
    workflows::Workflows,
};
use outrigger_keyspace::StoreFault;
use std::sync::Arc;

impl Workflows {
    /// Sets the way to the stores of this and other apps. From then on, this process takes part in passing messages between the stores of
    /// its app, and in moving instances. Only the first call has an effect.
    pub fn reach_stores(&self, access: Arc<dyn StoreAccess>) {
        let hub = self.hub();
        if hub.directory().set_access(access) {
            let directory = Arc::clone(hub.directory());
            let serving =
                directory.serve(hub.engine.app().clone(), hub.ownership.lease, hub.stop.clone());
            drop(hub.world().spawn("workflow stores", Box::pin(serving)));
        }
    }

    /// Adds stores to those of the app. Instances then move in the background, until all stores have equally many partitions.
    ///
    /// # Errors
    /// If a database is in use for something else, or cannot be reached.
    pub async fn add_stores(&self, names: &[String]) -> Result<(), ChangeError> {
        self.hub().directory().add(self.name().app(), names).await
    }

    /// Has the instances of a store move to the others, in the background. The store is then no longer one of the app.
    ///
    /// # Errors
    /// If the app has no such store, or no other.
    pub async fn drain_store(&self, name: &str) -> Result<(), ChangeError> {
        self.hub().directory().drain(self.name().app(), name).await
    }

    /// The stores of the app; `None` if none has been added.
    ///
    /// # Errors
    /// When the main store cannot be read.
    pub async fn stores(&self) -> Result<Option<StoresStatus>, StoreFault> {
        self.hub().directory().status(self.name().app()).await
    }
}
