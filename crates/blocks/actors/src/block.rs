//! The description of the block, and its part in the life of an app.

use crate::{
    api::{self, service::Service},
    command::Command,
    metrics,
};
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_proto::runtime::v1::{self as pb, actor_runtime::ActorRuntimeStatus};
use outrigger_server::{
    Block, Description, FoldedPath, FromStore, HealthWatch, Host,
    metrics::Sample,
    ownership::{Owned, StoredRow},
    problems::{Apps, ListedProblem, running_apps},
    registry::forward::local_hosts,
    roles::{Callbacks, Diagnostics, Lifecycle, Roles, Scaling, Storage},
};
use std::{sync::Arc, time::Duration};

/// The block of actors.
#[derive(Debug)]
pub struct ActorsBlock;

/// The store, until the host can be shared.
struct Opened(Space);

impl Block for ActorsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "actors",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: metrics::DECLARED,
            gauges: &metrics::GAUGES,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x1200..=0x12ff),
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            callbacks: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for ActorsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Opened(space.clone()));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Some(Opened(space)) = host.part().get() {
            host.part().get_or_init(|| Service::new(host, space.clone())).follow_store(host);
        }
        Box::pin(async {})
    }

    fn attach<'a>(&self, host: &'a Arc<Host>, health: HealthWatch) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(service) = Service::of(host) else { return };
            service.start(host, health);
            while !service.is_running() && !service.leaving.is_cancelled() {
                host.world.sleep(Duration::from_millis(2)).await;
            }
        })
    }

    fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        if let Some(service) = Service::of(host) {
            service.detach();
        }
        Box::pin(async {})
    }

    fn withdraw(&self, host: &Host) {
        if let Some(service) = Service::of(host) {
            service.leaving.cancel();
        }
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(service) = Service::of(host) {
                service.actors.drain(grace).await;
            }
        })
    }
}

impl Callbacks for ActorsBlock {
    fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool> {
        let may_host = || {
            !host.settings.ask_for_actors
                || Service::of(host).is_none_or(|service| service.may_have_types())
        };
        Some(path.as_str().starts_with("actors/") && path.is_reserved() && may_host())
    }
}

impl Storage for ActorsBlock {
    fn ownership(&self, row: StoredRow<'_>) -> Owned {
        crate::ownership::of(row)
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![crate::tables::REMINDERS.number()]
    }

    fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(crate::reminders::repair_times(space, latest))
    }
}

impl Diagnostics for ActorsBlock {
    fn add_metadata(&self, host: &Host, metadata: &mut pb::GetMetadataResponse) {
        let Some(service) = Service::of(host) else { return };
        let count = |(r#type, report): (String, crate::ports::Report)| pb::ActiveActorsCount {
            r#type,
            count: i32::try_from(report.active).unwrap_or(i32::MAX),
        };
        metadata.active_actors_count.extend(service.reports(0).into_iter().map(count));

        let is_running = service.is_running();
        metadata.actor_runtime = Some(pb::ActorRuntime {
            runtime_status: if is_running {
                ActorRuntimeStatus::Running
            } else {
                ActorRuntimeStatus::Initializing
            }
            .into(),
            active_actors: metadata.active_actors_count.clone(),
            host_ready: is_running,
            placement: match is_running {
                true => "placement: connected",
                false if service.has_named_types() => "placement: disconnected",
                false => "",
            }
            .to_owned(),
        });
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        Service::of(host)
            .map(|service| api::problems::hanging_turns(host, service))
            .unwrap_or_default()
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Some(Opened(space)) = host.part().get() else { return Ok(Vec::new()) };
            api::problems::problems(space, apps, &running_apps(host)).await
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, _: &'a Apps) -> FromStore<'a, Sample> {
        let mut samples = Vec::new();
        for host in local_hosts(host) {
            for (actor_type, report) in
                Service::of(&host).map(|service| service.reports(0)).unwrap_or_default()
            {
                samples.extend(metrics::samples(&host.storage_name(), &actor_type, &report));
            }
        }
        Box::pin(async { Ok(samples) })
    }
}

impl Scaling for ActorsBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(Opened(space)) = host.part().get() else { return Ok(Vec::new()) };
            Ok(api::problems::backlog(space, &StorageName::from_text(app))
                .await?
                .map(|count| ("reminders", count))
                .into_iter()
                .collect())
        })
    }
}
