//! What does not hold across several stores: limits by key, and the locks of sagas. Both need one commit over an instance and the main store.
//!
//! Documents that use them are refused at load. Instances that depend on them keep the first store from being added.

use crate::{
    client::Order,
    error::WorkflowError,
    flow::has_stored_limits,
    record::Instance,
    search::{has_earlier_release, is_index_complete},
    vault::Storage,
    workflows::Workflows,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_proto::workflows::OrchestrationStatus::{self, Pending, Running, Stalled, Suspended};
use outrigger_resources::saga::Definition;
use outrigger_server::Components;

/// How many records are read at once.
const PAGE_ROWS: usize = 1_000;

/// Refuses `components` that name stores, and have a document that needs the main store.
pub(crate) fn check_documents(components: &Components) -> Result<(), Failure> {
    if Storage::of(components).stores.is_empty() {
        return Ok(());
    }
    for document in &components.workflows {
        let flow = document.options().flow.unwrap_or_default();
        let (why, help) = if flow.concurrency.is_some() || flow.rate.is_some() {
            (
                "its flow has a concurrency or a rate, and one commit cannot count the instances of several stores",
                "remove the limit, or move the workflow to an app without stores; key and priority work with several stores",
            )
        } else if document.saga.as_ref().is_some_and(Definition::has_locks) {
            (
                "its locks are in the main store, and cannot be taken and released in one commit with a saga in another",
                "remove the locks, or move the saga to an app without stores",
            )
        } else {
            continue;
        };
        let what = format!("{} cannot run in several workflow stores", document.head.name);
        return Err(Failure::new("OUTR-0015", Exit::Usage, what).why(why).help(help));
    }
    Ok(())
}

impl Workflows {
    /// What forbids adding the first store now, in sentences. Empty if the app has stores already.
    pub(crate) async fn obstacles_to_stores(&self) -> Result<Vec<String>, StoreFault> {
        let mut obstacles = Vec::new();
        if self.hub().has_stores().await? {
            return Ok(obstacles);
        }
        if has_earlier_release(self.hub()).await? {
            obstacles.push(
                "a runtime of a release before 0.5 uses the main store: upgrade the runtimes of all apps, whose versions `outrigger doctor` lists".to_owned(),
            );
        }
        for engine in self.engines() {
            obstacles.extend(Box::pin(engine.obstacles_in_engine()).await?);
        }
        obstacles.dedup();
        Ok(obstacles)
    }

    async fn obstacles_in_engine(&self) -> Result<Vec<String>, StoreFault> {
        let hub = self.hub();
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let is_indexed = is_index_complete(&*snapshot, &hub.engine).await?;
        let has_limits = has_stored_limits(&*snapshot, &hub.engine).await?;
        drop(snapshot);

        let mut obstacles = Vec::new();
        if !is_indexed && self.first_instance(None, |_| true).await?.is_some() {
            obstacles.push(
                "the search index is not complete: keep a worker of the app connected until it is built".to_owned(),
            );
        }
        if has_limits {
            obstacles.push(
                "the stored flow of a workflow has a concurrency or a rate: run the app and its workers without that limit".to_owned(),
            );
        }

        let locking = self.locking_versions();
        let is_bound =
            |instance: &Instance| instance.is_queued() || locking.contains(&instance.version);
        // Only a retried instance is queued while it runs, so an app without flows and locks is spared reading all the running ones.
        let may_run = !locking.is_empty() || !hub.documents.flows.is_empty();
        for status in [Pending, Suspended, Stalled].into_iter().chain(may_run.then_some(Running)) {
            let Some((id, instance)) = self.first_instance(Some(status), is_bound).await? else {
                continue;
            };
            obstacles.push(if instance.is_queued() {
                format!("instances such as {id} are queued for a limit of {}: let them begin", instance.name)
            } else {
                format!("sagas such as {id} have begun with a version of {} that takes locks: let them end", instance.name)
            });
            break;
        }
        Ok(obstacles)
    }

    /// The first instance with this status for which `condition` holds.
    async fn first_instance(
        &self,
        status: Option<OrchestrationStatus>,
        condition: impl Fn(&Instance) -> bool,
    ) -> Result<Option<(String, Instance)>, StoreFault> {
        let mut after = None::<String>;
        loop {
            let listed = self.list((Order::Id, after.as_deref()), PAGE_ROWS, status).await;
            let (page, has_more) = listed.map_err(|error| match error {
                WorkflowError::Store(fault) => fault,
                other => StoreFault::Unavailable(other.to_string()),
            })?;
            after = page.last().map(|(id, _)| id.clone());
            let found = page.into_iter().find(|(_, instance)| condition(instance));
            if found.is_some() || !has_more || after.is_none() {
                return Ok(found);
            }
        }
    }
}
