//! Reads the record and the input of an instance, without asking who may.

use crate::{
    events::{propagated, run_of, time_of},
    names::EngineName,
    record::{Instance, PendingTimer, START_TIMER},
    tables::{Batch, Caller, INSTANCES, Keys, Message, unawaited_mark},
    time::micros,
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyTuple, Level, Record, Snapshot, Space, StoreFault, Table};
use outrigger_proto::workflows::{HistoryEvent, OrchestrationStatus, history_event::EventType};
use outrigger_server::problems::stored_apps;
use prost::Message as _;
use std::collections::BTreeSet;

/// The record of an instance.
pub(crate) async fn record(
    space: &Space,
    engine: &EngineName,
    id: &str,
) -> Result<Option<Instance>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    current_record(&*snapshot, &Keys::new(engine, id)).await
}

/// The current record of an instance. A child workflow exists as soon as its start message is in its inbox.
pub(crate) async fn current_record(
    snapshot: &dyn Snapshot,
    keys: &Keys,
) -> Result<Option<Instance>, StoreFault> {
    if let Some(value) = snapshot.get(&keys.record).await? {
        return Ok(Some(INSTANCES.decode(value.bytes)?));
    }
    let first =
        snapshot.scan(&keys.inbox(), 1, Direction::Forward).await?.entries.into_iter().next();
    let Some(first) = first else { return Ok(None) };
    let message = Message::decode_record(first.value.bytes)?;
    let event = HistoryEvent::decode(message.event).ok();
    Ok(event.and_then(|event| {
        let at = time_of(&event);
        beginning(&event, &message.ancestry, at)
    }))
}

/// The engines that have rows in `table`, whose keys begin with the name that `name_of` returns.
pub(crate) async fn stored_engines<K: KeyTuple, V: Record>(
    snapshot: &dyn Snapshot,
    table: &Table<K, V>,
    name_of: fn(K) -> String,
) -> Result<BTreeSet<EngineName>, StoreFault> {
    let names = stored_apps(snapshot, table, name_of).await?;
    Ok(names.into_iter().map(EngineName::from_text).collect())
}

/// The input of the current run.
pub(crate) async fn input(
    snapshot: &dyn Snapshot,
    keys: &Keys,
) -> Result<Option<String>, StoreFault> {
    let stored = match snapshot.get(&keys.start()).await? {
        Some(start) => Some(start),
        // By its key, since a scan would read a block of every run of the index.
        None => snapshot.get(&keys.batch(0)).await?,
    };

    let batch = stored.map(|value| Batch::decode_record(value.bytes)).transpose()?;
    let batch = batch.unwrap_or_default();
    let events = batch.events.into_iter().filter_map(|event| HistoryEvent::decode(event).ok());
    Ok(events.into_iter().find_map(|event| match event.event_type {
        Some(EventType::ExecutionStarted(started)) => started.input,
        _ => None,
    }))
}

/// The record of a new instance that starts with `event`. `None` if that is not a start event.
pub(crate) fn beginning(event: &HistoryEvent, ancestry: &Bytes, now_us: u64) -> Option<Instance> {
    let Some(EventType::ExecutionStarted(begins)) = &event.event_type else { return None };
    let scheduled_us = begins.scheduled_start_timestamp.as_ref().map(micros);
    let mut record = Instance {
        name: begins.name.clone(),
        version: begins.version.clone().unwrap_or_default(),
        created_us: now_us,
        updated_us: now_us,
        scheduled_us: scheduled_us.unwrap_or_default(),
        run: run_of(begins),
        first_run: run_of(begins),
        parent: begins.parent_instance.clone(),
        tags: begins.tags.clone(),
        is_new: true,
        trace: begins.parent_trace_context.clone(),
        ancestry: propagated(ancestry.clone()),
        ..Instance::default()
    };
    record.set_state(OrchestrationStatus::Pending);
    if record.scheduled_us > now_us {
        record.timers.push(PendingTimer { number: START_TIMER, due_us: record.scheduled_us });
    }
    Some(record)
}

impl Caller {
    /// Whether its requested activity `number` is still to run.
    pub(crate) async fn wants(
        &self,
        snapshot: &dyn Snapshot,
        number: i32,
    ) -> Result<bool, StoreFault> {
        match current_record(snapshot, &self.keys()).await? {
            Some(instance) if self.waits(&instance, number) => Ok(true),
            Some(instance) if instance.state() == OrchestrationStatus::Terminated => Ok(false),
            _ => Ok(snapshot.get(&unawaited_mark(self.request_id(number))).await?.is_some()),
        }
    }
}
