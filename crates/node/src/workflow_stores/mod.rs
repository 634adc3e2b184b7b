//! Gives the workflows of each app the way to their stores, and refuses components whose addresses are wrong.
//!
//! Holding a store and reaching its holder are in [`outrigger_membership::shared_stores`].

#[cfg(feature = "postgres")]
mod databases;
#[cfg(test)]
mod tests;

use crate::{Node, resources::Loaded};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{AppName, BoxFuture, StorageName};
use outrigger_keyspace::Space;
use outrigger_membership::shared_stores::SharedStores;
use outrigger_resources::{Component, type_catalog::Block};
use outrigger_server::{Components, Host};
use outrigger_settings::app::AppSettings;
use outrigger_workflow::{STORE_HOLDERS, StoreAccess, Workflows, added_stores, store_addresses};
use std::sync::{Arc, Weak};
use tokio::net::UnixStream;

struct Access(Arc<SharedStores>);

impl StoreAccess for Access {
    fn store(&self, app: &StorageName, name: &str) -> Space {
        self.0.store(app, name)
    }

    fn failure(&self, app: &StorageName, name: &str) -> Option<String> {
        self.0.failure(app, name)
    }
}

impl Node {
    /// The way to the stores of all apps' workflows; `None` if the main store cannot be opened.
    pub fn workflow_stores(&self) -> Option<Arc<dyn StoreAccess>> {
        Some(Arc::new(Access(Arc::clone(self.shared_stores()?))))
    }

    fn shared_stores(&self) -> Option<&Arc<SharedStores>> {
        let main = self.store().ok()?;
        let peers = self.engines.peers().map(Arc::as_ref);
        let open = || Arc::new(SharedStores::new(main, STORE_HOLDERS, peers));
        Some(self.shared_stores.get_or_init(open))
    }

    /// Lets the workflows of `host` reach all stores, and this process hold those that its components name.
    pub(crate) fn use_workflow_stores(&self, host: &Host) {
        let Some(workflows) = Workflows::of(host) else { return };
        let Some(access) = self.workflow_stores() else { return };
        #[cfg(feature = "postgres")]
        if let Some(stores) = self.shared_stores()
            && let Ok(main) = self.store()
            && self.world.sandbox().is_none()
        {
            let app = host.storage_name();
            let addresses = store_addresses(&host.components.load());
            stores.set_databases(&app, databases::of(&main, &app, &addresses));
        }
        workflows.reach_stores(access);
    }
}

/// Serves a process that wants a store which this one holds.
pub(crate) fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    match node.upgrade().and_then(|node| node.shared_stores.get().cloned()) {
        Some(stores) => stores.serve(stream),
        None => Box::pin(async {}),
    }
}

/// The components that an app is about to use.
pub(crate) struct Proposal<'a> {
    pub(crate) node: &'a Node,
    pub(crate) app: &'a AppSettings,
    /// The documents of the components.
    pub(crate) loaded: &'a Loaded,
    pub(crate) new: &'a Components,
    /// At a reload, those in use.
    pub(crate) old: Option<&'a Components>,
}

impl<'a> Proposal<'a> {
    /// Fails if they lack a store that has been added, or have an address that is wrong. What cannot be found out because a server is
    /// down passes: each store's guard still keeps requests from the wrong database.
    pub(crate) fn admit(self) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            // A test runtime connects to no external system, and keeps all instances in its own store.
            if self.node.world.sandbox().is_some() {
                return Ok(());
            }
            let Ok(main) = self.node.store() else { return Ok(()) };
            let app = StorageName::new(&self.app.namespace, &self.app.id);
            let addresses = store_addresses(self.new);
            let old = self.old.map(store_addresses).unwrap_or_default();

            #[cfg(not(feature = "postgres"))]
            if let Some(name) = addresses.keys().next().or(old.keys().next()) {
                return Err(crate::left_out::without_postgres().at(self.origin(name)));
            }
            #[cfg(feature = "postgres")]
            let mut databases = databases::read(self.node, &main, &app, &addresses)
                .map_err(|refusal| self.refusal(&refusal.store, refusal.why))?;

            let Some(added) = self.added(&main, &app).await else { return Ok(()) };
            if let Some(name) = added.iter().find(|name| !addresses.contains_key(*name)) {
                let why = format!(
                    "it has been added, and no component of the type workflow.outrigger has the entry stores.{name}"
                );
                return Err(self.refusal(name, why).help(format!(
                    "put the entry back; remove it only after `outrigger workflow stores drain {name} --app-id {}`",
                    self.app.id
                )));
            }

            #[cfg(feature = "postgres")]
            {
                // A fault at an address that is in use already must not hold back other changes.
                databases.retain(|name, _| old.get(name) != addresses.get(name));
                databases::verify(&databases).await.map_err(|refusal| {
                    self.refusal(&refusal.store, refusal.why)
                        .help("correct the address; each store needs a database of its own, which is empty when it is added")
                })?;
            }
            Ok(())
        })
    }

    /// The stores that have been added to `app`; `None` if the main store is down.
    async fn added(&self, main: &Space, app: &StorageName) -> Option<Vec<String>> {
        let has_no_holder =
            self.node.engines.shared().is_some_and(|shared| shared.missing().is_some());
        if has_no_holder || main.is_unavailable() {
            return None;
        }
        let changing = self.node.changing(AppName::new(&self.app.namespace, &self.app.id), None);
        changing.while_store_responds(added_stores(main, app)).await.ok()?.ok()
    }

    fn refusal(&self, store: &str, why: impl std::fmt::Display) -> Failure {
        let what =
            format!("the workflow store {store:?} of the app {} cannot be used", self.app.id);
        Failure::new("OUTR-0015", Exit::Usage, what).at(self.origin(store)).why(why)
    }

    /// Where the entry of `store` is written, or should be.
    fn origin(&self, store: &str) -> String {
        let mut components = self.loaded.components(&self.app.id, &self.app.namespace);
        components.retain(|component| Block::of(&component.type_name) == Some(Block::Workflow));
        let name = format!("stores.{store}");
        let entry = components.iter().find_map(|component| Some(&component.entry(&name)?.origin));
        let first = components.first().map(|component: &&Component| &component.origin);
        entry.or(first).map_or_else(|| "--resources-path".to_owned(), ToString::to_string)
    }
}
