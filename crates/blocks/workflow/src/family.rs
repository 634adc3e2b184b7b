//! Finds the child workflows of an instance.
//!
//! An id does not identify a child: it may have been another instance's when the parent asked for it, or have been used
//! again since. A child is the instance whose record names the parent's run and event as its [`Origin`].

use crate::{
    events::target_of,
    history,
    read::current_record,
    record::Instance,
    tables::{Child, EARLIER_CHILDREN, Keys, Origin, put},
    vault::Lack,
};
use outrigger_keyspace::{Snapshot, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_work::{Limit, Scan};
use std::collections::HashSet;

impl Instance {
    /// Whether its children can be found without its history. A retry starts children without listing them.
    pub(crate) fn has_all_children_listed(&self) -> bool {
        self.lists_children && self.retries() == 0
    }
}

/// The child that `event`, of the run `run` of the instance `keys`, asks for.
pub(crate) fn requested_by(
    keys: &Keys,
    run: &str,
    event: &HistoryEvent,
) -> Option<(Origin, Child)> {
    let Some(EventType::ChildWorkflowInstanceCreated(child)) = &event.event_type else {
        return None;
    };
    let engine = keys.engine.to_text();
    let instance = keys.instance.clone();

    let child = Child {
        engine: target_of(event).unwrap_or(&engine).clone(),
        instance: child.instance_id.clone(),
        origin: None,
    };
    Some((Origin { engine, instance, run: run.to_owned(), number: event.event_id }, child))
}

/// The children that the instance has asked for, in all its runs. Their ids may belong to other instances.
pub(crate) async fn requested(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    record: &Instance,
) -> Result<Vec<(Origin, Child)>, StoreFault> {
    let mut children = Vec::new();
    if !record.has_children {
        return Ok(children);
    }

    let mut earlier = Scan::new(snapshot, &EARLIER_CHILDREN, EARLIER_CHILDREN.range(&keys.pair()));
    while let Some(row) = earlier.next().await? {
        let (engine, instance, run, number) = row.key;
        let origin = Origin { engine: engine.into(), instance, run, number: number.cast_signed() };
        children.push((row.value.origin.clone().unwrap_or(origin), row.value));
    }
    // Archiving has added the children of its history to those rows.
    if record.is_archived() {
        return Ok(children);
    }

    let identity = |(origin, child): &(Origin, Child)| (origin.key(), child.instance.clone());
    let listed: HashSet<_> = children.iter().map(identity).collect();
    let add = |event| {
        let child = requested_by(keys, &record.run, &event);
        children.extend(child.filter(|child| !listed.contains(&identity(child))));
    };
    match history::for_each(snapshot, keys, add).await {
        Err(fault) if Lack::of(&fault) != Some(Lack::Key) || !record.has_all_children_listed() => {
            Err(fault)
        }
        _ => Ok(children),
    }
}

/// The writes with which the parent of `record`, an instance that is being replaced or purged, adopts its children, so that they
/// remain descendants. Running instances further down are adopted too, since their own parents may be replaced next.
pub(crate) async fn adoption(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    record: &Instance,
) -> Result<Vec<Write>, StoreFault> {
    let mut writes = Vec::new();
    let Some(parent) = record.origin(&keys.engine) else { return Ok(writes) };
    let adopter = current_record(snapshot, &parent.keys()).await?;
    if adopter.is_none_or(|adopter| adopter.run != parent.run)
        && snapshot.get(&parent.key()).await?.is_none()
    {
        return Ok(writes);
    }

    let mut open = requested(snapshot, keys, record).await?;
    let mut seen = HashSet::new();
    while let Some((origin, child)) = open.pop() {
        let Some(descendant) = find(snapshot, &origin, &child).await? else { continue };
        let of_child = child.keys();
        if !seen.insert(of_child.pair()) {
            continue;
        }
        open.extend(requested(snapshot, &of_child, &descendant).await?);
        if !descendant.has_ended() || origin.is_in(keys) {
            let place = Origin { run: origin.run.clone(), number: origin.number, ..parent.clone() };
            writes.push(put(place.key(), &Child { origin: Some(origin), ..child }));
        }
    }

    // An adopted instance does not know its row. So twice as many rows as are added are checked, from a random one on.
    let all = EARLIER_CHILDREN.range(&(parent.engine.clone(), parent.instance.clone()));
    let sample = all.after(&Origin { run: record.run.clone(), ..parent }.key());
    let limit = Limit { rows: 2 * writes.len(), ..Limit::NONE };
    for row in Scan::new(snapshot, &EARLIER_CHILDREN, sample).limit(limit).rows().await? {
        if let Some(origin) = &row.value.origin
            && find(snapshot, origin, &row.value).await?.is_none()
        {
            writes.push(Write::Delete { key: row.stored_key });
        }
    }
    Ok(writes)
}

/// The record of the child, if it exists and was started at `origin`.
pub(crate) async fn find(
    snapshot: &dyn Snapshot,
    origin: &Origin,
    child: &Child,
) -> Result<Option<Instance>, StoreFault> {
    let keys = child.keys();
    let record = current_record(snapshot, &keys).await?;
    Ok(record.filter(|record| origin.has_started(&keys.engine, record)))
}
