//! The description of the block, and its part in the life of an app.

use crate::{
    api,
    batch::RunsBatches,
    command::Command,
    hub::Retention,
    restored::{rule, unfinished_of},
    tables::INSTANCES,
    vault,
    workers::{Limit, Limits},
    workflows::Workflows,
};
use futures_util::{FutureExt, future::join_all};
use outrigger_command::{CommandSet, failure::Failure};
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::{
    Block, Blocks, Components, Description, FromStore, Host,
    factory::{Assembly, Factory},
    idempotency::workflow_step::WorkflowSteps,
    metrics::Sample,
    ownership::{Owned, StoredRow},
    problems::{Apps, ListedProblem, running_apps},
    recovery::{Recovery, Ruling, RulingError, Unfinished},
    roles::{ComponentTypes, Diagnostics, Erasure, Lifecycle, Roles, Scaling, Storage},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The block of workflows.
#[derive(Debug)]
pub struct WorkflowBlock;

impl Block for WorkflowBlock {
    fn describe(&self) -> Description {
        Description {
            name: "workflow",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            gauges: &api::problems::GAUGES,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0600..=0x06ff),
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            storage: Some(&Self),
            erasure: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            recovery: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for WorkflowBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&vault::StorageFactory { types: api::COMPONENT_TYPES }]
    }

    fn assembled(&self, assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        crate::obstacles::check_documents(&assembly.built)
    }
}

impl Lifecycle for WorkflowBlock {
    fn open(&self, host: &Host, space: &Space) {
        let workflows =
            host.part().get_or_init(|| Workflows::new(space.clone(), &host.storage_name()));
        host.part::<Arc<dyn WorkflowSteps>>().get_or_init(|| Arc::new(workflows.clone()));
        prepare_engines(host);
    }

    fn use_components(&self, host: &Arc<Host>, components: &Components) {
        if let Some(workflows) = Workflows::of(host) {
            workflows.hub().vault.configure(vault::Storage::of(components));
        }
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(workflows) = Workflows::of(host) else { return };
            // Other blocks have added their extensions by now.
            prepare_engines(host);
            workflows.start_vault(Some(&host.metrics));
            host.part::<RunsBatches>().get_or_init(|| workflows.run_batches());
            use_settings(workflows, host.configuration.load().workflow.clone());
            let components = host.components.load_full();
            let documents = components.workflows.iter();
            workflows.set_options(
                documents.map(|document| (document.head.name.clone(), document.options())),
            );
            workflows.set_access_policies(&components.workflow_access).await;
        })
    }

    fn withdraw(&self, host: &Host) {
        engines(host).for_each(Workflows::expect_stop);
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(join_all(engines(host).map(|engine| engine.drain(grace))).map(drop))
    }

    fn has_running_steps(&self, host: &Host) -> bool {
        engines(host).any(Workflows::has_running_activities)
    }

    fn close<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(join_all(engines(host).map(Workflows::close)).map(drop))
    }
}

impl Storage for WorkflowBlock {
    fn ownership(&self, row: StoredRow<'_>) -> Owned {
        crate::row_owners::of(row)
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![INSTANCES.number()]
    }

    fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(crate::restored::repair_times(space, latest))
    }
}

impl Erasure for WorkflowBlock {
    fn erase_quotes<'a>(
        &self,
        space: &'a Space,
        _: &'static Blocks,
    ) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(crate::batch::erase_quotes(space))
    }
}

impl Diagnostics for WorkflowBlock {
    fn add_metadata(&self, host: &Host, metadata: &mut pb::GetMetadataResponse) {
        api::metadata::add(host, metadata);
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        let Some(workflows) = Workflows::of(host) else { return Vec::new() };
        let hanging = api::problems::hanging_turns(workflows);
        let blocked = api::problems::blocked(workflows);
        blocked.into_iter().chain(hanging).chain(workflows.hub().vault.problems()).collect()
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(Vec::new()) };
            let running = running_apps(host);
            let mut problems = api::store_problems::problems(workflows, apps, &running).await?;
            problems.extend(api::problems::problems(workflows, apps, &running).await?);
            Ok(problems)
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(Vec::new()) };
            let running = running_apps(host);
            let mut samples = api::store_problems::gauges(workflows, apps, &running).await?;
            samples.extend(api::problems::gauges(workflows, apps, running).await?);
            Ok(samples)
        })
    }
}

impl Scaling for WorkflowBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(vec![("workflows", 0)]) };
            let app = StorageName::from_text(app);
            // Only the app's own runtimes hold its stores. Without one, no work could arrive there, and none would be seen.
            let has_stores = workflows.hub().directory().has_map(&app).await?;
            if has_stores && !running_apps(host).contains(app.as_str()) {
                return Ok(vec![("workflows", 1)]);
            }

            let mut count = 0;
            for name in workflows.engine_names(&app) {
                count += api::problems::backlog(workflows, &name).await?;
            }
            Ok(vec![("workflows", count.max(u64::from(has_stores)))])
        })
    }
}

impl Recovery for WorkflowBlock {
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(crate::restored::stop_all(space))
    }

    fn unfinished<'a>(&self, space: &'a Space, max: usize) -> FromStore<'a, Unfinished> {
        Box::pin(unfinished_of(space, None, max))
    }

    fn rule<'a>(
        &self,
        space: &'a Space,
        work: &'a Unfinished,
        ruling: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(async move {
            let workflows =
                Workflows::new(space.clone(), &StorageName::from_text(work.app.as_str()));
            rule(&workflows, &work.id, ruling).await
        })
    }
}

/// The engines of the app's workflows and of its extensions.
fn engines(host: &Host) -> impl Iterator<Item = &Workflows> {
    Workflows::of(host).into_iter().flat_map(Workflows::engines)
}

/// It changes nothing for an engine that has been prepared before.
fn prepare_engines(host: &Host) {
    for engine in engines(host) {
        engine.observe(Box::new(api::Telemetry::of(host)));
        engine.hub().ownership.slots.follow_standby(host.standby.subscribe());
    }
}

fn use_settings(workflows: &Workflows, settings: outrigger_resources::Workflow) {
    let some = |max: Option<u32>| max.filter(|max| *max > 0);
    let limit = |process, all, mut by_name: BTreeMap<String, u32>| {
        by_name.retain(|_, max| *max > 0);
        let per_process = some(process).map(|max| max as usize);
        Limit { per_process, global: some(all), by_name }
    };
    let timeouts = settings.activity_timeouts.into_iter();
    workflows.set_limits(Limits {
        turns: limit(settings.turns_max, settings.all_turns_max, settings.named_turns_max),
        activities: limit(
            settings.activities_max,
            settings.all_activities_max,
            settings.named_activities_max,
        ),
        activity_timeouts: timeouts.filter(|(_, timeout)| !timeout.is_zero()).collect(),
    });

    let retention = Retention {
        completed: settings.completed_kept,
        failed: settings.failed_kept,
        terminated: settings.terminated_kept,
    };
    workflows.engines().for_each(|engine| engine.set_retention(retention));
}
