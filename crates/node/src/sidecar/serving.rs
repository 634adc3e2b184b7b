//! Serves the ports of a sidecar, with the tasks that last as long as they do.

use super::Sidecar;
use crate::{
    Node,
    listeners::{Listeners, Ports},
    store_readiness,
};
use outrigger_changes::leftovers;
use outrigger_server::{Surface, serve_grpc, serve_http, serve_metrics, watch_outages};
use std::sync::Arc;

impl Sidecar {
    pub(crate) fn serve(&self, node: &Node, listeners: Listeners) {
        let app_id = self.app_id();
        let Ports { http, grpc, .. } = &self.ports;
        let host = || Arc::clone(&self.host);
        let stop = || self.stop.clone();
        let watched = host();
        let stopped = stop();
        self.spawn("outages", async move {
            stopped.run_until_cancelled(Box::pin(watch_outages(Arc::clone(&watched)))).await;
            watched.forget_outages();
        });

        let watching = leftovers::watch(host(), node.store().ok(), self.store.is_some());
        let listing = stop().run_until_cancelled_owned(Box::pin(watching));
        self.spawn("leftovers", async { listing.await.unwrap_or_default() });
        for listener in listeners.http {
            self.spawn("http server", serve_http(host(), Surface::Full, listener, stop()));
        }

        tracing::info!(
            scope = "dapr.runtime.http",
            app_id,
            "HTTP server is running on port {http}"
        );
        for listener in listeners.grpc {
            self.spawn("grpc server", serve_grpc(host(), listener, stop()));
        }

        tracing::info!(
            scope = "dapr.runtime.grpc.api",
            app_id,
            "API gRPC server is running on port {grpc}"
        );
        for listener in listeners.public {
            self.spawn("public http server", serve_http(host(), Surface::Public, listener, stop()));
        }
        for listener in listeners.metrics {
            self.spawn("metrics server", serve_metrics(host(), listener, stop()));
        }
    }

    /// Makes the readiness probe [depend on the store](store_readiness), if the settings ask for that.
    pub(crate) fn follow_store(&self, node: &Node) {
        if !node.settings.is_ready_with_store {
            return;
        }
        let host = Arc::clone(&self.host);
        host.health.set_awaits_store(true);
        let set_ready = move |is_ready: bool| host.health.set_awaits_store(!is_ready);
        let following = store_readiness::follow(Arc::clone(&node.engines), set_ready);
        let following = self.stop.clone().run_until_cancelled_owned(Box::pin(following));
        self.spawn("readiness of the store", async { following.await.unwrap_or_default() });
    }
}
