//! [`Lifecycle`]: the role of a block that takes part in an app's start, reload and stop.

use crate::{Components, Host};
use outrigger_calls::Health;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use std::{future::ready, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The stages of an app's life, in their order.
///
/// A block keeps its state for an app in a [part](crate::HostState::part) of that app's host. Futures of different blocks run
/// concurrently. `start`, `withdraw` and the call of `detach` hold the lock on the app's stage, so they must not wait.
pub trait Lifecycle: Sync {
    /// The host is new, and the embedded store is available as `space`. Without a store this is not called.
    ///
    /// A host may be opened only to read a backlog, and then dropped. So this writes nothing, and its tasks end with the host.
    fn open(&self, _host: &Host, _space: &Space) {}

    /// `components` are about to replace those of `host`.
    fn use_components(&self, _host: &Arc<Host>, _components: &Components) {}

    /// The host has new components and a new configuration: before it serves, and after each reload.
    fn reload<'a>(&self, _host: &'a Arc<Host>, _is_attached: bool) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// The app listens, and the store is [on hold](crate::hold). A block may find out here what it needs to serve requests, but
    /// brings the app no work. [`Self::attach`] follows at the release.
    fn attach_on_hold<'a>(&self, _host: &'a Arc<Host>, _health: HealthWatch) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// The app listens. Its readiness waits a few seconds for the future, which is then dropped.
    fn attach<'a>(&self, _host: &'a Arc<Host>, _health: HealthWatch) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// Whether a stop would now lose work that a ready app is expected to get. The app's readiness waits for a minute or so.
    fn is_starting(&self, _host: &Host) -> bool {
        false
    }

    /// Starts the work that calls the app, after [`Self::attach`] of all blocks.
    fn start(&self, _host: &Arc<Host>, _health: HealthWatch) {}

    /// The app's process has ended. It may be attached again.
    fn detach(&self, _host: &Arc<Host>) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// The app is about to stop, and is not attached again. Requests are still served.
    fn withdraw(&self, _host: &Host) {}

    /// Starts no more work, and gives the work in flight `grace` to finish.
    fn drain<'a>(&self, _host: &'a Host, _grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// Whether the app has steps of this block in flight. They may call its actors, so the last host of those waits for them.
    fn has_running_steps(&self, _host: &Host) -> bool {
        false
    }

    /// The listeners are about to close.
    fn close<'a>(&self, _host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// The requests under way have ended, or their time is up. The store is still open.
    fn closed<'a>(&self, _host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }
}

/// The app's health, if it is checked.
pub type HealthWatch = Option<watch::Receiver<Health>>;
