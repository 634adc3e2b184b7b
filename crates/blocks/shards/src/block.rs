//! The description of the block, and the component `state.sharded`.

use crate::{api, command::Command, component::ShardedComponent, metrics};
use outrigger_command::{CommandSet, failure::Failure};
use outrigger_kernel::BoxFuture;
use outrigger_server::{
    Block, Description, Host,
    factory::{Assembly, Factory},
    problems::ListedProblem,
    roles::{ComponentTypes, Diagnostics, Lifecycle, Roles},
};
use outrigger_state::api::factory::StoreFactory;
use std::sync::Arc;

/// The block of sharded state stores.
#[derive(Debug)]
pub struct ShardsBlock;

impl Block for ShardsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "shards",
            routes: api::ROUTES,
            errors: crate::codes::ALL,
            metrics: metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for ShardsBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&StoreFactory(api::factory::ShardedType)]
    }

    fn assembled(&self, assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        api::factory::check_shards_apart(assembly)
    }
}

impl Lifecycle for ShardsBlock {
    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        for (name, component) in host.components.load().of::<ShardedComponent>() {
            component.keep_running(name, host);
        }
        Box::pin(async {})
    }
}

impl Diagnostics for ShardsBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        host.components
            .load()
            .of::<ShardedComponent>()
            .iter()
            .flat_map(|(name, component)| component.problems(name, host))
            .collect()
    }
}
