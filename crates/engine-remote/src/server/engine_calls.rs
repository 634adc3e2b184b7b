//! What a request does at the engine. A follower that has become the holder does the same for its own unfinished calls.

use crate::{limits::REMEMBERED_COMMITS, wire::Commit};
use outrigger_keyspace::{CommitError, Committed, KeySpace, Level, ReadError};
use std::sync::Arc;

/// Commits. A commit that may have been sent before is accepted only if the engine is certain to still remember its id.
pub(crate) async fn commit(
    engine: &dyn KeySpace,
    Commit { resent, transaction }: Commit,
) -> Result<Committed, CommitError> {
    if let Some(known_revision) = resent {
        // Not a local read: a node of a cluster may be far behind.
        let latest = engine.snapshot(Level::Linearizable).await.map(|snapshot| snapshot.revision());
        let latest = latest.map_err(|error| CommitError::Unknown(error.to_string()))?;
        if latest.saturating_sub(known_revision) > REMEMBERED_COMMITS {
            let why = "the connection broke during the commit, and too many commits have followed to look it up";
            return Err(CommitError::Unknown(why.to_owned()));
        }
    }
    engine.commit(Arc::unwrap_or_clone(transaction)).await
}

/// The last revision that readers see.
pub(crate) async fn revision_of(engine: &dyn KeySpace) -> Result<u64, ReadError> {
    Ok(engine.snapshot(Level::Local).await?.revision())
}
