//! The instances of a batch: those that it names, or those that match its filter and that its action would change.

use super::{
    error::BatchError,
    tables::{Plan, Verb},
};
use crate::{
    client::Order,
    error::WorkflowError,
    extension::RetryRule,
    hub::{Action, Subject},
    index::Filter,
    read::record,
    record::Instance,
    retry::Retry,
    search::Count,
    tables::Keys,
    workflows::Workflows,
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Corrupt, Level, StoreFault};
use outrigger_proto::workflows::OrchestrationStatus::{
    self, ContinuedAsNew, Failed, Pending, Running, Stalled, Suspended,
};
use std::time::Duration;

/// How long counting goes on, and how many instances it reads at a time.
const COUNT_WITHIN: Duration = Duration::from_secs(5);
const COUNT_PAGE: usize = 1_000;
const LEFT_OUT_MAX: usize = 10;

/// The first ids of a plan that its action would not change, each with the reason.
pub(super) type LeftOut = Vec<(String, String)>;

pub(super) struct Selection<'a> {
    plan: &'a Plan,
    /// `None` if the plan has ids.
    filter: Option<Filter>,
}

/// An id, and the engine that has its instance.
pub(super) struct Selected<'a> {
    pub(super) engine: &'a Workflows,
    pub(super) id: String,
    pub(super) instance: Option<Instance>,
}

/// Some instances, and the position after which the next ones follow; `None` if these are the last.
type Page<'a> = (Vec<Selected<'a>>, Option<String>);

impl Verb {
    /// The statuses in which an instance can get the action; empty for all. The index then spares reading the others.
    fn statuses(self) -> &'static [OrchestrationStatus] {
        match self {
            Self::Resume => &[Suspended],
            Self::Suspend | Self::Terminate => {
                &[Pending, Running, ContinuedAsNew, Stalled, Suspended]
            }
            // A saga that waits for an operator is running.
            Self::Retry | Self::Raise => {
                &[Pending, Running, ContinuedAsNew, Stalled, Suspended, Failed]
            }
            Self::Purge | Self::Unknown => &[],
        }
    }
}

impl<'a> Selection<'a> {
    pub(super) fn of(plan: &'a Plan) -> Result<Self, StoreFault> {
        if !plan.ids.is_empty() {
            return Ok(Self { plan, filter: None });
        }
        // A condition that this release does not know is an error too, since the filter would select more without it.
        let mut filter: Filter =
            serde_json::from_str(&plan.filter).map_err(|_| Corrupt("not a filter of workflows"))?;
        if filter.status.is_empty() {
            filter.status = plan.verb().statuses().to_vec();
        }
        let end = Wall(plan.as_of_us / 1_000 + 1);
        filter.until = Some(filter.until.map_or(end, |until| until.min(end)));
        Ok(Self { plan, filter: Some(filter) })
    }

    /// Refuses a batch that the access policy does not allow. Each instance is checked again when its turn comes.
    pub(super) async fn authorize(&self, workflows: &Workflows) -> Result<(), WorkflowError> {
        let hub = workflows.hub();
        if hub.engine.is_code_of(&hub.client) {
            return Ok(());
        }

        let mut actions = vec![self.plan.verb().action()];
        if self.plan.is_forced {
            actions.push(Action::Terminate);
        }

        for action in actions {
            if let Some(filter) = &self.filter {
                let subject = filter.name.as_deref().map_or(Subject::All, Subject::Named);
                hub.access.authorize(action, subject).await?;
            }
            for id in &self.plan.ids {
                hub.access
                    .authorize_for(action, named(workflows, id).await?.instance.as_ref())
                    .await?;
            }
        }
        Ok(())
    }

    /// Whether it is a retry that leaves alone what the app has decided against: its filter does not ask for those errors.
    pub(super) fn spares_refusals(&self) -> bool {
        let is_general = |filter: &Filter| filter.cause.is_none() && filter.error.is_none();
        self.plan.verb() == Verb::Retry && self.filter.as_ref().is_some_and(is_general)
    }

    /// Counts the instances. Refuses a filter that would miss some.
    pub(super) async fn count(&self, workflows: &Workflows) -> Result<Count, BatchError> {
        let Some(filter) = &self.filter else {
            return Ok(Count { instances: self.plan.ids.len() as u64, is_complete: true });
        };
        if let Some(warning) = Box::pin(workflows.tag_warning(filter)).await? {
            return Err(BatchError::Untagged(warning));
        }

        let world = &**workflows.hub().world();
        let deadline = Deadline::after(world, COUNT_WITHIN);
        let mut instances = 0;
        let mut after = None;
        loop {
            let (page, next) = self.page(workflows, after.as_deref(), COUNT_PAGE).await?;
            instances += page.len() as u64;
            after = next;
            if after.is_none() || deadline.expired(world.mono()) {
                return Ok(Count { instances, is_complete: after.is_none() });
            }
            tokio::task::yield_now().await;
        }
    }

