//! What a batch does with one instance.
//!
//! | action | in the commit that takes the instance | afterwards, and again after a crash |
//! |---|---|---|
//! | raise | the event | nothing |
//! | suspend, resume, terminate | the control event | waits until it is applied, and passes it on to the descendants |
//! | retry | nothing | retries the instance if its failure is older than the batch |
//! | purge | nothing | purges the instance if it is still there |

use super::{
    selection::Selection,
    tables::{Outcome, Plan, Target, Verb},
};
use crate::{
    client::PurgeMode,
    error::WorkflowError,
    events::{decoded, is_control, unnumbered_event},
    read::record,
    record::Instance,
    retry::{Retry, RetryError},
    tables::{INBOX, Keys, Message},
    workflows::Workflows,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, Stamp, StoreFault};
use outrigger_proto::workflows::{self as pb, history_event::EventType};
use outrigger_work::Scan;
use std::time::Duration;

/// How long a page waits for one instance. After that it is tried again, and the batch can be cancelled meanwhile.
const COMPLETE_WITHIN: Duration = Duration::from_secs(60);

impl Plan {
    /// The event for an instance, if the action is one. With `recurse`, an instance passes a termination on to its children.
    fn event(&self, recurse: bool) -> Option<EventType> {
        Some(match self.verb() {
            Verb::Suspend => EventType::ExecutionSuspended(pb::ExecutionSuspendedEvent::default()),
            Verb::Resume => EventType::ExecutionResumed(pb::ExecutionResumedEvent::default()),
            Verb::Terminate => EventType::ExecutionTerminated(pb::ExecutionTerminatedEvent {
                input: None,
                recurse,
            }),
            Verb::Raise => EventType::EventRaised(pb::EventRaisedEvent {
                name: self.event.clone(),
                input: self.data.clone(),
            }),
            Verb::Unknown | Verb::Retry | Verb::Purge => return None,
        })
    }
}

/// The engine that has `target`.
pub(super) fn engine_of<'a>(workflows: &'a Workflows, target: &Target) -> Option<&'a Workflows> {
    workflows.engines().find(|engine| {
        engine.hub().extension().map_or("", |extension| extension.name) == target.extension
    })
}

/// The action of one batch.
pub(super) struct Actions<'a> {
    pub(super) workflows: &'a Workflows,
    pub(super) plan: &'a Plan,
    /// The id of the batch.
    pub(super) batch: &'a str,
}

