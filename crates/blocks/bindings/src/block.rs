//! The description of the block, and its part in the life of an app.

use crate::api::{self, InputBindings};
use outrigger_kernel::BoxFuture;
use outrigger_server::{
    Block, Description, FoldedPath, HealthWatch, Host,
    calls::presence::unless_on_standby,
    factory::Factory,
    problems::ListedProblem,
    roles::{Callbacks, ComponentTypes, Diagnostics, Erasure, Lifecycle, Roles},
};
use std::{sync::Arc, time::Duration};

/// The block of bindings.
#[derive(Debug)]
pub struct BindingsBlock;

impl Block for BindingsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "bindings",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            callbacks: Some(&Self),
            erasure: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for BindingsBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::BindingFactory]
    }
}

impl Lifecycle for BindingsBlock {
    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async { InputBindings::of(host).refresh(host) })
    }

    fn is_starting(&self, host: &Host) -> bool {
        InputBindings::of(host).is_starting()
    }

    fn start(&self, host: &Arc<Host>, health: HealthWatch) {
        let health = unless_on_standby(host, health);
        InputBindings::of(host).start(host, health);
    }

    fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        let host = Arc::clone(host);
        Box::pin(async move { InputBindings::of(&host).detach(&*host.world).await })
    }

    fn withdraw(&self, host: &Host) {
        InputBindings::of(host).leave();
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(InputBindings::of(host).stop(&*host.world, grace))
    }
}

impl Callbacks for BindingsBlock {
    fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool> {
        let components = host.components.load();
        Some(
            components
                .of::<api::BindingComponent>()
                .values()
                .flat_map(|binding| &binding.input)
                .any(|input| path.is(&input.route)),
        )
    }
}

impl Erasure for BindingsBlock {
    fn forget_quotes<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        api::problems::forget_quotes(host);
        Box::pin(async {})
    }
}

impl Diagnostics for BindingsBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        crate::api::problems::problems(host)
    }
}
