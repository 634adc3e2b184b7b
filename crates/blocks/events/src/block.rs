//! The description of the block, and its part in the life of an app.

use crate::{
    api::{self, Pullers, Subscriptions},
    command::Command,
};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_proto::runtime::v1::GetMetadataResponse;
use outrigger_server::{Block, Description, HealthWatch, Host};
use std::{sync::Arc, time::Duration};

/// The block of publishing and subscribing.
#[derive(Debug)]
pub struct EventsBlock;

impl Block for EventsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "events",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0200..=0x02ff),
        }
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, is_attached: bool) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let components = host.components.load_full();
            if let Some(subscriptions) = host.part::<Subscriptions>().get() {
                subscriptions.update_streams(&components);
            }
            if is_attached {
                Subscriptions::of(host)
                    .reconcile(components.subscriptions.clone(), components)
                    .await;
            }
        })
    }

    fn attach<'a>(&self, host: &'a Arc<Host>, health: HealthWatch) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let components = host.components.load_full();
            Subscriptions::of(host)
                .start(components.subscriptions.clone(), components, health)
                .await;
        })
    }

    fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        let host = Arc::clone(host);
        Box::pin(async move { Subscriptions::of(&host).detach().await })
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            tokio::join!(Subscriptions::of(host).stop(grace), Pullers::of(host).stop(grace));
        })
    }

    fn add_metadata(&self, host: &Host, metadata: &mut GetMetadataResponse) {
        metadata.subscriptions = Subscriptions::of(host).list();
    }
}
