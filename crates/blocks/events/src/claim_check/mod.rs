//! Claim check: a large payload is kept in a blob store, and its message carries a reference.
//!
//! ```text
//!   publish:  commit the blob's name --> upload --> commit the message and a referrer
//!   deliver:  download --> verify --> consumer
//!   collect:  no referrer leads to a message any more --> delete the blob, then its name
//! ```
//!
//! A message is copied when it becomes due, fails, becomes a dead letter or is redriven. Every commit that writes a copy
//! adds its [`referrers`](crate::writes::referrers); commits that delete messages need not know of blobs.

mod blobs;
pub(crate) mod collector;
pub(crate) mod granted;

pub(crate) use blobs::ClaimChecks;
pub use blobs::{BlobError, BlobStore, ClaimCheck, TopicGrants};

use crate::{
    consumer::{Consumer, Delivery, Verdict, deliver_until},
    dead_letter::without_expiration,
    tables::Blob,
};
use blobs::CONCURRENCY;
use futures_util::future::join_all;
use outrigger_kernel::BoxFuture;
use std::{sync::Arc, time::Duration};

/// The pause before a delivery is repeated that found the blob store unavailable.
const UNAVAILABLE_PAUSE: Duration = Duration::from_secs(2);

/// The payload of one delivery.
pub(crate) struct Download {
    pub(crate) blob: Blob,
    /// See [`crate::tables::Message::was_given_up`].
    pub(crate) was_given_up: bool,
}

/// Downloads the payloads of one batch, and then delivers it.
pub(crate) struct Downloader {
    pub(crate) claim_checks: Arc<ClaimChecks>,
    pub(crate) consumer: Arc<dyn Consumer>,
    /// By index in the batch, ascending.
    pub(crate) blobs: Vec<(usize, Download)>,
}

impl Downloader {
    async fn fill(&self, batch: &mut [Delivery]) -> Result<(), (usize, Verdict)> {
        for chunk in self.blobs.chunks(CONCURRENCY) {
            let downloads =
                chunk.iter().map(|(_, download)| self.claim_checks.download(&download.blob));
            for (data, (index, download)) in join_all(downloads).await.into_iter().zip(chunk) {
                let delivery = &mut batch[*index];
                match data {
                    Ok(data) if download.was_given_up => delivery.data = without_expiration(data),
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
        let world = self.claim_checks.space.world();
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