impl Actions<'_> {
    /// Makes the checks of the single action. Returns the instance if the batch is to take it.
    pub(super) async fn admit<'i>(
        &self,
        engine: &Workflows,
        id: &str,
        instance: Option<&'i Instance>,
    ) -> Result<Option<&'i Instance>, WorkflowError> {
        engine.hub().access.authorize_for(self.plan.verb().action(), instance).await?;
        let instance = instance.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
        if let Some(extension) = engine.hub().extension() {
            extension.check_event_name(&self.plan.event)?;
        }
        Ok(self.plan.applies_to(engine, instance).then_some(instance))
    }

    /// The message for an instance, if the action is one.
    pub(super) fn message(&self, instance: &Instance) -> Option<Message> {
        let event = unnumbered_event(self.workflows.hub().now_us(), self.plan.event(true)?);
        Some(Message::for_instance(&event, instance))
    }

    /// Does the rest of the action for an instance that has been taken. `sent` is the stamp of its message, if it has got one.
    pub(super) async fn complete(
        &self,
        target: &Target,
        sent: Stamp,
    ) -> Result<Outcome, WorkflowError> {
        let Some(engine) = engine_of(self.workflows, target) else { return Ok(Outcome::Skipped) };
        let completing = async {
            match self.plan.verb() {
                Verb::Unknown => Ok(Outcome::Skipped),
                Verb::Raise => Ok(Outcome::Done),
                Verb::Suspend | Verb::Resume | Verb::Terminate => {
                    Box::pin(self.control(engine, target, sent)).await
                }
                Verb::Retry => Box::pin(self.retry(engine, target)).await,
                Verb::Purge => Box::pin(self.purge(engine, target)).await,
            }
        };

        let world = &**engine.hub().world();
        let completed = within(world, Deadline::after(world, COMPLETE_WITHIN), completing).await;
        completed.unwrap_or(Err(StoreFault::Elapsed.into()))
    }

    async fn control(
        &self,
        engine: &Workflows,
        target: &Target,
        sent: Stamp,
    ) -> Result<Outcome, WorkflowError> {
        let row = if engine.hub().has_stores().await? {
            relayed_control(engine, &target.id).await?
        } else {
            Some(INBOX.key(&(engine.name().clone(), target.id.clone(), sent)))
        };
        if let Some(row) = row {
            engine.until_applied(&target.id, row).await?;
        }
        let verb = self.plan.verb();
        if (verb == Verb::Terminate || self.plan.is_recursive)
            && let Some(instance) =
                current(engine, target).await?.filter(|instance| instance.has_children)
            && let Some(event) = self.plan.event(false)
        {
            engine.control_descendants((&target.id, &instance), verb.action(), &event).await?;
        }
        Ok(Outcome::Done)
    }

    async fn retry(&self, engine: &Workflows, target: &Target) -> Result<Outcome, WorkflowError> {
        let retry = Retry {
            by: format!("{}, batch {}", self.plan.started_by, self.batch),
            from: self.plan.from,
            result: self.plan.data.clone(),
            is_alone: self.plan.is_alone,
            if_failed_by_us: Some(self.plan.as_of_us),
            is_after_restore: self.plan.is_after_restore,
            spares_refusals: Selection::of(self.plan)?.spares_refusals(),
        };
        match engine.retry(&target.id, retry).await {
            Ok(retried) if retried.dropped_events > 0 => Ok(Outcome::Failed(format!(
                "it is retried, but {} events for it were not kept: raise them again",
                retried.dropped_events
            ))),
            Ok(_) => Ok(Outcome::Done),
            // It needed a retry when it was taken. So it has had one: before a crash, or with a relative.
            Err(error) if error.is_needless() => Ok(Outcome::Done),
            Err(RetryError::Workflow(WorkflowError::NotFound(_))) => Ok(Outcome::Skipped),
            Err(RetryError::Workflow(error)) => Err(error),
            Err(error) => Ok(Outcome::Failed(error.to_string())),
        }
    }

    async fn purge(&self, engine: &Workflows, target: &Target) -> Result<Outcome, WorkflowError> {
        // It may have gone with its parent, or before a crash.
        let Some(instance) = current(engine, target).await? else { return Ok(Outcome::Done) };
        // It may have been retried since it was taken.
        if !self.plan.applies_to(engine, &instance) {
            return Ok(Outcome::Skipped);
        }
        let mode = PurgeMode { recurse: true, force: self.plan.is_forced };
        engine.purge_found(&target.id, instance, mode).await?;
        Ok(Outcome::Done)
    }
}

/// Delivers what the batch has sent to an instance in a partition, where its message gets another stamp. Returns the key of the last
/// control event in the inbox, since those are applied in order.
async fn relayed_control(engine: &Workflows, id: &str) -> Result<Option<Bytes>, StoreFault> {
    let hub = engine.hub();
    let keys = Keys::new(&hub.engine, id);
    hub.directory().flush_from_main(&keys).await?;

    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let mut inbox = Scan::new(&*snapshot, &INBOX, keys.inbox()).backward();
    while let Some(row) = inbox.next().await? {
        if is_control(&decoded(&row.value.event)?) {
            return Ok(Some(row.stored_key));
        }
    }
    Ok(None)
}

/// The record of `target`, unless it is gone or another instance has its id.
async fn current(engine: &Workflows, target: &Target) -> Result<Option<Instance>, StoreFault> {
    let found = record(&engine.hub().space, engine.name(), &target.id).await?;
    Ok(found.filter(|instance| instance.first_run == target.first_run))
}
