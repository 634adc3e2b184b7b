//! Retries an instance together with its relatives, in one commit.
//!
//! A retry first climbs to the parents that have failed of the instance, or that still hold its failure. Then it descends into the
//! failed children of all of those. So the result is the same whichever member of a failed family is named.

use super::{
    plan::Plan,
    reopen::{Reopening, StoredInstance},
    store::{are_unchanged, exchange, store},
};
use crate::{
    error::WorkflowError,
    family::requested_by,
    hub::{Action, Hub, Subject},
    retry::{Retried, Retry, RetryError},
    tables::{Keys, Origin},
    workflows::Workflows,
};
use outrigger_proto::workflows::OrchestrationStatus;
use std::collections::HashSet;

/// The most instances that one retry changes.
const INSTANCES_MAX: usize = 1_000;

/// Retries the instance `id`. Returns `None` if one of the instances has changed meanwhile.
pub(super) async fn retry(
    workflows: &Workflows,
    id: &str,
    retry: &Retry,
) -> Result<Option<Retried>, RetryError> {
    let hub = &**workflows.hub();
    let target = read(hub, Keys::new(&hub.engine, id)).await?;
    let target = target.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?;
    if !target.record.needs_repair() {
        return Err(RetryError::NotFailed(target.record.status_name()));
    }
    if retry.if_failed_by_us.is_some_and(|by_us| target.record.failed_or_retried_us() > by_us) {
        return Err(RetryError::Outdated);
    }

    let plan = plan_for(&target, retry.from)?;
    if retry.result.is_some() && retry.from.is_none() {
        // A result is meant for the step that the instance's error shows, and by which a filter has selected it.
        let recipient = target.past.name_of(target.past.recipient(&plan)?);
        if target.record.error().is_some_and(|error| error.blames_other_than(recipient)) {
            return Err(RetryError::ResultWithoutStep);
        }
    }

    let mut family = vec![target.reopen(hub, &plan, retry, retry.result.as_ref()).await?];
    if !retry.is_alone && !add_ancestors(hub, target, retry, &mut family).await? {
        return Ok(None);
    }
    let lineage = family.len();
    if !add_descendants(hub, retry, &mut family).await? {
        return Ok(None);
    }
    let (upwards, descendants) = family.split_at(lineage);
    let parents_first = Vec::from_iter(upwards.iter().rev().chain(descendants));
    if !store(hub, &parents_first).await? {
        return Ok(None);
    }

    let dropped_events =
        family.iter().map(|reopened| reopened.dropped_events).fold(0, u32::saturating_add);
    let mut family = family.into_iter();
    let steps = family.next().map(|target| target.steps).unwrap_or_default();
    let relatives = family.map(|relative| relative.keys.instance).collect();
    Ok(Some(Retried { steps, relatives, dropped_events }))
}

/// Reads an instance that the client is about to change.
async fn read(hub: &Hub, keys: Keys) -> Result<Option<StoredInstance>, RetryError> {
    let stored = StoredInstance::read(hub, keys).await?;
    if let Some(StoredInstance { keys, record, .. }) = &stored {
        hub.access
            .authorize_in(keys.engine.app(), Action::Rerun, Subject::Named(&record.name))
            .await?;
    }
    Ok(stored)
}

fn plan_for(stored: &StoredInstance, from: Option<u32>) -> Result<Plan, RetryError> {
    if stored.past.stored == 0 && !stored.record.is_new {
        return Err(RetryError::Refused("its history is no longer in the store"));
    }
    match from {
        Some(from) => stored.past.plan_from(from),
        None => stored.past.plan(&stored.record.failure.clone().unwrap_or_default()),
    }
}

/// Has the parents wait for `child` again, as far as they have been told of its failure. Returns `false` if one has changed meanwhile.
async fn add_ancestors(
    hub: &Hub,
    mut child: StoredInstance,
    retry: &Retry,
    family: &mut Vec<Reopening>,
) -> Result<bool, RetryError> {
    while child.record.has_ended()
        && let Some(origin) = child.record.origin(&child.keys.engine)
    {
        let moved_on = || RetryError::ParentMovedOn(origin.instance.clone());
        hub.directory().flush(&child.keys, &origin.keys()).await?;
        let parent = read(hub, origin.keys()).await?;
        // Another retry may have reached the parent, and be on its way to the child.
        if exchange(hub, &origin.keys(), &child.keys).await?
            && !are_unchanged(hub, &[child.unchanged()]).await?
        {
            return Ok(false);
        }
        let parent = parent.filter(|parent| has_started(parent, &origin, &child.keys));
        let parent = parent.ok_or_else(moved_on)?;
        let was_told = parent.past.steps.by_number[&origin.number].outcome.is_some();
        let of_parent = |error: RetryError| error.of_relative(&origin.instance);
        let plan = match parent.record.state() {
            _ if parent.record.needs_repair() => Some(plan_for(&parent, None).map_err(of_parent)?),
            // It has never waited for this child.
            OrchestrationStatus::Completed if !was_told => return Ok(true),
            _ if parent.record.has_ended() => None,
            _ => parent.past.plan_waiting(origin.number),
        };

        let plan = plan.filter(|plan| !was_told || plan.again.contains(&origin.number));
        let reopened = parent.reopen(hub, &plan.ok_or_else(moved_on)?, retry, None).await;
        add(family, reopened.map_err(of_parent)?)?;
        child = parent;
    }
    Ok(true)
}

/// Whether the history of `parent` still has the step at `origin`, with which it has started `child`.
fn has_started(parent: &StoredInstance, origin: &Origin, child: &Keys) -> bool {
    let step = parent.past.steps.by_number.get(&origin.number);
    let event = step.map(|step| &parent.past.events[step.position]);
    let started = event.and_then(|event| requested_by(&parent.keys, &parent.record.run, event));
    started.is_some_and(|(at, started)| {
        at == *origin
            && started.engine == child.engine.as_str()
            && started.instance == child.instance
    })
}

/// Adds the failed children that the instances in `family` wait for again, and theirs. Returns `false` if one has changed meanwhile.
async fn add_descendants(
    hub: &Hub,
    retry: &Retry,
    family: &mut Vec<Reopening>,
) -> Result<bool, RetryError> {
    let mut seen: HashSet<_> = family.iter().map(|reopened| reopened.keys.pair()).collect();
    let mut next = 0;
    while let Some(parent) = family.get_mut(next) {
        next += 1;
        for keys in std::mem::take(&mut parent.children) {
            if !seen.insert(keys.pair()) {
                continue;
            }
            let child = read(hub, keys).await?.filter(|child| child.record.has_failed());
            let Some(child) = child else { return Ok(false) };
            let of_child = |error: RetryError| error.of_relative(&child.keys.instance);
            let plan = plan_for(&child, None).map_err(of_child)?;
            add(family, child.reopen(hub, &plan, retry, None).await.map_err(of_child)?)?;
        }
    }
    Ok(true)
}

fn add(family: &mut Vec<Reopening>, member: Reopening) -> Result<(), RetryError> {
    if family.len() >= INSTANCES_MAX {
        return Err(RetryError::TooMany(INSTANCES_MAX));
    }
    family.push(member);
    Ok(())
}
