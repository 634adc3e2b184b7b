//! A timer that may not be set, as a branch of `select!`.

use outrigger_kernel::BoxFuture;
use std::future::pending;

/// Waits for `timer` and clears it; never returns if there is no timer.
pub(super) async fn finished(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(running) => running.await,
        None => return pending().await,
    }
    *timer = None;
}
