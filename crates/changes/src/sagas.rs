//! Finds the sagas that have been renamed in a way that their triggers do not follow.

use crate::{
    planner::SagaFinding,
    survey::{App, OtherRuntimes, Unchecked},
};
use futures_util::future::try_join;
use outrigger_events::api::PubsubComponent;
use outrigger_keyspace::Space;
use outrigger_resources::saga::{Definition, Trigger, WorkflowResource};
use outrigger_sagas::api::renamed_triggers::{self, Hazard, RenamedTrigger};
use outrigger_server::Components;

/// The sagas of an app before and after a change.
pub(crate) struct Sagas<'a> {
    /// Those that this process runs.
    pub(crate) loaded: &'a [WorkflowResource],
    pub(crate) wanted: &'a Components,
    pub(crate) others: &'a dyn OtherRuntimes,
}

impl Sagas<'_> {
    /// What the store says about their names.
    pub(crate) async fn find(&self, app: &App<'_>) -> Result<Vec<SagaFinding>, Unchecked> {
        let Some(space) = &app.space else { return Ok(Vec::new()) };
        if app.allows_leftovers
            || self.wanted.workflows.iter().all(|workflow| self.is_loaded(workflow))
        {
            return Ok(Vec::new());
        }

        let storage_name = app.storage_name();
        let search = Box::pin(try_join(
            renamed_triggers::find_conflict(space, &storage_name, self.wanted),
            renamed_triggers::find_in(space, &storage_name, app.name.id(), self.wanted),
        ));
        let (conflict, renames) = app.ask(search).await?;
        let mut findings =
            Vec::from_iter(conflict.map(|conflict| SagaFinding::Conflict(conflict.to_string())));
        for RenamedTrigger { former, name, hazard } in renames {
            let is_certain = !matches!(hazard, Hazard::Overlaps(_))
                || self.reads_external_broker(&name)
                || Box::pin(self.is_busy(app, space, &former)).await;
            let hazard = hazard.to_string();
            findings.push(SagaFinding::Renamed { former, name, hazard, is_certain });
        }
        Ok(findings)
    }

    /// Whether one name has gone and another has come.
    pub(crate) fn may_have_rename(&self) -> bool {
        let wanted = &self.wanted.workflows;
        has_saga_beyond(self.loaded, wanted) && has_saga_beyond(wanted, self.loaded)
    }

    /// Whether this process runs `wanted` with the same consumer groups.
    fn is_loaded(&self, wanted: &WorkflowResource) -> bool {
        let reply_topics =
            |workflow: &WorkflowResource| workflow.saga.as_ref().map(Definition::reply_topics);
        self.loaded.iter().any(|loaded| {
            loaded.head.name == wanted.head.name
                && loaded.head.annotations == wanted.head.annotations
                && loaded.triggers == wanted.triggers
                && reply_topics(loaded) == reply_topics(wanted)
        })
    }

    /// Whether the saga `name` may go on getting events while its new name is deployed.
    async fn is_busy(&self, app: &App<'_>, space: &Space, name: &str) -> bool {
        if self.loaded.iter().all(|workflow| workflow.head.name != name)
            && !self.others.any_runs().await
        {
            return false;
        }
        let storage_name = app.storage_name();
        let asking = Box::pin(renamed_triggers::is_quiet_at(
            space,
            app.host.map(|host| &**host),
            &storage_name,
            name,
        ));
        !matches!(app.while_store_responds(asking).await, Ok(Ok(true)))
    }

    /// A new group on an external broker may begin at the oldest event, however quiet the topic is.
    fn reads_external_broker(&self, name: &str) -> bool {
        let brokers = self.wanted.of::<PubsubComponent>();
        let documents = self.wanted.workflows.iter().filter(|workflow| workflow.head.name == name);
        documents.flat_map(|workflow| &workflow.triggers).any(|(_, trigger)| {
            let Trigger::Topic { topic, .. } = trigger else { return false };
            brokers.get(&topic.pubsub).is_some_and(|pubsub| pubsub.broker.is_external())
        })
    }
}

/// Whether `one` has a saga whose name `other` lacks.
fn has_saga_beyond(one: &[WorkflowResource], other: &[WorkflowResource]) -> bool {
    let mut sagas = one.iter().filter(|workflow| workflow.saga.is_some());
    sagas.any(|saga| other.iter().all(|workflow| workflow.head.name != saga.head.name))
}
