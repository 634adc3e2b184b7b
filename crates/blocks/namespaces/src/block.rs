//! The description of the block.

use crate::{
    NamespaceError,
    api::{self, Store, problems},
    catalog, pods,
};
use outrigger_kernel::AppName;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Block, Description, FromStore, Host,
    http::route::Route,
    metrics::Sample,
    ownership::{Owned, Ownership, StoredRow},
    placement::Placement,
    problems::{Apps, ListedProblem},
};
use std::sync::Arc;

static ROUTES: &[&[Route]] = &[api::ROUTES];

/// The block of namespaces.
#[derive(Debug)]
pub struct NamespacesBlock;

impl Block for NamespacesBlock {
    fn describe(&self) -> Description {
        Description {
            name: "namespaces",
            routes: ROUTES,
            errors: api::codes::ALL,
            gauges: &problems::GAUGES,
            tables: Some(0x1400..=0x14ff),
            ..Description::default()
        }
    }

    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.whole()));
    }

    fn ownership(&self, _: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_store())
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(problems::all(host, apps))
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, _: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(problems::gauges(host))
    }

    /// Fails for an app of another range. The other blocks would report no backlog, and an autoscaler would stop the app.
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            if is_in_range_of(host, AppName::from_storage_name(app)).await? {
                return Ok(Vec::new());
            }
            Err(StoreFault::Unavailable(format!(
                "this runtime cannot see the data of {app}; ask a runtime of its namespace for NAMESPACE/ID"
            )))
        })
    }
}

async fn is_in_range_of(host: &Host, app: AppName<'_>) -> Result<bool, StoreFault> {
    if app == host.name() || Placement::of(host).borrow().is_isolated() {
        return Ok(app.is_in(&host.namespace));
    }
    let Some(Store(store)) = host.part().get() else { return Ok(true) };
    if catalog::get(store, app.namespace()).await?.has_left_common_range() {
        return Ok(false);
    }
    match pods::check_not_among_pods(store, app).await {
        Err(NamespaceError::Store(fault)) => Err(fault),
        checked => Ok(checked.is_ok()),
    }
}
