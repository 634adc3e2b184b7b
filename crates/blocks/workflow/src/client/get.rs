//! Reads the state and history of a workflow instance for a client, and waits for its status to change.

use crate::{
    error::WorkflowError,
    history,
    hub::Action,
    read::{current_record, input},
    record::Instance,
    tables::{INSTANCES, Keys},
    workflows::Workflows,
};
use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Level, Snapshot};
use outrigger_proto::workflows::OrchestrationStatus;
use std::{sync::Arc, time::Duration};

/// How long a client waits for an instance that does not exist, since its start may be in progress.
const MISSING_TIMEOUT: Duration = Duration::from_millis(1_500);

/// An instance, with its input if that was requested.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The instance.
    pub instance: Instance,
    /// The workflow's input.
    pub input: Option<String>,
}

/// The condition that a read waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Do not wait.
    Now,
    /// The instance has had its first turn.
    Started,
    /// The instance has ended.
    Ended,
}

impl Until {
    fn is_met(self, instance: &Instance) -> bool {
        match self {
            Self::Now => true,
            Self::Started => instance.status() != OrchestrationStatus::Pending,
            Self::Ended => instance.has_ended(),
        }
    }
}

impl Workflows {
    /// Returns an instance once `until` holds; `None` if there is no such instance.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn get(
        &self,
        id: &str,
        until: Until,
        with_input: bool,
    ) -> Result<Option<Found>, WorkflowError> {
        let keys = Keys::new(&self.hub().engine, id);
        let Some((mut instance, snapshot)) = self.read_when(&keys, until).await? else {
            return Ok(None);
        };
        instance.fetch_details(&*snapshot, &keys).await?;
        let input = if with_input { input(&*snapshot, &keys).await? } else { None };
        Ok(Some(Found { instance, input }))
    }

    /// Like [`Workflows::get`], but needs neither the archive nor a key. The output and the details of a failure may be missing.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn outline(&self, id: &str, until: Until) -> Result<Option<Instance>, WorkflowError> {
        let keys = Keys::new(&self.hub().engine, id);
        Ok(self.read_when(&keys, until).await?.map(|(instance, _)| instance))
    }

    /// The record of an instance once `until` holds, and the snapshot that it is from.
    async fn read_when(
        &self,
        keys: &Keys,
        until: Until,
    ) -> Result<Option<(Instance, Arc<dyn Snapshot>)>, WorkflowError> {
        let space = &self.hub().space;
        // In most cases the instance is running already.
        let mut range = keys.watch_range(until, Some(OrchestrationStatus::Running));
        let mut changes = (until != Until::Now).then(|| space.watch(range.clone()));
        let mut may_appear = until != Until::Now;
        loop {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let found = current_record(&*snapshot, keys).await?;
            self.hub().access.authorize_for(Action::Get, found.as_ref()).await?;
            let status = found.as_ref().map(Instance::status);
            match found {
                Some(instance) if until.is_met(&instance) => return Ok(Some((instance, snapshot))),
                None if !may_appear => return Ok(None),
                _ => {}
            }

            // The wait may take days, and a snapshot keeps old data alive or a database connection busy.
            drop(snapshot);
            let Some(changes) = &mut changes else { return Ok(None) };

            let next_range = keys.watch_range(until, status);
            if next_range != range {
                *changes = space.watch(next_range.clone());
                range = next_range;
            } else if status.is_some() {
                changes.changed().await;
            } else {
                may_appear = false;
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = self.hub().world().sleep(MISSING_TIMEOUT) => {}
                }
            }
        }
    }

    /// The history of an instance: its encoded events, in order.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] where there is no such instance; when the store cannot be read.
    pub async fn history(&self, id: &str) -> Result<Vec<Bytes>, WorkflowError> {
        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let keys = Keys::new(&self.hub().engine, id);
        let record = snapshot.get(&keys.record).await?;
        let record = record.map(|value| INSTANCES.decode(value.bytes)).transpose()?;
        self.hub().access.authorize_for(Action::Get, record.as_ref()).await?;
        if record.is_none() {
            return Err(WorkflowError::NotFound(id.to_owned()));
        }
        Ok(history::encoded(&*snapshot, &keys).await?)
    }
}

impl Keys {
    /// The range that contains only the instance's record.
    pub(crate) fn record_range(&self) -> KeyRange {
        KeyRange::prefix(self.record.clone())
    }

    /// The range to watch for `until`, given the instance's status. A client that waits for the end is not woken by
    /// every turn.
    fn watch_range(&self, until: Until, status: Option<OrchestrationStatus>) -> KeyRange {
        match (until, status) {
            (Until::Ended, Some(status @ OrchestrationStatus::Running)) => {
                KeyRange::prefix(self.index_key(i32::from(status).cast_unsigned()))
            }
            _ => self.record_range(),
        }
    }
}
