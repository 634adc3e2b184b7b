//! Stores the retry of a family. One commit decides it: that of its topmost member, which is the only one that may not have ended.
//!
//! The retry of a child in another partition is a parcel among the writes of its parent. So it follows whatever happens to this process.
//! If the child has changed before that arrives, the parent is told of its failure again, and does not wait for it forever.

use super::reopen::Reopening;
use crate::{
    error::WorkflowError,
    events::{from_app, unnumbered_event},
    hub::Hub,
    partitions::{Conditional, Partition, Unchanged},
    read::record,
    retry::RetryError,
    tables::{Keys, Message},
    transaction::commit,
};
use futures_util::future::try_join_all;
use outrigger_keyspace::{StoreFault, Tx, Write};
use outrigger_proto::workflows::{
    ChildWorkflowInstanceFailedEvent, HistoryEvent, history_event::EventType,
};
use std::{collections::BTreeMap, mem::take};

/// With how many children parcels are exchanged at once.
const AT_ONCE: usize = 32;

/// A member of a family whose parent is in another partition.
struct Remote<'a> {
    parent: &'a Keys,
    child: &'a Reopening,
}

/// Stores the retries of `family`, in which each parent precedes its children. Returns `false` if one has changed since it was read.
pub(super) async fn store(hub: &Hub, family: &[&Reopening]) -> Result<bool, RetryError> {
    let (Conditional { conditions, writes }, remotes) = pack(hub, family).await?;
    if !remotes.is_empty() {
        for some in remotes.chunks(AT_ONCE) {
            let exchanges =
                some.iter().map(|remote| exchange(hub, remote.parent, &remote.child.keys));
            try_join_all(Vec::from_iter(exchanges)).await?;
        }
        let all = Vec::from_iter(family.iter().map(|member| member.condition.clone()));
        if !are_unchanged(hub, &all).await? {
            return Ok(false);
        }
    }
    if !commit_if(hub, &conditions, &writes).await? {
        return Ok(false);
    }

    for siblings in remotes.chunk_by(|one, next| one.parent.record == next.parent.record) {
        for some in siblings.chunks(AT_ONCE) {
            let arrivals = Vec::from_iter(some.iter().map(|remote| arrives(hub, remote)));
            // While a store is down, the relay goes on trying.
            let Ok(arrivals) = try_join_all(arrivals).await else { return Ok(true) };
            if arrivals.contains(&false) {
                return Err(RetryError::Busy);
            }
        }
    }
    Ok(true)
}

/// The commit of the first member of `family`, and the members that get a parcel, parents first.
async fn pack<'a>(
    hub: &Hub,
    family: &[&'a Reopening],
) -> Result<(Conditional, Vec<Remote<'a>>), StoreFault> {
    let mut parts = Vec::new();
    let mut positions = BTreeMap::new();
    for (at, member) in family.iter().enumerate() {
        let conditions = vec![member.condition.clone()];
        parts.push(Conditional { conditions, writes: member.writes.clone() });
        positions.insert(member.keys.record.clone(), at);
    }

    let mut remotes = Vec::new();
    for at in (1..family.len()).rev() {
        let child = family[at];
        let origin = child.before.origin(&child.keys.engine);
        let parent_at = origin.and_then(|origin| positions.get(&origin.keys().record).copied());
        let parent_at = parent_at.unwrap_or(0);
        let parent = &family[parent_at].keys;
        let source = partition_of(hub, parent);
        let destination = partition_of(hub, &child.keys);

        let mut part = take(&mut parts[at]);
        let of_parent = &mut parts[parent_at];
        if source == destination {
            of_parent.conditions.append(&mut part.conditions);
            of_parent.writes.append(&mut part.writes);
            continue;
        }
        // The content of a parcel does not pass through the view that encrypts.
        let mut otherwise = failure_writes(hub, child);
        hub.vault.seal_all(&mut part.writes).await?;
        hub.vault.seal_all(&mut otherwise).await?;
        of_parent.writes.extend(part.into_parcel(source.as_ref(), destination.as_ref(), otherwise));
        remotes.push(Remote { parent, child });
    }
    remotes.reverse();
    Ok((parts.into_iter().next().unwrap_or_default(), remotes))
}

fn partition_of(hub: &Hub, keys: &Keys) -> Option<Partition> {
    hub.directory().partition_of(&keys.engine, &keys.instance)
}

/// The writes that tell the parent of `child` of its failure.
fn failure_writes(hub: &Hub, child: &Reopening) -> Vec<Write> {
    let Some(origin) = child.before.origin(&child.keys.engine) else { return Vec::new() };
    let failed = EventType::ChildWorkflowInstanceFailed(ChildWorkflowInstanceFailedEvent {
        task_scheduled_id: origin.number,
        failure_details: child.before.failure.clone(),
    });
    let router = from_app(&child.keys.engine);
    let event = HistoryEvent { router, ..unnumbered_event(hub.now_us(), failed) };
    let parent = origin.keys();
    let mut writes = Vec::from(parent.enqueue_writes(&Message::new(&event, &origin.run)));
    writes.push(parent.notice_write());
    writes
}

/// Delivers what two instances have sent to each other. Returns whether they are in different partitions.
pub(super) async fn exchange(hub: &Hub, one: &Keys, other: &Keys) -> Result<bool, StoreFault> {
    hub.directory().flush(one, other).await?;
    hub.directory().flush(other, one).await?;
    Ok(partition_of(hub, one) != partition_of(hub, other))
}

/// Delivers the retry of a child. Returns whether it has taken effect.
async fn arrives(hub: &Hub, Remote { parent, child }: &Remote<'_>) -> Result<bool, StoreFault> {
    hub.directory().flush(parent, &child.keys).await?;
    let found = record(&hub.space, &child.keys.engine, &child.keys.instance).await?;
    // It may have ended and have been purged already.
    Ok(found.is_none_or(|record| record.retries() > child.before.retries()))
}

/// Whether all `conditions` hold. They may be of any partitions.
pub(super) async fn are_unchanged(
    hub: &Hub,
    conditions: &[Unchanged],
) -> Result<bool, WorkflowError> {
    commit_if(hub, conditions, &[]).await
}

async fn commit_if(
    hub: &Hub,
    conditions: &[Unchanged],
    writes: &[Write],
) -> Result<bool, WorkflowError> {
    let body = |tx: Tx| async move {
        let checks = Vec::from_iter(conditions.iter().map(|condition| condition.holds(&tx)));
        if try_join_all(checks).await?.contains(&false) {
            return Ok(false);
        }
        writes.iter().for_each(|write| tx.write(write.clone()));
        Ok(true)
    };
    commit(&hub.space, body).await
}
