//! How callers see the app: its entry in the registry, and its weight in the directory.

use super::{Sidecar, State};
use outrigger_coordination::App;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

impl Sidecar {
    /// The app's registry entry; `None` once it is draining.
    pub(crate) fn listing(&self) -> Option<App> {
        let state = self.state();
        if state.leaving {
            return None;
        }

        let channel = self.settings.channel.as_ref();
        let callable = channel.filter(|channel| state.attached || channel.port.is_some());
        let mut profile = self.host.metadata.profile().borrow().clone();
        profile.ready &= state.is_app_healthy();
        profile.weight = self.weight();
        Some(App {
            lacks_metrics: self.ports().metrics.is_none(),
            profile,
            id: self.settings.id.clone(),
            namespace: self.settings.namespace.clone(),
            protocol: callable.map(|channel| channel.protocol.clone()),
        })
    }

    /// Applies the weight and readiness from the app's profile to the routing of calls.
    pub(crate) fn apply_profile(&self) {
        if let Some(channel) = &self.channel {
            let profile = self.host.metadata.profile();
            let profile = profile.borrow();
            channel.set_ready(profile.ready);
            channel.set_unready(&profile.unready);
            channel.set_version(&profile.version);
        }
        self.apply_weight(&self.state());
    }

    pub(super) fn apply_weight(&self, state: &State) {
        self.host.directory.set_weight(&state.registration, self.weight());
    }

    /// The app's share of the calls. A pod that is not ready has none, but stays callable as a last resort: its probe may depend
    /// on a call, and nobody reports that it has become ready while the controller is down.
    fn weight(&self) -> u32 {
        let is_pod_ready = self.is_pod_ready.as_ref().is_none_or(|is_ready| *is_ready.borrow());
        if is_pod_ready { self.host.metadata.profile().borrow().weight } else { 0 }
    }

    pub(crate) fn follow_profile(self: &Arc<Self>) {
        let profile = self.host.metadata.profile();
        self.spawn(
            "app profile",
            publish_profile(Arc::downgrade(self), profile, self.stop.clone()),
        );
        if let Some(readiness) = self.is_pod_ready.clone() {
            self.spawn(
                "pod readiness",
                publish_profile(Arc::downgrade(self), readiness, self.stop.clone()),
            );
        }
    }

    /// Signals that the app's registry entry has changed.
    pub(crate) fn announce(&self) {
        self.registered.send_modify(|number| *number += 1);
        if let Some(changed) = &self.changed {
            changed.notify_one();
        }
    }
}

/// Applies the app's profile and notifies other runtimes whenever `source` changes.
async fn publish_profile<T: Send + Sync>(
    sidecar: Weak<Sidecar>,
    mut source: watch::Receiver<T>,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = source.changed() => if changed.is_err() { return },
        }
        let Some(sidecar) = sidecar.upgrade() else { return };
        sidecar.apply_profile();
        sidecar.announce();
    }
}