    /// Counts the ids of the plan whose instances the action would change.
    pub(super) async fn count_named(
        &self,
        workflows: &Workflows,
    ) -> Result<(Count, LeftOut), WorkflowError> {
        let world = &**workflows.hub().world();
        let deadline = Deadline::after(world, COUNT_WITHIN);
        let mut count = Count { instances: 0, is_complete: true };
        let mut left_out = LeftOut::new();
        for id in &self.plan.ids {
            if deadline.expired(world.mono()) {
                count.is_complete = false;
                break;
            }

            let Selected { engine, id, instance } = named(workflows, id).await?;
            engine.hub().access.authorize_for(Action::Get, instance.as_ref()).await?;
            let why = match &instance {
                Some(instance) if self.plan.applies_to(engine, instance) => {
                    count.instances += 1;
                    continue;
                }
                Some(instance) => format!(
                    "it is {}, and {} would skip it",
                    instance.status_name().to_lowercase(),
                    self.plan.verb().name()
                ),
                None => "no instance has this id".to_owned(),
            };
            if left_out.len() < LEFT_OUT_MAX {
                left_out.push((id, why));
            }
        }
        Ok((count, left_out))
    }

    /// Up to `size` instances after the position `after`. An instance keeps its position whatever happens to it.
    pub(super) async fn page<'w>(
        &self,
        workflows: &'w Workflows,
        after: Option<&str>,
        size: usize,
    ) -> Result<Page<'w>, WorkflowError> {
        let Some(filter) = &self.filter else {
            return self.page_of_ids(workflows, after, size).await;
        };
        let found = Box::pin(workflows.search(filter, Order::Oldest, after, size)).await?;
        let selected =
            |(id, instance)| Selected { engine: workflows, id, instance: Some(instance) };
        let mut page = Vec::from_iter(found.instances.into_iter().map(selected));
        for engine in workflows.engines_in_use().into_iter().skip(1) {
            let keys = Vec::from_iter(
                page.iter().map(|candidate| Keys::new(engine.name(), &candidate.id).record),
            );
            let snapshot = engine.hub().space.snapshot(Level::Linearizable).await?;
            for (selected, stored) in page.iter_mut().zip(snapshot.get_many(&keys).await?) {
                if stored.is_some() {
                    selected.engine = engine;
                }
            }
        }

        let is_spared = |found: &Instance| {
            self.spares_refusals() && found.error().is_some_and(|error| error.is_declined)
        };
        page.retain(|Selected { engine, instance, .. }| {
            instance.as_ref().is_some_and(|instance| {
                self.plan.applies_to(engine, instance) && !is_spared(instance)
            })
        });
        Ok((page, found.next))
    }

    async fn page_of_ids<'w>(
        &self,
        workflows: &'w Workflows,
        after: Option<&str>,
        size: usize,
    ) -> Result<Page<'w>, WorkflowError> {
        let ids = &self.plan.ids;
        let rest = &ids[ids.partition_point(|id| Some(id.as_str()) <= after)..];
        let mut page = Vec::new();
        for id in rest.iter().take(size) {
            page.push(named(workflows, id).await?);
        }
        let next = if rest.len() > size { page.last().map(|last| last.id.clone()) } else { None };
        Ok((page, next))
    }
}

/// The instance `id` in any engine of the app.
async fn named<'w>(workflows: &'w Workflows, id: &str) -> Result<Selected<'w>, StoreFault> {
    let id = id.to_owned();
    for engine in workflows.engines_in_use().into_iter().rev() {
        if let Some(instance) = record(&engine.hub().space, engine.name(), &id).await? {
            return Ok(Selected { engine, id, instance: Some(instance) });
        }
    }
    Ok(Selected { engine: workflows, id, instance: None })
}

impl Plan {
    /// Whether this instance of `engine` is older than the batch, and the action would change it.
    pub(super) fn applies_to(&self, engine: &Workflows, instance: &Instance) -> bool {
        let is_open = !instance.has_ended();
        let is_code = engine.hub().extension().is_none();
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
}

impl Workflows {
    /// Whether this engine's `instance` had failed by `as_of_us`, and still waits for a retry.
    fn wants_retry(&self, instance: &Instance, as_of_us: u64) -> bool {
        let Some(extension) = self.hub().extension() else {
            return instance.needs_repair() && instance.failed_or_retried_us() <= as_of_us;
        };
        if instance.sealed.is_some() {
            // The rule cannot read it. Its retry then reports the missing key.
            return instance.failure.is_some() && !instance.has_ended();
        }
        let retry = Retry { if_failed_by_us: Some(as_of_us), ..Retry::default() };
        // The record tells whether a retry is needless. Only its command depends on the history.
        let is_needless =
            |rule: RetryRule| rule(instance, &[], &retry).is_err_and(|error| error.is_needless());
        !instance.has_ended() && !extension.retry.is_none_or(is_needless)
    }
}
