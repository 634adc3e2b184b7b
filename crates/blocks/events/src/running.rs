//! Work that a task has begun and polls in its own `select!` loop, at most one piece of each kind.

use outrigger_kernel::{BoxFuture, Mono};
use std::future::pending;

/// The running piece of one kind of work, if there is one.
pub(crate) type Running<T> = Option<BoxFuture<'static, T>>;

/// Awaits the future in `slot` and empties the slot; pending forever if it is empty.
pub(crate) async fn finished<T>(slot: &mut Running<T>) -> T {
    let Some(work) = slot else { return pending().await };
    let output = work.await;
    *slot = None;
    output
}

/// Awaits the sleep in `timer`; pending forever if there is none.
pub(crate) async fn elapsed(timer: &mut Option<(Mono, BoxFuture<'static, ()>)>) {
    match timer {
        Some((_, sleep)) => sleep.await,
        None => pending().await,
    }
}
