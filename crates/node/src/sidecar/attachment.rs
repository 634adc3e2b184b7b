//! Follows the app as it comes and goes, and decides when its sidecar is ready.

use super::{Sidecar, register};
use crate::BLOCKS;
use futures_util::future::join_all;
use outrigger_calls::{AppHealth, Health};
use outrigger_command::supervise::AppPort;
use outrigger_kernel::{Deadline, within};
use outrigger_server::{AppConnection, HealthWatch, watch_app};
use outrigger_telemetry::logging::NOTICE;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::watch;

/// How long to wait for an app's subscriptions before it counts as ready without them.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it then waits for a block that is starting, and how often that is asked. A rebalance in Kafka can take a minute.
const STARTING_MAX: Duration = Duration::from_secs(90);
const STARTING_POLL: Duration = Duration::from_millis(50);

impl Sidecar {
    /// The port to wait for before the app is reachable. `root` is the id of its process.
    pub fn wanted_port(&self, root: i32) -> AppPort {
        match &self.settings.channel {
            Some(AppConnection { port: Some(port), address, .. }) => {
                AppPort::Known { host: address.clone(), port: *port }
            }
            _ => AppPort::Found { root },
        }
    }

    /// The app listens on `port`: from now on it can be called and gets its events.
    pub fn attach(self: &Arc<Self>, port: u16) {
        let Some(channel) = &self.channel else { return };
        let mut state = self.state();
        if state.leaving {
            return;
        }
        channel.set_port(port);

        let directory = &self.host.directory;
        let id = &self.settings.id;
        let namespace = &self.settings.namespace;
        state.registration = directory.register(id, namespace, Arc::clone(channel));
        if state.health.is_none() {
            state.health = watch_app(&self.host);
            if let Some(health) = &state.health {
                let follow = follow_health(Arc::downgrade(self), health.subscribe());
                drop(self.world.spawn("app verdicts", Box::pin(follow)));
            }
        }
        state.attached = true;
        self.apply_weight(&state);

        let verdicts = state.health.as_ref().map(AppHealth::subscribe);
        drop(state);
        self.announce();
        if self.finds_port() {
            tracing::info!(target: NOTICE, "{} listens on {port}", self.app_id());
        }

        let sidecar = Arc::clone(self);
        let start = async move {
            if let Some(store) = sidecar.held_store() {
                let attached = join_all(
                    BLOCKS
                        .lifecycle()
                        .map(|block| block.attach_on_hold(&sidecar.host, verdicts.clone())),
                );
                let deadline = Deadline::after(&*sidecar.world, SUBSCRIBE_TIMEOUT);
                drop(within(&*sidecar.world, deadline, attached).await);
                sidecar.become_ready();
                store.until_released().await;
            }

            let settled = join_all(
                BLOCKS.lifecycle().map(|block| block.attach(&sidecar.host, verdicts.clone())),
            );

            // An app that does not return its subscriptions still counts as ready.
            let deadline = Deadline::after(&*sidecar.world, SUBSCRIBE_TIMEOUT);
            drop(within(&*sidecar.world, deadline, settled).await);
            sidecar.start_blocks(&verdicts);
            let deadline = Deadline::after(&*sidecar.world, STARTING_MAX);
            while BLOCKS.lifecycle().any(|block| block.is_starting(&sidecar.host))
                && !deadline.expired(sidecar.world.mono())
            {
                sidecar.world.sleep(STARTING_POLL).await;
            }
            sidecar.become_ready();
        };
        drop(self.world.spawn("app attached", Box::pin(start)));
    }

    /// Starts the work that calls the app, unless it has been detached meanwhile.
    fn start_blocks(&self, verdicts: &HealthWatch) {
        let state = self.state();
        if state.attached && !state.leaving {
            BLOCKS.lifecycle().for_each(|block| block.start(&self.host, verdicts.clone()));
        }
    }

    /// Whether the app is [attached](Sidecar::attach).
    pub fn is_attached(&self) -> bool {
        self.state().attached
    }

    /// The app is gone: it gets no events until it is attached again, and calls to it fail.
    pub fn detach(self: &Arc<Self>) {
        let mut state = self.state();
        if state.leaving || !std::mem::take(&mut state.attached) {
            return;
        }
        state.registration = register(&self.host.directory, &self.settings, self.channel.as_ref());
        let detaching = join_all(BLOCKS.lifecycle().map(|block| block.detach(&self.host)));
        self.apply_weight(&state);
        drop(state);
        self.announce();
        drop(self.world.spawn("app detached", Box::pin(async { drop(detaching.await) })));
    }

    /// Called when the runtime has started and can shut down gracefully.
    pub fn started(&self) {
        // Readiness waits for an app with a configured port, but not for one that may never listen.
        if self.finds_port() {
            self.become_ready();
        }
    }

    /// Waits until the sidecar is ready.
    pub async fn until_ready(&self) {
        // `self` holds the sender, so the wait cannot fail.
        drop(self.ready.subscribe().wait_for(|ready| *ready).await.map(drop));
    }

    fn become_ready(&self) {
        if !self.state().leaving {
            self.host.health.set_ready(true);
            self.ready.send_replace(true);
        }
    }
}

/// Notifies other runtimes whenever the app's health changes.
async fn follow_health(sidecar: Weak<Sidecar>, mut verdicts: watch::Receiver<Health>) {
    while verdicts.changed().await.is_ok() {
        let Some(sidecar) = sidecar.upgrade() else { return };
        sidecar.announce();
    }
}
