//! Reaches the files of a backup, which `engine-local` reads and writes with blocking calls.

use crate::{Error, Generation};
use outrigger_engine_local::Backup;
use std::{io, sync::Arc};

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// The backup whose files are in `generation`.
pub(crate) fn backup_in(generation: &Arc<Generation>) -> Backup {
    Backup::on(generation.clone(), &generation.to_string())
}
