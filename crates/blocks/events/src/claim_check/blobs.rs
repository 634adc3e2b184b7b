//! The blob store of a broker: its interface, what the apps have configured, and uploads and downloads.

use crate::{
    connector::ConnectorError,
    error::PublishError,
    tables::{BLOBS, Blob, Upload},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, World, within};
use outrigger_keyspace::{Record, Space, StoreFault, Write};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64;

/// Most concurrent requests to the blob store for one publish, delivery or collection.
pub(super) const CONCURRENCY: usize = 8;
/// How long the uploads of one publish may take.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Stores immutable blobs. Names are hexadecimal digits.
pub trait BlobStore: fmt::Debug + Send + Sync + 'static {
    /// Stores a new blob durably.
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), ConnectorError>>;

    /// Reads a blob; `None` if it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, ConnectorError>>;

    /// Deletes a blob, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ConnectorError>>;

    /// The folder or URL at which a backup finds the blobs; empty if there is none.
    fn location(&self) -> String {
        String::new()
    }
}

/// Where a broker keeps large payloads.
#[derive(Clone, Debug)]
pub struct ClaimCheck {
    /// The blob store.
    pub store: Arc<dyn BlobStore>,
    /// Payloads of more bytes go there.
    pub threshold_bytes: usize,
}

/// Knows which topics other namespaces receive.
pub trait TopicGrants: Send + Sync + 'static {
    /// The granted topics of `broker`.
    fn topics_of<'a>(
        &'a self,
        broker: &'a str,
    ) -> BoxFuture<'a, Result<BTreeSet<String>, StoreFault>>;
}

/// Why a payload could not be read from the blob store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// Trying again may help.
    #[error("the claim check store is unavailable: {0}")]
    Unavailable(String),
    /// The blob of this name is missing or fails its checksum.
    #[error("the payload {0} is missing from the claim check store, or damaged")]
    Lost(String),
}

impl Blob {
    /// A reference to `data`, under a new name.
    pub(crate) fn new(world: &dyn World, data: &[u8]) -> Self {
        let name = format!("{:016x}{:016x}", world.random(), world.random());
        Self { name, bytes: data.len() as u64, checksum: xxh3_64(data) }
    }
}

/// The large payloads of one broker.
pub(crate) struct ClaimChecks {
    pub(super) space: Space,
    pub(super) broker: Arc<str>,
    configured: Mutex<BlobSettings>,
}

/// What the apps of this process have set.
#[derive(Default)]
struct BlobSettings {
    /// The store that was named last. It stays when no app names it any more, so that its payloads can still be read.
    store: Option<Arc<dyn BlobStore>>,
    thresholds: BTreeMap<StorageName, usize>,
    grants: Option<Arc<dyn TopicGrants>>,
}

impl ClaimChecks {
    pub(crate) fn new(space: Space, broker: Arc<str>) -> Self {
        Self { space, broker, configured: Mutex::default() }
    }

    pub(crate) fn set(&self, app: &StorageName, settings: Option<ClaimCheck>) {
        let mut configured = self.configured.lock();
        configured.thresholds.remove(app);
        if let Some(ClaimCheck { store, threshold_bytes }) = settings {
            configured.store = Some(store);
            configured.thresholds.insert(app.clone(), threshold_bytes);
        }
    }

    pub(crate) fn set_grants(&self, grants: Arc<dyn TopicGrants>) {
        self.configured.lock().grants = Some(grants);
    }

    /// Payloads of more bytes are uploaded; `None` if none are.
    pub(crate) fn threshold_bytes(&self) -> Option<usize> {
        self.configured.lock().thresholds.values().min().copied()
    }

    /// The topics whose payloads are never uploaded; see `granted.rs`.
    pub(crate) async fn granted_topics(&self) -> Result<BTreeSet<String>, StoreFault> {
        let grants = self.configured.lock().grants.clone();
        match grants {
            Some(grants) => grants.topics_of(&self.broker).await,
            None => Ok(BTreeSet::new()),
        }
    }

    /// Uploads payloads by name. The names are committed first, so that the collector finds the blobs of a failed publish.
    pub(crate) async fn upload(
        &self,
        payloads: &[(String, Bytes)],
        deadline: Deadline,
    ) -> Result<(), PublishError> {
        let location = self.store().map(|store| store.location()).unwrap_or_default();
        let value = Upload { started_at_ms: self.space.now().0, location }.encode_record();
        let names = payloads.iter().map(|(name, _)| {
            let key = BLOBS.key(&(self.broker.to_string(), name.clone()));
            Write::Put { key, value: value.clone(), expires_at: None }
        });
        let names = names.collect();
        let failed = |why: String| PublishError::Unavailable(format!("claim check: {why}"));
        let uploads = async {
            let store = self.store().map_err(|error| failed(error.to_string()))?;
            self.space.write(names).await?;
            for chunk in payloads.chunks(CONCURRENCY) {
                let puts = chunk.iter().map(|(name, data)| store.put(name, data.clone()));
                try_join_all(puts).await.map_err(|error| failed(error.to_string()))?;
            }
            Ok(())
        };

        let world = &**self.space.world();
        let deadline = deadline.earliest(Deadline::after(world, UPLOAD_TIMEOUT));
        within(world, deadline, uploads).await.map_err(|elapsed| failed(elapsed.to_string()))?
    }

    /// Downloads and verifies a payload.
    pub(crate) async fn download(&self, blob: &Blob) -> Result<Bytes, BlobError> {
        let data = self
            .store()?
            .get(&blob.name)
            .await
            .map_err(|error| BlobError::Unavailable(error.to_string()))?;
        let intact = data.filter(|data| xxh3_64(data) == blob.checksum);
        intact.ok_or_else(|| BlobError::Lost(blob.name.clone()))
    }

    pub(super) fn store(&self) -> Result<Arc<dyn BlobStore>, BlobError> {
        let store = self.configured.lock().store.clone();
        store.ok_or_else(|| BlobError::Unavailable("this runtime has none configured".to_owned()))
    }
}
