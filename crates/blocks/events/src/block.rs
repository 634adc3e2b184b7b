//! The description of the block, and its part in the life of an app.

use crate::{
    api::{
        self, Pullers, Subscriptions,
        problems::{self, Findings},
        protections::Protections,
        readers::{Readers, Store},
    },
    command::Command,
};
use outrigger_command::CommandSet;
use outrigger_kernel::{AppName, BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_proto::runtime::v1::GetMetadataResponse;
use outrigger_server::{
    Block, Components, Description, FoldedPath, FromStore, HealthWatch, Host,
    factory::Factory,
    hold::held_store,
    metrics::Sample,
    ownership::{Owned, StoredRow},
    problems::{Apps, ListedProblem},
    queues::{Backlog, OpenQueue},
    roles::{
        Callbacks, ComponentTypes, Diagnostics, Lifecycle, Queues, Roles, Scaling, Search, Storage,
    },
};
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
            gauges: &problems::GAUGES,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0200..=0x02ff),
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            callbacks: Some(&Self),
            queues: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for EventsBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::PubsubFactory]
    }
}

impl Lifecycle for EventsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.clone()));
    }

    fn use_components(&self, host: &Arc<Host>, components: &Components) {
        for component in components.of::<api::PubsubComponent>().values() {
            if let crate::AnyBroker::Embedded(broker) = &component.broker {
                broker.follow_rollouts(&host.directory);
            }
        }
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, is_attached: bool) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let components = host.components.load_full();
            api::subscriber_wait::start(host, &components);
            if let Some(Store(space)) = host.part().get() {
                Protections::reload(host, space).await;
            }

            api::leftovers::start_adoptions(host, &components);
            if let Some(subscriptions) = host.part::<Subscriptions>().get() {
                subscriptions.update_streams(&components);
            }
            if is_attached || held_store(host).is_some() && Subscriptions::of(host).is_started() {
                Subscriptions::of(host)
                    .reconcile(components.subscriptions.clone(), components)
                    .await;
            }
        })
    }

    /// A gateway passes no request on to an app whose subscriptions are unknown.
    fn attach_on_hold<'a>(&self, host: &'a Arc<Host>, health: HealthWatch) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let components = host.components.load_full();
            Subscriptions::of(host).discover(components, health).await;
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

    fn is_starting(&self, host: &Host) -> bool {
        let components = host.components.load();
        components
            .of::<api::PubsubComponent>()
            .values()
            .any(|component| component.broker.is_storing_first_position())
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

    fn close<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        if let Some(protections) = host.part::<Arc<Protections>>().get() {
            protections.stop.cancel();
        }
        Box::pin(async {})
    }
}

impl Callbacks for EventsBlock {
    fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool> {
        Subscriptions::of(host).has_route(path)
    }
}

impl Queues for EventsBlock {
    fn open_queues(
        &self,
        _: AppName<'_>,
        space: Option<&Space>,
        components: &Components,
    ) -> Vec<OpenQueue> {
        api::queues::open(space, components)
    }

    fn search_unordered<'a>(&self, search: Search<'a>) -> FromStore<'a, Backlog> {
        Box::pin(api::leftovers::find(search))
    }
}

impl Storage for EventsBlock {
    fn ownership(&self, row: StoredRow<'_>) -> Owned {
        crate::ownership::of(row)
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![crate::tables::MESSAGES.number(), crate::tables::LATER.number()]
    }

    fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(crate::later::repair_times(space, latest, crate::api::has_date))
    }
}

impl Diagnostics for EventsBlock {
    fn add_metadata(&self, host: &Host, metadata: &mut GetMetadataResponse) {
        metadata.subscriptions = Subscriptions::of(host).list();
        metadata.subscriptions.extend(Subscriptions::without_port(host));
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        api::external_problems::problems(host)
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let readers = Readers::of(host);
            Ok(Findings::read(&readers, apps).await?.problems(&readers, host.world.wall()))
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async move {
            Ok(Findings::read(&Readers::of(host), apps).await?.gauges(host.world.wall()))
        })
    }
}

impl Scaling for EventsBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        let app = StorageName::from_text(app);
        Box::pin(
            async move { Ok(vec![("events", problems::backlog(&Readers::of(host), &app).await?)]) },
        )
    }
}
