//! What the instances of an extension have beyond workflows in code: commands, held keys, and an index of custom statuses.

use super::survey::Survey;
use crate::{
    error::WorkflowError,
    extension::{COMMAND_PREFIX, Extension},
    hub::{Action, Signal},
    read::{current_record, stored_engines},
    record::Instance,
    tables::{INSTANCES, Keys, NOTED, put},
    transaction::commit,
    workflows::Workflows,
};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{StoreFault, Tx, Write};
use outrigger_proto::workflows::{EventRaisedEvent, history_event::EventType};

use outrigger_work::{Limit, Scan};

/// How many instances with a custom status are read for each app.
const NOTED_MAX: Limit = Limit { rows: 200, bytes: 1 << 20 };

impl Workflows {
    /// Sends the event `name` to an instance of an extension, for a client that may terminate it.
    ///
    /// # Errors
    /// As [`Workflows::raise`].
    pub async fn command(&self, id: &str, name: &str, input: String) -> Result<(), WorkflowError> {
        let raised =
            EventRaisedEvent { name: format!("{COMMAND_PREFIX}{name}"), input: Some(input) };
        let instance = self.existing(id, Action::Terminate).await?;
        Ok(self.send(id, &instance, EventType::EventRaised(raised)).await.map(drop)?)
    }

    /// Sets `keys` of any table to `value` until the run of the instance `id` ends; its last commit deletes them. If one of them
    /// belongs to another instance, nothing is set, and its value is returned.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] if the run has ended; when the store fails.
    pub async fn hold(
        &self,
        (id, run): (&str, &str),
        keys: &[Bytes],
        value: &Bytes,
    ) -> Result<Option<Bytes>, WorkflowError> {
        if self.hub().has_stores().await? {
            let why = "keys cannot be locked in an app that has several workflow stores";
            return Err(StoreFault::Unavailable(why.to_owned()).into());
        }
        let instance_keys = &Keys::new(&self.hub().engine, id);
        let body = |tx: Tx| async move {
            let found =
                tx.get(&INSTANCES, &instance_keys.pair()).await?.map(|(instance, _)| instance);
            let Some(mut instance) =
                found.filter(|instance| instance.run == run && !instance.has_ended())
            else {
                let gone = WorkflowError::NotFound(id.to_owned());
                return Err(outrigger_keyspace::TransactError::Refused(gone));
            };

            let before = instance.held.len();
            for key in keys {
                if !instance.held.contains(key) {
                    if let Some(held_by_other) = tx.get_raw(key).await? {
                        return Ok(Some(held_by_other.bytes));
                    }
                    instance.held.push(key.clone());
                }
            }

            for key in &instance.held[before..] {
                tx.write(Write::Put { key: key.clone(), value: value.clone(), expires_at: None });
            }
            tx.write(put(instance_keys.record.clone(), &instance));
            Ok(None)
        };

        let held = commit(&self.hub().space, body).await;
        self.hub().signal(id, Signal::Wake);
        held
    }

    /// The instances of `extension` that have a custom status and have not ended, with their apps and ids. `self` may be of any app.
    /// Those in a workflow store that is down are left out.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn noted(
        &self,
        extension: Extension,
        is_wanted: impl Fn(&StorageName) -> bool,
    ) -> Result<Vec<(StorageName, String, Instance)>, StoreFault> {
        let snapshot = Survey::new(self.hub()).await?.snapshot;
        let mut noted = Vec::new();
        for name in stored_engines(&*snapshot, &NOTED, |key| key.0.into()).await? {
            let app = name.app();
            if !is_wanted(app) || name != extension.engine_name(app) {
                continue;
            }
            let range = NOTED.range(&(name.clone(),));
            for row in Scan::new(&*snapshot, &NOTED, range).limit(NOTED_MAX).rows().await? {
                let instance = current_record(&*snapshot, &Keys::new(&name, &row.key.1)).await?;
                noted.extend(instance.map(|instance| (app.clone(), row.key.1, instance)));
            }
        }
        Ok(noted)
    }
}
