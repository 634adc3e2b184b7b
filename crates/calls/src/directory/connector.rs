//! [`PeerConnector`]: turns the endpoints that name resolution finds into channels.

use crate::{AppChannel, CallError, discovery::Endpoint};
use outrigger_kernel::BoxFuture;
use std::{fmt, sync::Arc};

/// Makes channels to apps on other hosts. Discovery finds the address of their runtime; the connector handles the
/// protocol and mutual authentication.
pub trait PeerConnector: fmt::Debug + Send + Sync {
    /// Makes a channel to the app `app_id` of `namespace` through the runtime at `endpoint`.
    ///
    /// Called once for an endpoint; the channel is kept while the endpoint is in the set, and is then dropped. Called
    /// again after a pause if it failed. It may talk to the other runtime first, for example to learn the app's
    /// protocol: it runs in the background, for a few seconds at most.
    ///
    /// # Errors
    /// Any; callers see the error when no endpoint of the app has a channel.
    fn connect<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Arc<AppChannel>, CallError>>;
}
