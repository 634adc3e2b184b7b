//! Isolates a Kubernetes namespace when its first pod asks for the store. No data is moved, and no runtime is stopped.
//!
//! The namespace `default` and that of the store's nodes have to stay in the common range. Their pods get the range `NAME.pods`,
//! while their apps keep the namespace `NAME`.

pub use crate::leaving::Leaving;
use crate::{
    NamespaceError, catalog,
    plan::{Action, Plan},
    tables::{Phase, prefix_of},
};
use outrigger_calls::PODS_SUFFIX;
pub use outrigger_calls::app_namespace;
use outrigger_coordination::Registry;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::Blocks;

/// The name of the range that only the pods of `namespace` use.
#[must_use]
pub fn name_of(namespace: &str) -> String {
    format!("{namespace}{PODS_SUFFIX}")
}

/// The name in the catalog for the pods of `namespace`. The store's nodes run in `store_namespace`.
///
/// # Errors
/// When the store cannot be read.
pub async fn choose_name(
    store: &Space,
    namespace: &str,
    store_namespace: &str,
) -> Result<String, StoreFault> {
    // What exists comes first, since a store may have been restored in another namespace.
    for name in [namespace.to_owned(), name_of(namespace)] {
        if catalog::get(store, &name).await?.phase() != Phase::Shared {
            return Ok(name);
        }
    }
    let stays_shared = [DEFAULT_NAMESPACE, store_namespace].contains(&namespace);
    Ok(if stays_shared { name_of(namespace) } else { namespace.to_owned() })
}

/// Gives `name` an empty range, unless it has a range. Several processes may do so at once.
///
/// # Errors
/// If its apps have data or run in the common range, it was deleted or is being created, or the store fails.
pub async fn isolate(store: &Space, blocks: &Blocks, name: &str) -> Result<(), NamespaceError> {
    let row = catalog::get(store, name).await?;
    if row.phase() != Phase::Shared {
        return row.own_range(name).map(drop);
    }
    let plan = Plan::make(store, blocks, name, &[]).await?;
    if plan.datasets.values().any(|(_, action)| *action != Action::Leave) {
        return Err(NamespaceError::HasData(name.to_owned()));
    }
    catalog::create_empty(store, name, plan.was_in_use).await
}

/// Checks that `app` would not miss its data in the common range, because only the range of its namespace's pods knows it.
///
/// # Errors
/// If it would, or the store cannot be read.
pub async fn check_not_among_pods(store: &Space, app: AppName<'_>) -> Result<(), NamespaceError> {
    let name = name_of(app.namespace());
    let Ok(range) = catalog::get(store, &name).await?.own_range(&name) else { return Ok(()) };
    // Pods choose their ids, and must not be able to shut out an app of the common range, such as that of the nodes.
    if Registry::new(store.under(prefix_of(range))).knows(app).await?
        && !Registry::new(store.clone()).knows(app).await?
    {
        return Err(NamespaceError::AmongPods { app_id: app.id().to_owned(), name });
    }
    Ok(())
}
