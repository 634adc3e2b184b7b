//! Reads the state and history of a workflow instance, and waits for its status to change.

use crate::{
    error::WorkflowError,
    hub::Workflows,
    runner::{Loaded, history},
    tables::{Batch, INSTANCES, Instance, Keys, Message},
    time::micros,
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyRange, Level, Record, Snapshot, Space, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, OrchestrationStatus, history_event::EventType};
use prost::Message as _;
use std::time::Duration;

/// How long a client may wait for an instance that does not exist: it may be just being started.
const UNKNOWN_WITHIN: Duration = Duration::from_millis(1_500);

/// An instance, with what it was started with where that was asked for.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The instance.
    pub instance: Instance,
    /// What its workflow was given.
    pub input: Option<String>,
}

/// What to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Nothing.
    Now,
    /// That the instance has had its first turn.
    Started,
    /// That it has ended.
    Ended,
}

impl Until {
    fn is_come(self, instance: &Instance) -> bool {
        match self {
            Self::Now => true,
            Self::Started => instance.state() != OrchestrationStatus::Pending,
            Self::Ended => instance.has_ended(),
        }
    }
}

/// The record of an instance.
pub(crate) async fn record(
    space: &Space,
    app: &str,
    id: &str,
) -> Result<Option<Instance>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    stands(&*snapshot, &Keys::new(app, id)).await
}

/// The instance as it stands. One that another workflow has started exists from then on.
pub(crate) async fn stands(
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
    let begun = event.and_then(|event| {
        let at = event.timestamp.as_ref().map(micros).unwrap_or_default();
        Loaded::beginning(event, &message.ancestry, at)
    });
    Ok(begun.map(|begun| begun.record))
}

impl Workflows {
    /// An instance, as soon as what it is waited for has come; `None` where there is none.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn get(
        &self,
        id: &str,
        until: Until,
        with_input: bool,
    ) -> Result<Option<Found>, WorkflowError> {
        let space = &self.0.space;
        let keys = Keys::new(&self.0.app, id);
        // Mostly it runs by now.
        let mut range = keys.news(until, Some(OrchestrationStatus::Running));
        let mut changes = (until != Until::Now).then(|| space.watch(range.clone()));
        let mut may_come = until != Until::Now;
        loop {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let found = stands(&*snapshot, &keys).await?;
            let status = found.as_ref().map(Instance::status);
            match found {
                Some(instance) if until.is_come(&instance) => {
                    let input = if with_input { input(&*snapshot, &keys).await? } else { None };
                    return Ok(Some(Found { instance, input }));
                }
                None if !may_come => return Ok(None),
                _ => {}
            }
            // The wait may take days, and a snapshot keeps old data alive or a database connection busy.
            drop(snapshot);
            let Some(changes) = &mut changes else { return Ok(None) };
            let news = keys.news(until, status);
            if news != range {
                *changes = space.watch(news.clone());
                range = news;
            } else if status.is_some() {
                changes.changed().await;
            } else {
                may_come = false;
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = self.0.world().sleep(UNKNOWN_WITHIN) => {}
                }
            }
        }
    }

    /// What has happened to an instance: encoded events, in their order.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; when the store cannot be read.
    pub async fn history(&self, id: &str) -> Result<Vec<Bytes>, WorkflowError> {
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        if snapshot.get(&Keys::new(&self.0.app, id).record).await?.is_none() {
            return Err(WorkflowError::NotFound(id.to_owned()));
        }
        Ok(history(&*snapshot, &self.0.app, id).await?)
    }
}

/// What the present run was given.
async fn input(snapshot: &dyn Snapshot, keys: &Keys) -> Result<Option<String>, StoreFault> {
    let batch = match snapshot.get(&keys.start()).await? {
        Some(start) => Some(start.bytes),
        None => {
            let first = snapshot.scan(&keys.history(), 1, Direction::Forward).await?;
            first.entries.into_iter().next().map(|entry| entry.value.bytes)
        }
    };
    let batch = batch.map(Batch::decode_record).transpose()?.unwrap_or_default();
    let events = batch.events.into_iter().filter_map(|event| HistoryEvent::decode(event).ok());
    Ok(events.into_iter().find_map(|event| match event.event_type {
        Some(EventType::ExecutionStarted(begins)) => begins.input,
        _ => None,
    }))
}

impl Keys {
    /// The range that has the record and nothing else.
    pub(crate) fn own(&self) -> KeyRange {
        KeyRange::prefix(self.record.clone())
    }

    /// What changes when an instance of this status may have come to what it is waited for: its turns are no news to those who wait
    /// for its end.
    fn news(&self, until: Until, status: Option<OrchestrationStatus>) -> KeyRange {
        match (until, status) {
            (Until::Ended, Some(status @ OrchestrationStatus::Running)) => {
                KeyRange::prefix(self.listing(i32::from(status).cast_unsigned()))
            }
            _ => self.own(),
        }
    }
}
