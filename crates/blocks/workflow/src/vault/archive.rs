//! Moves the history of a finished instance to the bucket, and reads it from there.
//!
//! The rows of the history are replaced by one row with a [`Pointer`], which the view replaces by the object when it is read. So
//! whatever deletes a history also deletes the pointer, and with it the only key to the object.
//!
//! ```text
//!   commit: delete the object in an hour --> upload --> commit, if the instance is unchanged: pointer; do not delete it
//! ```
//!
//! Each attempt has an object name of its own. So an attempt that fails at any point, or loses against a purge, a retry or a new
//! instance with the id, leaves the history where it was, and its object is deleted.

use super::{Sealed, Vault, VaultError, component::Archive, sealing::with_first_byte};
use crate::{
    extension::owner_of,
    family, history,
    hub::Hub,
    metrics,
    tables::{INSTANCES, Instance, Keys, Mark, put},
};
use bytes::Bytes;
use object_store::{ObjectStoreExt, PutPayload, path::Path};
use outrigger_cipher::{EncryptionKey, random_key_bytes};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{
    Corrupt, Level, Record, Snapshot, StoreFault, Table, TransactError, Tx, Write,
};
use std::time::Duration;

/// The objects to delete: by app, the time in milliseconds from which that may happen, and the object's name.
pub(super) const DISCARDED: Table<(String, u64, String), Mark> = Table::new(0x0661);
/// The apps whose bucket has a [`MARKER`].
const IN_USE: Table<(String,), Mark> = Table::new(0x0662);

/// The first byte of a [`Pointer`]. No protocol buffer begins with it, so a release without archives takes no empty history from it.
const POINTER: u8 = 1;
/// An empty object beside an app's histories, by which a runtime knows that it has the same bucket or folder as the others.
const MARKER: &str = "archive";
/// When the object of an attempt is deleted, and how long the attempt may take. The difference keeps a deletion from racing it.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);
const ATTEMPT_MAX: Duration = Duration::from_mins(30);
/// How long the object of a retried instance stays. Older backups point to it, and only they still have its key.
const KEPT_FOR_BACKUPS: Duration = Duration::from_hours(35 * 24);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// An output and a stack trace up to this size stay in the record.
const DETAILS_BYTES_MAX: usize = 256;
/// A larger history stays in the store, since its object is read in one response.
const OBJECT_BYTES_MAX: usize = 256 << 20;

