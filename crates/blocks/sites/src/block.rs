//! The description of the block, and the component `state.replicated`.

use crate::{
    api,
    command::Command,
    component::{ReplicatedComponent, WATCHED_EVERY},
    metrics,
};
use futures_util::future::join_all;
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_server::{
    Block, Description, Host,
    factory::Factory,
    ownership::{Mobility, Owned, Owner, Ownership, StoredRow},
    problems::ListedProblem,
    roles::{ComponentTypes, Diagnostics, Lifecycle, Roles, Storage},
};
use outrigger_state::api::factory::StoreFactory;
use std::sync::Arc;

/// The block of replicated state stores.
#[derive(Debug)]
pub struct SitesBlock;

impl Block for SitesBlock {
    fn describe(&self) -> Description {
        Description {
            name: "sites",
            routes: api::ROUTES,
            errors: crate::codes::ALL,
            metrics: metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0f00..=0x0fff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for SitesBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&StoreFactory(api::factory::ReplicatedType)]
    }
}

impl Lifecycle for SitesBlock {
    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        for ReplicatedComponent { shared, running, .. } in
            host.components.load().of().values().map(|component| &**component)
        {
            running.get_or_init(|| {
                drop(
                    host.world
                        .spawn("site", Box::pin(Arc::clone(shared).work(Arc::downgrade(host)))),
                );
                shared.stop.clone().drop_guard()
            });
        }
        Box::pin(async {})
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        let running: Vec<_> = host
            .components
            .load()
            .of::<ReplicatedComponent>()
            .values()
            .filter(|component| component.running.get().is_some())
            .map(|component| Arc::clone(&component.shared))
            .collect();
        running.iter().for_each(|shared| shared.stop.cancel());

        let stopped =
            join_all(running.iter().map(|shared| shared.stopped.clone().cancelled_owned()));
        Box::pin(async {
            drop(within(&*host.world, Deadline::after(&*host.world, WATCHED_EVERY), stopped).await)
        })
    }
}

impl Storage for SitesBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::new("site", row.text()?, Owner::Anyone).with(Mobility::Fixed))
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![crate::tables::VERSIONS.number()]
    }
}

impl Diagnostics for SitesBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        host.components
            .load()
            .of::<ReplicatedComponent>()
            .values()
            .flat_map(|component| component.shared.problems(host))
            .collect()
    }
}
