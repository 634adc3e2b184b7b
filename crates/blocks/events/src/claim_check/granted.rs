//! Topics that are granted to another namespace keep their payloads in the store.
//!
//! The store copies their messages to the receiver, who can neither read the sender's blobs nor keep them from being deleted.

use super::blobs::{BlobError, ClaimChecks};
use crate::{
    dead_letter::without_expiration,
    tables::{Blob, Message, blob_in_row},
    topic_log::appended_topic,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Record, Write};
use outrigger_work::until_done;
use std::time::Duration;

/// How long a download may take, plus a second for each [`SLOW_BYTES_PER_SECOND`]. The group's acknowledgements wait meanwhile.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(5);
const SLOW_BYTES_PER_SECOND: u64 = 1 << 20;

/// A stored message that is appended to `topic`, and whose payload is in `blob`.
struct OffloadedMessage<'a> {
    topic: String,
    blob: Blob,
    stored: &'a mut Bytes,
}

impl<'a> OffloadedMessage<'a> {
    fn of(write: &'a mut Write) -> Option<Self> {
        let Write::PutStamped { prefix, value, .. } = write else { return None };
        let blob = blob_in_row(prefix, value)?;
        Some(Self { topic: appended_topic(prefix, value)?, blob, stored: value })
    }

    async fn inline(self, claim_checks: &ClaimChecks) -> Result<(), BlobError> {
        let world = &**claim_checks.space.world();
        let time = DOWNLOAD_TIMEOUT + Duration::from_secs(self.blob.bytes / SLOW_BYTES_PER_SECOND);
        let download =
            within(world, Deadline::after(world, time), claim_checks.download(&self.blob));
        let data = download.await.map_err(|late| BlobError::Unavailable(late.to_string()))??;
        let message = Message::decode_record(self.stored.clone())
            .map_err(|_| BlobError::Lost(self.blob.name))?;
        *self.stored =
            Message { data: without_expiration(data), blob: None, ..message }.encode_record();
        Ok(())
    }
}

/// Puts their payloads back into the dead letters that `writes` append to granted topics.
///
/// A letter whose download fails keeps its claim check, and the store counts its copy as missed. To wait for the blob store would
/// hold up all verdicts of the group.
pub(crate) async fn inline_dead_letters(claim_checks: &ClaimChecks, writes: &mut [Write]) {
    let mut letters = Vec::from_iter(writes.iter_mut().filter_map(OffloadedMessage::of));
    if letters.is_empty() {
        return;
    }

    let granted =
        until_done(&**claim_checks.space.world(), "dead letters", || claim_checks.granted_topics())
            .await;
    letters.retain(|letter| granted.contains(&letter.topic));
    for letter in letters {
        let Err(error) = letter.inline(claim_checks).await else { continue };
        tracing::warn!(%error, "a dead letter is stored, but not copied to other namespaces");
        if matches!(error, BlobError::Unavailable(_)) {
            return;
        }
    }
}