/// That the history of an instance has moved to the archive.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Archived {
    #[prost(string, tag = "1")]
    object: String,
    /// Whether the record lacks its output and its stack trace, which have moved too.
    #[prost(bool, tag = "2")]
    has_details: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Pointer {
    #[prost(string, tag = "1")]
    object: String,
    /// The random key with which the object is encrypted.
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

/// The content of an object. It can also be read as a [`Batch`](crate::tables::Batch).
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Object {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    events: Vec<Bytes>,
    #[prost(string, optional, tag = "55")]
    output: Option<String>,
    #[prost(string, optional, tag = "56")]
    stack_trace: Option<String>,
}

pub(super) fn is_pointer(value: &[u8]) -> bool {
    value.first() == Some(&POINTER)
}

impl Instance {
    /// Whether its history is in the archive. Events that have come for it since follow the pointer in the store.
    pub(crate) fn is_archived(&self) -> bool {
        self.archived.is_some()
    }

    /// Its output.
    ///
    /// # Errors
    /// If this copy of the record lacks it, since it is encrypted or in the archive. [`Workflows::get`](crate::Workflows::get) fetches it.
    pub fn whole_output(&self) -> Result<Option<&str>, StoreFault> {
        Sealed::refuse(self.sealed.as_deref())?;
        if self.archived.as_ref().is_some_and(|it| it.has_details) {
            return Err(VaultError::Archive("the output has not been fetched".to_owned()).into());
        }
        Ok(self.output.as_deref())
    }

    /// Makes sure that a record from `snapshot` has its output and its whole failure, which may be encrypted or in the archive.
    pub(crate) async fn fetch_details(
        &mut self,
        snapshot: &dyn Snapshot,
        keys: &Keys,
    ) -> Result<(), StoreFault> {
        Sealed::refuse(self.sealed.as_deref())?;
        if self.archived.as_ref().is_none_or(|it| !it.has_details) {
            return Ok(());
        }
        let value = snapshot.get(&keys.batch(0)).await?;
        let value = value.ok_or(Corrupt("an archived workflow has no pointer"))?;
        let object = Object::decode_record(value.bytes)?;
        self.output = object.output;
        if let Some(failure) = &mut self.failure {
            failure.stack_trace = object.stack_trace;
        }
        self.archived.iter_mut().for_each(|archived| archived.has_details = false);
        Ok(())
    }

    /// Moves its output and its stack trace into `object`, if they are large. Returns whether they were.
    fn move_details(&mut self, object: &mut Object) -> bool {
        let stack_trace = self.failure.iter().flat_map(|failure| &failure.stack_trace);
        let bytes: usize = stack_trace.chain(&self.output).map(String::len).sum();
        if bytes <= DETAILS_BYTES_MAX {
            return false;
        }
        object.output = self.output.take();
        object.stack_trace = self.failure.as_mut().and_then(|failure| failure.stack_trace.take());
        true
    }
}

impl Keys {
    /// The write that has the object of `record` deleted, if it has one. It goes with the deletion of its history.
    pub(crate) fn discard_write(&self, record: &Instance) -> Option<Write> {
        self.discard_write_at(record, Wall(0))
    }

    /// The same for a history that has just moved back to the store.
    pub(crate) fn later_discard_write(&self, record: &Instance) -> Option<Write> {
        self.discard_write_at(record, Wall(record.updated_us / 1_000).plus(KEPT_FOR_BACKUPS))
    }

    fn discard_write_at(&self, record: &Instance, time: Wall) -> Option<Write> {
        let object = record.archived.as_ref()?.object.clone();
        Some(put(DISCARDED.key(&(owner_of(&self.app).to_owned(), time.0, object)), &Mark {}))
    }
}

fn path(app: &str, object: &str) -> Path {
    format!("{app}/{object}").into()
}

impl Archive {
    fn error(&self, error: &object_store::Error) -> VaultError {
        VaultError::Archive(format!("{}: {error}", self.location))
    }
}

impl Vault {
    pub(super) fn archive(&self) -> Result<Archive, VaultError> {
        let archive = self.storage().archive.clone();
        archive.ok_or_else(|| VaultError::Archive("this runtime has no archiveStore".to_owned()))
    }

    fn counted<T>(
        &self,
        operation: &'static str,
        result: Result<T, VaultError>,
    ) -> Result<T, VaultError> {
        if let Some(metrics) = self.metrics.get() {
            metrics::archive_operation(metrics, operation, result.is_ok());
        }
        result
    }

    /// The content of the object that `pointer`, a row of `app`, stands for.
    pub(super) async fn fetch(&self, app: &str, pointer: &Bytes) -> Result<Bytes, VaultError> {
        let Pointer { object, key } = Pointer::decode_record(pointer.slice(1..))?;
        let archive = self.archive()?;
        let reading = async { archive.objects.get(&path(app, &object)).await?.bytes().await };
        let sealed = self.counted("read", reading.await.map_err(|error| archive.error(&error)));
        let sealed = sealed.inspect_err(|error| self.note_failed_read(error))?;
        let content = EncryptionKey::from_bytes("", &key).and_then(|key| key.open(&sealed));
        content.ok_or_else(|| VaultError::Archive(format!("the object {app}/{object} is damaged")))
    }

    /// Deletes an object of the app, if it exists.
    pub(super) async fn delete(&self, archive: &Archive, object: &str) -> Result<(), VaultError> {
        let deleted = match archive.objects.delete(&path(&self.app, object)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(archive.error(&error)),
        };
        self.counted("delete", deleted)
    }

    /// The archive, if it is the one that the app has used before.
    ///
    /// In another, such as a folder that not all runtimes share, histories would be lost and deletions would miss their objects.
    pub(super) async fn checked_archive(&self) -> Result<Archive, StoreFault> {
        let archive = self.archive()?;
        let row = IN_USE.key(&(self.app.clone(),));
        let is_in_use = self.stored.snapshot(Level::Linearizable).await?.get(&row).await?.is_some();
        let marker = path(&self.app, MARKER);
        let checking = async {
            if !is_in_use {
                let written = archive.objects.put(&marker, PutPayload::default()).await;
                return written.map(drop).map_err(|error| archive.error(&error));
            }
            archive.objects.head(&marker).await.map(drop).map_err(|error| match error {
                object_store::Error::NotFound { .. } => VaultError::Archive(format!(
                    "{} lacks the object {marker}, so it is not where the app's histories are",
                    archive.location
                )),
                error => archive.error(&error),
            })
        };
        self.counted("check", checking.await)?;
        if !is_in_use {
            self.stored.write_making_room(vec![put(row, &Mark {})]).await?;
        }
        Ok(archive)
    }
}

/// An instance that is about to be archived.
struct Attempt {
    /// The record as it will be.
    record: Instance,
    /// The revision of the record that was read. Every change of the history changes it.
    revision: u64,
    object: Object,
    /// The writes that go with the move.
    writes: Vec<Write>,
}

impl Hub {
    /// Moves the history of `id` to `archive`. Returns `false` if the instance has not ended, or has changed meanwhile.
    pub(super) async fn archive(&self, archive: &Archive, id: &str) -> Result<bool, StoreFault> {
        let keys = Keys::new(&self.app, id);
        let name = self.new_id();
        let Some(attempt) = self.prepare_attempt(&keys, &name).await? else { return Ok(false) };
        let Attempt { record, revision, object, mut writes } = attempt;
        let key = random_key_bytes().ok_or(VaultError::Cipher)?;
        let sealed = EncryptionKey::from_bytes("", &key)
            .and_then(|key| key.seal(&object.encode_record()))
            .ok_or(VaultError::Cipher)?;
        drop(object);
        if sealed.len() > OBJECT_BYTES_MAX {
            let why = format!("the history of {id} has more than {OBJECT_BYTES_MAX} bytes");
            return Err(VaultError::Archive(why).into());
        }

        let vault = &self.vault;
        let began = self.space.now();
        let abandoned =
            DISCARDED.key(&(vault.app.clone(), began.plus(ABANDONED_AFTER).0, name.clone()));
        self.space.write_making_room(vec![put(abandoned.clone(), &Mark {})]).await?;
        let uploaded = archive.objects.put(&path(&vault.app, &name), sealed.into()).await;
        vault.counted("write", uploaded.map_err(|error| archive.error(&error)))?;

        let pointer = Pointer { object: name.clone(), key: Bytes::copy_from_slice(&key) };
        let value = with_first_byte(POINTER, &pointer);
        writes.push(Write::DeleteRange { range: keys.history() });
        writes.push(Write::Put { key: keys.batch(0), value, expires_at: None });
        writes.push(put(keys.record.clone(), &record));
        let body = async |tx: Tx| {
            let found = tx.get(&INSTANCES, &keys.pair()).await?;
            // However the transaction comes to run again, it must not discard the object after its own commit.
            if found.as_ref().is_some_and(|(found, _)| found.archived == record.archived) {
                return Ok(true);
            }
            let is_unchanged = found.is_some_and(|(_, stored)| stored.revision == revision);
            let is_in_time = self.space.now() < began.plus(ATTEMPT_MAX)
                && tx.get_raw(&abandoned).await?.is_some();
            tx.making_room();
            tx.write(Write::Delete { key: abandoned.clone() });
            if is_unchanged && is_in_time {
                writes.iter().for_each(|write| tx.write(write.clone()));
            } else {
                tx.put(&DISCARDED, &(vault.app.clone(), 0, name.clone()), &Mark {}, None);
            }
            Ok::<_, TransactError<StoreFault>>(is_unchanged && is_in_time)
        };
        let deadline = Deadline::after(&**self.world(), COMMIT_WITHIN);
        Ok(self.space.transact(deadline, body).await.map_err(TransactError::into_error)?.0)
    }

    /// `None` unless the instance has ended and is not archived.
    async fn prepare_attempt(
        &self,
        keys: &Keys,
        name: &str,
    ) -> Result<Option<Attempt>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let Some(stored) = snapshot.get(&keys.record).await? else { return Ok(None) };
        let mut record = INSTANCES.decode(stored.bytes)?;
        if !record.has_ended() || record.is_archived() {
            return Ok(None);
        }
        Sealed::refuse(record.sealed.as_deref())?;
        let events = history::encoded(&*snapshot, keys).await?;
        let mut writes = Vec::new();
        // Its children are remembered in the store, so that a purge needs no bucket.
        for (origin, child) in family::requested(&*snapshot, keys, &record).await? {
            let is_own = origin.app == keys.app && origin.instance == keys.instance;
            if is_own && family::find(&*snapshot, &origin, &child).await?.is_some() {
                writes.push(put(origin.key(), &child));
            }
        }
        // Without a summary, the cause of a failure would change with the stack trace.
        if record.failure.is_some() && record.summary.is_none() {
            let before = record.indexed();
            record.summarize(&events.iter().map(history::decoded).collect::<Result<Vec<_>, _>>()?);
            writes.extend(keys.index_writes(Some(before), Some(record.indexed())));
        }
        let mut object = Object { events, ..Object::default() };
        let has_details = record.move_details(&mut object);
        let archived = Archived { object: name.to_owned(), has_details };
        record.archived = Some(Box::new(archived));
        Ok(Some(Attempt { record, revision: stored.revision, object, writes }))
    }
}
