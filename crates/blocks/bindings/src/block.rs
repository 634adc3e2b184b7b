//! The description of the block, and its part in the life of an app.

use crate::api::{self, InputBindings};
use outrigger_kernel::BoxFuture;
use outrigger_server::{Block, Description, HealthWatch, Host, problems::ListedProblem};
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

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async { InputBindings::of(host).refresh(host) })
    }

    fn start(&self, host: &Arc<Host>, health: HealthWatch) {
        InputBindings::of(host).start(host, health);
    }

    fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        let host = Arc::clone(host);
        Box::pin(async move { InputBindings::of(&host).detach(&*host.world).await })
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        crate::api::problems::problems(host)
    }

    fn withdraw(&self, host: &Host) {
        InputBindings::of(host).leave();
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(InputBindings::of(host).stop(&*host.world, grace))
    }
}
