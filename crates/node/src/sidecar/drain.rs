//! One sidecar's part in the steps of a shutdown.

use super::Sidecar;
use crate::BLOCKS;
use futures_util::future::join_all;
use std::time::Duration;

impl Sidecar {
    /// Makes the app unready, and starts no more jobs and binding events. Calls that arrive are still served.
    pub(crate) fn withdraw(&self) {
        let mut state = self.state();
        state.leaving = true;
        BLOCKS.lifecycle().for_each(|block| block.withdraw(&self.host));
        self.host.health.set_ready(false);
        drop(state);
        self.announce();
    }

    /// The same, and new calls go to other instances or wait for one.
    pub(crate) fn leave(&self) {
        self.withdraw();
        let app = &self.settings.id;
        let namespace = &self.settings.namespace;
        self.state().registration = self.host.directory.register_leaving(app, namespace);
        self.announce();
    }

    /// Stops new deliveries to the app, and lets the ones in flight finish within `grace`.
    pub(crate) async fn stop_intake(&self, grace: Duration) {
        join_all(BLOCKS.lifecycle().map(|block| block.drain(&self.host, grace))).await;
    }

    /// The number of calls to the app that are in flight.
    pub(crate) fn calls(&self) -> usize {
        self.channel.as_ref().map_or(0, |channel| channel.calls())
    }

    pub(crate) async fn close(&self) {
        self.state().health = None;
        self.host.health.set_outbound_ready(false);
        join_all(BLOCKS.lifecycle().map(|block| block.close(&self.host))).await;
        self.stop.cancel();
        self.serving.close();
        self.serving.wait().await;
    }

    /// The last step, after [`Sidecar::close`] has ended or was given up.
    pub(crate) async fn closed(&self) {
        join_all(BLOCKS.lifecycle().map(|block| block.closed(&self.host))).await;
    }
}
