//! The periodic health check of the app, over HTTP or gRPC, with its metrics.

use crate::{calls::app_grpc, host::Host};
use outrigger_calls::{AppHealth, Probe, ProbeSettings, http_probe};
use std::sync::Arc;

/// Starts the app's health check; `None` if the settings have none. Dropping the result stops the check.
///
/// The app is unhealthy until its first successful probe. While it is, calls to it are refused, and subscriptions that
/// watch its health ([`AppHealth::subscribe`]) are paused.
#[must_use]
pub fn watch_app(host: &Arc<Host>) -> Option<AppHealth> {
    let check = host.settings.app.health.as_ref()?;
    let channel = host.app.as_ref()?;
    let settings = ProbeSettings {
        interval: check.interval,
        timeout: check.timeout,
        threshold: check.threshold,
    };
    let probe: Probe = if host.settings.app.is_grpc() {
        let channel = Arc::clone(channel);
        Box::new(move |deadline| {
            let channel = Arc::clone(&channel);
            Box::pin(async move { app_grpc::probe(&channel, deadline).await })
        })
    } else {
        let slash = if check.path.starts_with('/') { "" } else { "/" };
        http_probe(channel, format!("{slash}{}", check.path))
    };
    let counting = Arc::clone(host);
    let counted = Box::new(move |deadline| {
        let (host, result) = (Arc::clone(&counting), probe(deadline));
        Box::pin(async move {
            let started = host.world.mono();
            let result = result.await;
            host.metrics.probed(result.is_ok(), host.world.mono().since(started));
            result
        }) as _
    });
    Some(AppHealth::start(channel, counted, settings, &host.world))
}
