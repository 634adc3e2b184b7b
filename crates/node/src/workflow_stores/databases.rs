//! The databases at the addresses in an app's component, and what can be wrong with them.

use crate::{Node, engines::WorkflowDatabase};
use futures_util::future::join_all;
use outrigger_connectors::postgres::Server;
use outrigger_engine_remote::BoxError;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Space;
use outrigger_membership::shared_stores::Database;
use outrigger_settings::node::DataLocation;
use outrigger_workflow::StoreAddress;
use std::{collections::BTreeMap, sync::Arc};

type Addresses = BTreeMap<String, StoreAddress>;

/// Why the address of a store is refused.
pub(super) struct Refusal {
    pub(super) store: String,
    pub(super) why: BoxError,
}

/// The databases at `addresses`, which have passed [`read`].
pub(super) fn of(
    main: &Space,
    app: &StorageName,
    addresses: &Addresses,
) -> BTreeMap<String, Arc<dyn Database>> {
    let mut databases = BTreeMap::new();
    for (name, address) in addresses {
        match WorkflowDatabase::new(main, app, name, address) {
            Ok(database) => {
                databases.insert(name.clone(), Arc::new(database) as Arc<dyn Database>);
            }
            // A file with a certificate has gone since.
            Err(error) => tracing::warn!(store = name, %error, "this runtime cannot hold a store"),
        }
    }
    databases
}

/// The databases at `addresses`, unless the text of one shows a mistake.
pub(super) fn read(
    node: &Node,
    main: &Space,
    app: &StorageName,
    addresses: &Addresses,
) -> Result<BTreeMap<String, WorkflowDatabase>, Refusal> {
    let main_server = match &node.settings.data {
        DataLocation::Database(database) if !addresses.is_empty() => {
            Server::read(&database.url).ok()
        }
        _ => None,
    };

    let mut databases = BTreeMap::<String, WorkflowDatabase>::new();
    for (name, address) in addresses {
        let refusal = |why: BoxError| Refusal { store: name.clone(), why };
        let database = WorkflowDatabase::new(main, app, name, address).map_err(refusal)?;
        let place = database.place();
        if main_server.as_ref().is_some_and(|server| server.place() == place) {
            return Err(refusal(format!("{place} is the database of the main store").into()));
        }
        if let Some((other, _)) = databases.iter().find(|(_, other)| other.place() == place) {
            return Err(refusal(
                format!("{place} is also the address of the store {other:?}").into(),
            ));
        }
        databases.insert(name.clone(), database);
    }
    Ok(databases)
}

/// Asks all `databases` whether they are those of their stores. One that is down passes.
pub(super) async fn verify(databases: &BTreeMap<String, WorkflowDatabase>) -> Result<(), Refusal> {
    let asked = Vec::from_iter(databases.values().map(WorkflowDatabase::verify));
    for ((name, database), verdict) in databases.iter().zip(join_all(asked).await) {
        let Err(why) = verdict else { continue };
        let text = format!("{}: {why}", database.place());
        if why.is_wrong_address() {
            return Err(Refusal { store: name.clone(), why: text.into() });
        }
        tracing::warn!("the address of the workflow store {name:?} cannot be checked now: {text}");
    }
    Ok(())
}
