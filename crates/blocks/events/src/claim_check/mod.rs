//! Claim check: a large payload is kept in a blob store, and its message carries a reference.
//!
//! ```text
//!   publish:  commit the blob's name --> upload --> commit the message and a referrer
//!   deliver:  download --> verify --> consumer
//!   collect:  no referrer leads to a message any more --> delete the blob, then its name
//! ```
//!
//! A message is copied when it becomes due, fails, becomes a dead letter or is redriven. Every commit that writes a copy
//! adds its [`referrers`]; commits that delete messages need not know of blobs.

pub(crate) mod collector;
pub(crate) mod granted;

use crate::{
    Consumer, Delivery, PublishError, Verdict,
    broker::Shared,
    consumers::deliver_until,
    dead_letter::without_expiration,
    tables::{BLOBS, Blob, REFERRERS, Referrer, Upload, blob_in_row},
};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::{Record, Write};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_64;

/// Most concurrent requests to the blob store for one publish, delivery or collection.
const CONCURRENCY: usize = 8;
/// How long the uploads of one publish may take.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The pause before a delivery is repeated that found the blob store unavailable.
const UNAVAILABLE_PAUSE: Duration = Duration::from_secs(2);

/// Stores immutable blobs. Names are hexadecimal digits; errors are messages without secrets.
pub trait BlobStore: fmt::Debug + Send + Sync + 'static {
    /// Stores a new blob durably.
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), String>>;

    /// Reads a blob; `None` if it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, String>>;

    /// Deletes a blob, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), String>>;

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

/// What the apps of this process have set for one broker.
#[derive(Default)]
pub(crate) struct ClaimChecks {
    /// The store that was named last. It stays when no app names it any more, so that its payloads can still be read.
    store: Option<Arc<dyn BlobStore>>,
    /// By app.
    thresholds: BTreeMap<String, usize>,
    grants: Option<Arc<dyn granted::TopicGrants>>,
}

impl ClaimChecks {
    pub(crate) fn set(&mut self, app: &str, settings: Option<ClaimCheck>) {
        self.thresholds.remove(app);
        if let Some(ClaimCheck { store, threshold_bytes }) = settings {
            self.store = Some(store);
            self.thresholds.insert(app.to_owned(), threshold_bytes);
        }
    }

    /// Payloads of more bytes are uploaded; `None` if none are.
    pub(crate) fn threshold_bytes(&self) -> Option<usize> {
        self.thresholds.values().min().copied()
    }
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

    /// Downloads and verifies the payload.
    pub(crate) async fn download(&self, shared: &Shared) -> Result<Bytes, BlobError> {
        let data = store(shared)?.get(&self.name).await.map_err(BlobError::Unavailable)?;
        let intact = data.filter(|data| xxh3_64(data) == self.checksum);
        intact.ok_or_else(|| BlobError::Lost(self.name.clone()))
    }
}

fn store(shared: &Shared) -> Result<Arc<dyn BlobStore>, BlobError> {
    let store = shared.claim_checks().store.clone();
    store.ok_or_else(|| BlobError::Unavailable("this runtime has none configured".to_owned()))
}

/// Uploads payloads by name. The names are committed first, so that the collector finds the blobs of a failed publish.
pub(crate) async fn upload(
    shared: &Shared,
    payloads: &[(String, Bytes)],
    deadline: Deadline,
) -> Result<(), PublishError> {
    let location = store(shared).map(|it| it.location()).unwrap_or_default();
    let value = Upload { started_at_ms: shared.space.now().0, location }.encode_record();
    let names = payloads.iter().map(|(name, _)| {
        let key = BLOBS.key(&(shared.name.to_string(), name.clone()));
        Write::Put { key, value: value.clone(), expires_at: None }
    });
    let names = names.collect();
    let failed = |why: String| PublishError::Unavailable(format!("claim check: {why}"));
    let uploads = async {
        let store = store(shared).map_err(|error| failed(error.to_string()))?;
        shared.space.write(names).await?;
        for chunk in payloads.chunks(CONCURRENCY) {
            let puts = chunk.iter().map(|(name, data)| store.put(name, data.clone()));
            try_join_all(puts).await.map_err(failed)?;
        }
        Ok(())
    };
    let world = &**shared.space.world();
    let deadline = deadline.earliest(Deadline::after(world, UPLOAD_TIMEOUT));
    within(world, deadline, uploads).await.map_err(|elapsed| failed(elapsed.to_string()))?
}

/// A referrer for each message among `writes` that has a blob. They must be the next stamped writes of the same commit.
pub(crate) fn referrers(writes: &[Write]) -> Vec<Write> {
    let mut referrers = Vec::new();
    let mut distance = 0;
    // Backwards, so that the distance between a message and its referrer only grows.
    for write in writes.iter().rev() {
        let (key, value, before) = match write {
            Write::Put { key, value, .. } => (key, value, None),
            Write::PutStamped { prefix, value, .. } => {
                distance += 1;
                (prefix, value, Some(distance))
            }
            _ => continue,
        };
        if let Some(blob) = blob_in_row(key, value) {
            distance += 1;
            referrers.push(Write::PutStamped {
                prefix: REFERRERS.start_with(&(blob.name,)),
                suffix: Bytes::new(),
                value: Referrer { key: key.clone(), before }.encode_record(),
                expires_at: None,
            });
        }
    }
    referrers
}

/// The payload of one delivery.
pub(crate) struct Download {
    pub(crate) blob: Blob,
    /// See [`crate::tables::Message::was_given_up`].
    pub(crate) was_given_up: bool,
}

/// Downloads the payloads of one batch, and then delivers it.
pub(crate) struct Downloader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) consumer: Arc<dyn Consumer>,
    /// By index in the batch, ascending.
    pub(crate) blobs: Vec<(usize, Download)>,
}

impl Downloader {
    async fn fill(&self, batch: &mut [Delivery]) -> Result<(), (usize, Verdict)> {
        for chunk in self.blobs.chunks(CONCURRENCY) {
            let downloads = chunk.iter().map(|(_, one)| one.blob.download(&self.shared));
            for (data, (index, one)) in join_all(downloads).await.into_iter().zip(chunk) {
                let delivery = &mut batch[*index];
                match data {
                    Ok(data) if one.was_given_up => delivery.data = without_expiration(data),
                    Ok(data) => delivery.data = data,
                    Err(error) => return Err((*index, self.verdict(delivery, error).await)),
                }
            }
        }
        Ok(())
    }

    /// The verdict after a failed download. An outage of the blob store does not count as an attempt.
    async fn verdict(&self, delivery: &Delivery, error: BlobError) -> Verdict {
        tracing::warn!(topic = %delivery.topic, id = delivery.id, %error, "an event cannot be delivered");
        if matches!(error, BlobError::Lost(_)) {
            return Verdict::retry(error.to_string());
        }
        let world = self.shared.space.world();
        world.sleep(UNAVAILABLE_PAUSE.min(delivery.deadline.remaining(world.mono()) / 2)).await;
        Verdict::Release
    }
}

impl Consumer for Downloader {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let failure = self.fill(&mut batch).await.err();
            deliver_until(batch, failure, |batch| self.consumer.deliver(batch)).await
        })
    }
}
