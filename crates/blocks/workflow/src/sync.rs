//! Helpers for the tasks of an engine.

use tokio_util::sync::CancellationToken;

/// Runs `work` until it ends or `stop` is cancelled. If both have happened, `work` is not polled again.
pub(crate) async fn until_stopped(stop: &CancellationToken, work: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = work => {}
    }
}
