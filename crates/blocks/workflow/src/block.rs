//! The description of the block, and its part in the life of an app.

use crate::{Limit, Limits, Retention, Workflows, api, command::Command};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::{
    Block, Description, FromStore, Host,
    metrics::Sample,
    problems::{Apps, ListedProblem, running_apps},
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

    fn open(&self, host: &Host, space: &Space) {
        let workflows =
            host.part().get_or_init(|| Workflows::new(space.clone(), &host.storage_name()));
        workflows.observe(Box::new(api::Telemetry::of(host)));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(workflows) = Workflows::of(host) else { return };
            use_settings(workflows, host.configuration.load().workflow.clone());
            workflows.set_access_policies(&host.components.load_full().workflow_access).await;
        })
    }

    fn withdraw(&self, host: &Host) {
        Workflows::of(host).into_iter().for_each(Workflows::expect_stop);
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(workflows) = Workflows::of(host) {
                workflows.drain(grace).await;
            }
        })
    }

    fn close<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(workflows) = Workflows::of(host) {
                workflows.close().await;
            }
        })
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        let Some(workflows) = Workflows::of(host) else { return Vec::new() };
        let hanging = api::problems::hanging_turns(workflows);
        api::problems::blocked(workflows).into_iter().chain(hanging).collect()
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(Vec::new()) };
            api::problems::problems(workflows, apps, &running_apps(host)).await
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(Vec::new()) };
            api::problems::gauges(workflows, apps, running_apps(host)).await
        })
    }

    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(workflows) = Workflows::of(host) else { return Ok(vec![("workflows", 0)]) };
            Ok(vec![("workflows", api::problems::backlog(workflows, app).await?)])
        })
    }

    fn add_metadata(&self, host: &Host, metadata: &mut pb::GetMetadataResponse) {
        metadata.workflows = Workflows::of(host).map(|workflows| pb::MetadataWorkflows {
            connected_workers: i32::try_from(workflows.workers()).unwrap_or(i32::MAX),
        });
        let components = host.components.load();
        let names = components.workflow_access.iter().map(|policy| policy.head.name.clone());
        metadata.workflow_access_policies =
            names.map(|name| pb::MetadataWorkflowAccessPolicy { name }).collect();
    }
}

impl Workflows {
    /// The workflows of the app of `host`, if there is a store for them.
    #[must_use]
    pub fn of(host: &Host) -> Option<&Self> {
        host.part().get()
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
    workflows.set_retention(Retention {
        completed: settings.completed_kept,
        failed: settings.failed_kept,
        terminated: settings.terminated_kept,
    });
}
