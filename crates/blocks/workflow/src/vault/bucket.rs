//! The bucket of the archive: its objects, the rows that point to them, and what has failed lately.
//!
//! A row with a [`Pointer`] stands for a whole history. The view replaces it by the object when it is read.

use super::{
    component::{Archive, Storage},
    error::{VaultError, reason},
    sealing::with_first_byte,
};
use crate::{
    metrics,
    record::{Instance, Sealed},
    tables::{Keys, Mark, put},
};
use bytes::Bytes;
use object_store::{ObjectStoreExt, PutPayload, path::Path};
use outrigger_cipher::EncryptionKey;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Corrupt, Level, Record, Snapshot, Space, StoreFault, Table};
use outrigger_server::metrics::AppMetrics;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// The apps whose bucket has a [`MARKER`].
const IN_USE: Table<(StorageName,), Mark> = Table::new(0x0662);

/// The first byte of a [`Pointer`]. No protocol buffer begins with it, so a release without archives takes no empty history from it.
const POINTER: u8 = 1;
/// An empty object beside an app's histories, by which a runtime knows that it has the same bucket or folder as the others.
const MARKER: &str = "archive";
/// An output and a stack trace up to this size stay in the record.
const DETAILS_BYTES_MAX: usize = 256;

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
pub(crate) struct Object {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) events: Vec<Bytes>,
    #[prost(string, optional, tag = "55")]
    pub(crate) output: Option<String>,
    #[prost(string, optional, tag = "56")]
    pub(crate) stack_trace: Option<String>,
}

/// The value of the row that stands for `object`, which is encrypted with `key`.
pub(crate) fn pointer_to(object: &str, key: &[u8]) -> Bytes {
    let pointer = Pointer { object: object.to_owned(), key: Bytes::copy_from_slice(key) };
    with_first_byte(POINTER, &pointer)
}

pub(super) fn is_pointer(value: &[u8]) -> bool {
    value.first() == Some(&POINTER)
}

impl Instance {
    /// Its output.
    ///
    /// # Errors
    /// If this copy of the record lacks it, since it is encrypted or in the archive. [`Workflows::get`](crate::Workflows::get) fetches it.
    pub fn whole_output(&self) -> Result<Option<&str>, StoreFault> {
        Sealed::refuse(self.sealed.as_deref())?;
        if self.archived.as_ref().is_some_and(|archived| archived.has_details) {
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
        if self.archived.as_ref().is_none_or(|archived| !archived.has_details) {
            return Ok(());
        }

        let value = snapshot.get(&keys.batch(0)).await?;
        let value = value.ok_or(Corrupt("an archived workflow has no pointer"))?;
        let object = Object::decode_record(value.bytes)?;
        self.output = object.output;
        if let Some(failure) = &mut self.failure {
            failure.stack_trace = object.stack_trace;
        }
        if let Some(archived) = &mut self.archived {
            archived.has_details = false;
        }
        Ok(())
    }

    /// Moves its output and its stack trace into `object`, if they are large. Returns whether they were.
    pub(crate) fn move_details(&mut self, object: &mut Object) -> bool {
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

fn path(app: &StorageName, object: &str) -> Path {
    format!("{app}/{object}").into()
}

impl Archive {
    fn error(&self, error: &object_store::Error) -> VaultError {
        VaultError::Archive(format!("{}: {error}", self.location))
    }
}

/// The two things that the task does, and the reads of any process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ArchiveTask {
    Archiving,
    Deleting,
    Reading,
}

/// The archive of one app, as one process uses it.
pub(crate) struct Bucket {
    /// The rows as they are stored.
    stored: Space,
    app: StorageName,
    storage: watch::Receiver<Arc<Storage>>,
    /// Since when and why each task of the archive fails.
    pub(super) failures: Mutex<BTreeMap<ArchiveTask, (Wall, String)>>,
    pub(crate) metrics: OnceLock<AppMetrics>,
}

impl Bucket {
    pub(super) fn new(
        stored: Space,
        app: &StorageName,
        storage: watch::Receiver<Arc<Storage>>,
    ) -> Self {
        Self {
            stored,
            app: app.clone(),
            storage,
            failures: Mutex::default(),
            metrics: OnceLock::new(),
        }
    }

    pub(crate) fn archive(&self) -> Result<Archive, VaultError> {
        let archive = self.storage.borrow().archive.clone();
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

    /// Writes an object of the app.
    pub(crate) async fn upload(
        &self,
        archive: &Archive,
        object: &str,
        content: PutPayload,
    ) -> Result<(), VaultError> {
        let uploaded = archive.objects.put(&path(&self.app, object), content).await;
        self.counted("write", uploaded.map(drop).map_err(|error| archive.error(&error)))
    }

    /// The content of the object that `pointer`, a row of `app`, stands for.
    pub(super) async fn fetch(
        &self,
        app: &StorageName,
        pointer: &Bytes,
    ) -> Result<Bytes, VaultError> {
        let Pointer { object, key } = Pointer::decode_record(pointer.slice(1..))?;
        let archive = self.archive()?;
        let reading = async { archive.objects.get(&path(app, &object)).await?.bytes().await };
        let sealed = self.counted("read", reading.await.map_err(|error| archive.error(&error)));
        let sealed = sealed.inspect_err(|error| self.note_failed_read(error))?;
        let content = EncryptionKey::from_bytes("", &key).and_then(|key| key.open(&sealed));
        content.ok_or_else(|| VaultError::Archive(format!("the object {app}/{object} is damaged")))
    }

    /// Deletes an object of the app, if it exists.
    pub(crate) async fn delete(&self, archive: &Archive, object: &str) -> Result<(), VaultError> {
        let deleted = match archive.objects.delete(&path(&self.app, object)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(archive.error(&error)),
        };
        self.counted("delete", deleted)
    }

    /// The archive, if it is the one that the app has used before.
    ///
    /// In another, such as a folder that not all runtimes share, histories would be lost and deletions would miss their objects.
    pub(crate) async fn checked_archive(&self) -> Result<Archive, StoreFault> {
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

    /// Records that a history could not be read. Other reads may work meanwhile, so only time makes that obsolete.
    fn note_failed_read(&self, error: &VaultError) {
        let failure = (self.stored.world().wall(), error.to_string());
        self.failures.lock().insert(ArchiveTask::Reading, failure);
    }

    /// Records how a round of `task` has ended.
    pub(crate) fn note(&self, task: ArchiveTask, failure: Option<StoreFault>) {
        let mut failures = self.failures.lock();
        let before = failures.remove(&task);
        let Some(failure) = failure else { return };
        if before.is_none() {
            tracing::warn!(
                app = self.app.as_str(),
                ?task,
                error = reason(&failure),
                "the archive of workflows failed; retrying"
            );
        }
        let since = before.map_or_else(|| self.stored.world().wall(), |(since, _)| since);
        failures.insert(task, (since, reason(&failure)));
    }

    pub(crate) fn forget_failures(&self) {
        self.failures.lock().clear();
    }
}
