//! The description of the block.

use crate::{
    api::{self, Store, problems, runtimes},
    catalog, pods, quotes,
    receiver::ReceiverGrants,
    tables::{Phase, prefix_of},
};
use outrigger_kernel::{AppName, BoxFuture};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_schemas::Checker;
use outrigger_server::{
    Block, Description, FromStore, Host,
    backlog::{FindRanges, Ranges},
    http::route::Route,
    metrics::Sample,
    ownership::{Owned, Ownership, StoredRow},
    placement::{Isolation, Placement},
    problems::{Apps, ListedProblem},
    registry::versions::ListedRuntime,
    roles::{Diagnostics, Lifecycle, Roles, Storage},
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

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for NamespacesBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.whole()));
        host.part().get_or_init(|| FindRanges(|host, app| Box::pin(ranges_of(host, app))));
        host.part().get_or_init(|| quotes::Follower::new(space.clone()));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Some(Store(store)) = host.part().get()
            && let Some(checker) = Checker::of(host)
        {
            let namespace = Placement::name_in_store(host);
            checker
                .set_received_topics(Box::new(ReceiverGrants { store: store.clone(), namespace }));
        }
        if let Some(follower) = host.part::<quotes::Follower>().get() {
            follower.start(host);
        }
        Box::pin(async {})
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        if let Some(follower) = host.part::<quotes::Follower>().get() {
            follower.stop();
        }
        Box::pin(async {})
    }
}

impl Storage for NamespacesBlock {
    fn ownership(&self, _: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_store())
    }
}

impl Diagnostics for NamespacesBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(problems::all(host, apps))
    }

    fn runtimes_elsewhere<'a>(&self, host: &'a Host) -> FromStore<'a, ListedRuntime> {
        Box::pin(runtimes::visible_to(host))
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, _: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(problems::gauges(host))
    }
}

/// Only a runtime of the common range reads other ranges. The rest fail, since a backlog of zero would have the app stopped.
async fn ranges_of(host: &Host, app: AppName<'_>) -> Result<Ranges, StoreFault> {
    let Some(Store(store)) = host.part().get() else { return Ok(Ranges::Own) };
    let is_isolated = Placement::of(host).borrow().is_isolated();
    if app == host.name() || (is_isolated && app.is_in(&host.namespace)) {
        return Ok(Ranges::Own);
    }

    let name = app.namespace();
    if Placement::of(host).borrow().isolation != Isolation::Shared {
        return Err(StoreFault::Unavailable(format!(
            "this runtime cannot see the namespace {name}; ask a node of the store for NAMESPACE/ID"
        )));
    }
    if pods::app_namespace(name) != name {
        let plain = pods::app_namespace(name);
        return Err(StoreFault::Unavailable(format!("ask for {plain}/{} instead", app.id())));
    }

    let row = catalog::get(store, name).await?;
    if row.has_left_common_range() {
        let range = row.own_range(name).map_err(|why| StoreFault::Unavailable(why.to_string()))?;
        return Ok(Ranges::Other(store.under(prefix_of(range))));
    }
    // The name of an app does not tell whether it runs in injected pods.
    let of_pods = catalog::get(store, &pods::name_of(name)).await?;
    Ok(if of_pods.phase() == Phase::Isolated {
        Ranges::Both(store.under(prefix_of(of_pods.range)))
    } else {
        Ranges::Own
    })
}
