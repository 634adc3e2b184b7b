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
    COMMAND_PREFIX, Retry, RetryError, RetryRule,
    access::Action,
    error::WorkflowError,
    hub::Workflows,
    read::record,
    tables::{INBOX, Instance, Message},
    turn::unnumbered_event,
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Stamp, StoreFault};
use outrigger_proto::workflows::{self as pb, history_event::EventType};
use std::time::Duration;

/// How long a page waits for one instance. After that it is tried again, and the batch can be cancelled meanwhile.
const COMPLETE_WITHIN: Duration = Duration::from_secs(60);

impl Verb {
    pub(crate) const ALL: [Self; 6] =
        [Self::Retry, Self::Suspend, Self::Resume, Self::Terminate, Self::Raise, Self::Purge];

    /// Its name in routes and commands.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Retry => "retry",
            Self::Suspend => "suspend",
            Self::Resume => "resume",
            Self::Terminate => "terminate",
            Self::Raise => "raise",
            Self::Purge => "purge",
        }
    }

    /// What an access policy has to allow.
    pub(super) fn action(self) -> Action {
        match self {
            Self::Unknown => Action::Get,
            Self::Retry => Action::Rerun,
            Self::Suspend => Action::Pause,
            Self::Resume => Action::Resume,
            Self::Terminate => Action::Terminate,
            Self::Raise => Action::Raise,
            Self::Purge => Action::Purge,
        }
    }
}

impl Plan {
    /// Whether this instance of `engine` is older than the batch, and the action would change it.
    pub(super) fn applies_to(&self, engine: &Workflows, instance: &Instance) -> bool {
        let is_open = !instance.has_ended();
        let is_code = engine.0.extension().is_none();
        instance.created_us <= self.as_of_us
            && match self.verb() {
                Verb::Unknown => false,
                Verb::Retry => engine.wants_retry(instance, self.as_of_us),
                Verb::Suspend => is_open && !instance.is_suspended,
                Verb::Resume => is_open && instance.is_suspended,
                Verb::Terminate => is_open,
                // A failed workflow keeps the event for its retry.
                Verb::Raise => is_open || is_code && instance.has_failed(),
                Verb::Purge => !is_open || self.is_forced,
            }
    }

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

impl Workflows {
    /// Whether this engine's `instance` had failed by `as_of_us`, and still waits for a retry.
    fn wants_retry(&self, instance: &Instance, as_of_us: u64) -> bool {
        let Some(extension) = self.0.extension() else {
            return instance.needs_repair() && instance.failed_or_retried_us() <= as_of_us;
        };
        if instance.sealed.is_some() {
            // The rule cannot read it. Its retry then reports the missing key.
            return instance.failure.is_some() && !instance.has_ended();
        }
        let retry = Retry { if_failed_by_us: Some(as_of_us), ..Retry::default() };
        // The record tells whether a retry is needless. Only its command depends on the history.
        let is_needless =
            |rule: RetryRule| rule(instance, &[], &retry).is_err_and(|it| it.is_needless());
        !instance.has_ended() && !extension.retry.is_none_or(is_needless)
    }
}

/// The engine that has `target`.
pub(super) fn engine_of<'a>(workflows: &'a Workflows, target: &Target) -> Option<&'a Workflows> {
    workflows.engines().find(|it| it.0.extension().map_or("", |it| it.name) == target.extension)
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
        engine.0.authorize_for(self.plan.verb().action(), instance).await?;
        let instance = instance.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
        if let Some(extension) = engine.0.extension()
            && self.plan.event.starts_with(COMMAND_PREFIX)
        {
            return Err((extension.refusal)("sent an event with such a name"));
        }
        Ok(self.plan.applies_to(engine, instance).then_some(instance))
    }

    /// The message for an instance, if the action is one.
    pub(super) fn message(&self, instance: &Instance) -> Option<Message> {
        let event = unnumbered_event(self.workflows.0.now_us(), self.plan.event(true)?);
        Some(Message { first_run: instance.first_run.clone(), ..Message::new(&event, "") })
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
        let world = &**engine.0.world();
        let completed = within(world, Deadline::after(world, COMPLETE_WITHIN), completing).await;
        completed.unwrap_or(Err(StoreFault::Elapsed.into()))
    }

    async fn control(
        &self,
        engine: &Workflows,
        target: &Target,
        sent: Stamp,
    ) -> Result<Outcome, WorkflowError> {
        let row = INBOX.key(&(engine.app().to_owned(), target.id.clone(), sent));
        engine.until_applied(&target.id, row).await?;
        let verb = self.plan.verb();
        if (verb == Verb::Terminate || self.plan.is_recursive)
            && let Some(instance) = current(engine, target).await?.filter(|it| it.has_children)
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
        engine.purge_found(&target.id, instance, true, self.plan.is_forced).await?;
        Ok(Outcome::Done)
    }
}

/// The record of `target`, unless it is gone or another instance has its id.
async fn current(engine: &Workflows, target: &Target) -> Result<Option<Instance>, StoreFault> {
    let found = record(&engine.0.space, engine.app(), &target.id).await?;
    Ok(found.filter(|it| it.first_run == target.first_run))
}
