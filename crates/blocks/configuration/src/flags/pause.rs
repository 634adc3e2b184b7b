//! A roll-out pauses while its flag is switched off, because no step is tested then.
//!
//! The beginning of the pause comes from the flag's history. A field in the document would make the flag unreadable for
//! releases that do not know the field, and they would miss that it is switched off.

use super::{Document, rollout::Rollout};
use crate::{GetError, Store, Version, limits::HISTORY_MAX};
use outrigger_kernel::Wall;

/// Since when the stored flag `name` has been switched off with this roll-out. `None` if the flag is enabled, or if the
/// roll-out is stopped or is not the stored one.
pub(crate) async fn paused_since(
    store: &Store,
    name: &str,
    rollout: &Rollout,
) -> Result<Option<Wall>, GetError> {
    if rollout.started.is_none() || rollout.stopped.is_some() {
        return Ok(None);
    }
    // A history can be large, and the current version usually settles the question.
    let current = store.history(name, 1).await?;
    if !current.iter().any(|version| pauses(version, rollout)) {
        return Ok(None);
    }
    let limit = usize::try_from(HISTORY_MAX).unwrap_or(usize::MAX);
    let versions = store.history(name, limit).await?;
    let earliest = versions.iter().take_while(|version| pauses(version, rollout)).last();
    Ok(earliest.map(|version| version.at))
}

/// Whether `version` is of a flag that is switched off and has `rollout`.
pub(super) fn pauses(version: &Version, rollout: &Rollout) -> bool {
    let Some(Ok(document)) = version.value.as_deref().map(Document::parse) else { return false };
    !document.enabled && document.rollout.is_some_and(|stored| stored.started == rollout.started)
}
