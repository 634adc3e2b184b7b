//! What the instances of an extension have beyond workflows in code: commands, held keys, and an index of custom statuses.

use super::{Extension, owner_of};
use crate::{
    access::Action,
    error::WorkflowError,
    hub::{Hub, Workflows},
    purge::commit,
    read::current_record,
    runner::Signal,
    tables::{INSTANCES, Instance, Keys, Mark, NOTED, put},
};
use bytes::Bytes;
use outrigger_keyspace::{Level, StoreFault, Tx, Write};
use outrigger_proto::workflows::{EventRaisedEvent, history_event::EventType};
use outrigger_server::problems::stored_apps;
use outrigger_work::{Limit, Scan};

/// How many instances with a custom status are read for each app.
const NOTED_MAX: Limit = Limit { rows: 200, bytes: 1 << 20 };

/// The version of an extension's activity request that may have been handed to a worker before.
pub const REPEATED: &str = "repeated";
/// The prefix of the events with which an operator steers an instance. Clients cannot raise them.
pub const COMMAND_PREFIX: &str = "outrigger.";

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
        let own = &Keys::new(&self.0.app, id);
        let body = |tx: Tx| async move {
            let found = tx.get(&INSTANCES, &own.pair()).await?.map(|(instance, _)| instance);
            let Some(mut instance) = found.filter(|it| it.run == run && !it.has_ended()) else {
                let gone = WorkflowError::NotFound(id.to_owned());
                return Err(outrigger_keyspace::TransactError::Refused(gone));
            };
            let before = instance.held.len();
            for key in keys {
                if !instance.held.contains(key) {
                    if let Some(theirs) = tx.get_raw(key).await? {
                        return Ok(Some(theirs.bytes));
                    }
                    instance.held.push(key.clone());
                }
            }
            for key in &instance.held[before..] {
                tx.write(Write::Put { key: key.clone(), value: value.clone(), expires_at: None });
            }
            tx.write(put(own.record.clone(), &instance));
            Ok(None)
        };
        let held = commit(&self.0, body).await;
        self.0.signal(id, Signal::Wake);
        held
    }

    /// The instances of `extension` that have a custom status and have not ended, with their apps and ids. `self` may be of any app.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn noted(
        &self,
        extension: Extension,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, String, Instance)>, StoreFault> {
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        let mut found = Vec::new();
        let names = stored_apps(&*snapshot, &NOTED, |key| key.0).await?;
        for name in names.into_iter().filter(|name| {
            is_wanted(owner_of(name)) && *name == extension.stored_name(owner_of(name))
        }) {
            let range = NOTED.range(&(name.clone(),));
            for row in Scan::new(&*snapshot, &NOTED, range).limit(NOTED_MAX).rows().await? {
                let instance = current_record(&*snapshot, &Keys::new(&name, &row.key.1)).await?;
                found.extend(instance.map(|it| (owner_of(&name).to_owned(), row.key.1, it)));
            }
        }
        Ok(found)
    }
}

impl Hub {
    /// The writes that go with a turn in an extension: they keep the index of custom statuses, and release its keys at the end.
    pub(crate) fn extension_writes(
        &self,
        keys: &Keys,
        was_noted: bool,
        record: &mut Instance,
    ) -> Vec<Write> {
        if self.extension().is_none() {
            return Vec::new();
        }
        let has_ended = record.has_ended();
        let key = NOTED.key(&keys.pair());
        record.custom_status.take_if(|status| has_ended || status.is_empty());
        let mut writes = match (was_noted, record.custom_status.is_some()) {
            (false, true) => vec![put(key, &Mark {})],
            (true, false) => vec![Write::Delete { key }],
            _ => Vec::new(),
        };
        if has_ended {
            writes.extend(record.held.drain(..).map(|key| Write::Delete { key }));
        }
        writes
    }
}
