//! When an input binding leaves its messages to the other instances of its app.

use outrigger_bindings::Handler;
use outrigger_kernel::{Deadline, World, within};
use std::time::Duration;

/// How long a binding keeps its share for an app that may only be restarting.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10);

/// Waits until the app has been unavailable for [`UNREACHABLE_MAX`].
pub(crate) async fn until_gone(world: &dyn World, handler: &dyn Handler) {
    loop {
        handler.until_unready().await;
        let due = Deadline::after(world, UNREACHABLE_MAX);
        if within(world, due, handler.until_ready()).await.is_err() {
            return;
        }
    }
}
