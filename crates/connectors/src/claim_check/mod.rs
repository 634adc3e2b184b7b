//! Blob stores for the large payloads of a broker: a folder, or a bucket behind the S3 protocol.

mod folder;
mod s3;

use crate::ConnectorContext;
use outrigger_events::{BlobStore, ClaimCheck};
use outrigger_resources::{Issue, Settings, spellings};
use std::{path::Path, sync::Arc};

/// The setting that names the store.
pub const STORE: &str = outrigger_events::api::factory::CLAIM_CHECK_STORE;
const THRESHOLD: &str = "claimCheckThreshold";
const THRESHOLD_BYTES_DEFAULT: u64 = 256 * 1024;

/// The claim check that a broker's `settings` ask for, if any. A relative folder is below `base`.
///
/// # Errors
/// When a setting is missing or malformed, or the folder cannot be created.
pub fn open(
    settings: &Settings<'_>,
    base: &Path,
    context: &ConnectorContext,
) -> Result<Option<ClaimCheck>, Issue> {
    let threshold = settings.text(THRESHOLD).map(spellings::size).transpose();
    let threshold = threshold.map_err(|_| settings.malformed(THRESHOLD, "a size such as 256Ki"))?;
    if settings.text(STORE).is_none() && threshold.is_none() {
        return Ok(None);
    }

    let location = settings.required(STORE)?;
    let store: Arc<dyn BlobStore> = if location.contains("://") {
        Arc::new(s3::Bucket::open(location, settings, context)?)
    } else {
        let folder = folder::Folder::create(&base.join(location));
        Arc::new(folder.map_err(|error| settings.unusable(STORE, &error.to_string()))?)
    };
    let threshold = usize::try_from(threshold.unwrap_or(THRESHOLD_BYTES_DEFAULT));
    Ok(Some(ClaimCheck { store, threshold_bytes: threshold.unwrap_or(usize::MAX) }))
}
