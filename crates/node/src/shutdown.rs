//! The steps of a shutdown. The binary calls them, and stops the processes of the apps in between.

use crate::{Node, Sidecar};
use futures_util::future::{join, join_all};
use outrigger_events::{
    AnyBroker,
    api::{PubsubComponent, Subscriptions},
};
use outrigger_kernel::Deadline;
use outrigger_server::Shutdown;
use outrigger_state::api::{OutboxPublisher, StateComponent};
use std::{sync::Arc, time::Duration};

/// How often a blocked shutdown asks whether the apps are still healthy.
const HEALTH_POLL: Duration = Duration::from_millis(50);
/// How often a drain counts the calls in flight.
const CALLS_POLL: Duration = Duration::from_millis(10);
/// The least time that an app gets to stop, even if the grace period is used up.
const APP_STOP_MIN: Duration = Duration::from_millis(500);
/// The least time to hand over the stores of workflows. Without that, they would pause until their claims expire.
const HANDOVER_MIN: Duration = Duration::from_secs(3);

impl Node {
    /// Waits until the store has failed permanently, and returns the reason. Meanwhile logs changes of the data
    /// folder's holder.
    pub async fn until_store_fails(&self) -> String {
        let Some(shared) = self.engines.shared() else { return std::future::pending().await };
        let mut changes = shared.changes();
        loop {
            self.report_folder_role();
            tokio::select! {
                reason = shared.failure() => return reason,
                () = self.put_on_hold.cancelled() => return "it has been restored with --hold, so this runtime has to start again".to_owned(),
                () = self.engines.until_cut_off() => return "no other host reaches this one any more, so it leaves the database to a standby".to_owned(),
                _ = changes.next() => {}
            }
        }
    }

    /// Requests the shutdown of the apps called `app_id`, as their shutdown API does. Returns whether there are any.
    pub(crate) fn end_apps(&self, app_id: &str) -> bool {
        let sidecars = self.sidecars().clone();
        let named = sidecars.iter().filter(|sidecar| sidecar.app_id() == app_id);
        named.map(|sidecar| (self.on_shutdown)(sidecar.index, Shutdown::Graceful)).count() > 0
    }

    /// Keeps serving the API and calls for `time`, or until an app is unhealthy, but delivers no new events. Returns
    /// whether the time is up.
    pub async fn block(&self, time: Duration) -> bool {
        let sidecars = self.sidecars().clone();
        sidecars.iter().for_each(|sidecar| sidecar.withdraw());
        let deadline = Deadline::after(&*self.world, time);
        let paused =
            join_all(sidecars.iter().map(|sidecar| Subscriptions::of(sidecar.host()).pause()));
        drop(outrigger_kernel::within(&*self.world, deadline, paused).await);

        let grace = time.saturating_add(self.settings.grace);
        sidecars.iter().for_each(|sidecar| Subscriptions::of(sidecar.host()).end_streams(grace));
        while !deadline.expired(self.world.mono())
            && sidecars.iter().all(|sidecar| sidecar.is_app_healthy())
        {
            let left = deadline.remaining(self.world.mono());
            self.world.sleep(left.min(HEALTH_POLL)).await;
        }
        deadline.expired(self.world.mono())
    }

    /// First step of a drain: the apps become unready and are no longer discoverable.
    pub fn leave(&self) {
        for sidecar in self.sidecars().iter() {
            sidecar.leave();
        }
    }

    /// Stops delivering new events, and lets the apps finish the ones in flight until `deadline`.
    pub async fn stop_intake(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        let grace = deadline.remaining(self.world.mono());
        join_all(sidecars.iter().map(|sidecar| sidecar.stop_intake(grace))).await;
        // Not earlier: until now its groups go on at other processes, and its own deliveries may need a new dispatcher.
        let grace = deadline.remaining(self.world.mono());
        sidecars.iter().for_each(|sidecar| self.hand_over_groups(sidecar, grace));
    }

    /// Begins to close the brokers of `app`, so that the consumers of other processes move on, or finish within `grace` if they
    /// are leaving too. Closing the store waits for them.
    fn hand_over_groups(&self, app: &Sidecar, grace: Duration) {
        for pubsub in app.host().components.load().of::<PubsubComponent>().values() {
            if let AnyBroker::Embedded(broker) = pubsub.broker.clone() {
                let closing = async move { broker.close(grace).await };
                drop(self.world.spawn("closing broker", Box::pin(closing)));
            }
        }
    }

    /// Waits until no app has a call in flight, or until `deadline`. Two idle checks in a row are needed, since a
    /// caller may have found an app just before it left.
    pub async fn finish_calls(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        // The calls of its own apps come first, since they may make relayed ones.
        self.finish_calls_to(&sidecars, deadline).await;
        if let Some(server) = self.engines.store_server() {
            outrigger_kernel::within(&*self.world, deadline, server.drain())
                .await
                .unwrap_or_default();
        }
    }

    /// The same for the calls to `sidecars` alone.
    pub async fn finish_calls_to(&self, sidecars: &[Arc<Sidecar>], deadline: Deadline) {
        let mut quiet = 0;
        while quiet < 2 && !deadline.expired(self.world.mono()) {
            quiet = if sidecars.iter().all(|sidecar| sidecar.calls() == 0) { quiet + 1 } else { 0 };
            self.world.sleep(CALLS_POLL).await;
        }
    }

    /// Closes all listeners, once requests under way have ended or `deadline` has passed.
    pub async fn stop_serving(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        let closed = join_all(sidecars.iter().map(|sidecar| sidecar.close()));
        if outrigger_kernel::within(&*self.world, deadline, closed).await.is_err() {
            tracing::warn!("requests have not ended within the grace period, and are cut");
        }
        join_all(sidecars.iter().map(|sidecar| sidecar.closed())).await;
        if let Some(identities) = self.identities.get() {
            self.directory.set_peer_connector(None);
            identities.close().await;
        }
    }

    /// Lets outboxes, and the delayed events of external brokers, finish the publishes under way.
    pub async fn finish_publishing(&self, deadline: Deadline) {
        let all: Vec<_> =
            self.sidecars().iter().map(|sidecar| sidecar.host().components.load_full()).collect();
        let stores = all.iter().flat_map(|components| components.of::<StateComponent>().values());
        let publishers = stores.filter_map(|store| store.outbox.as_ref()?.publisher.as_ref());
        let brokers = all.iter().flat_map(|components| components.of::<PubsubComponent>().values());
        let externals = brokers.filter_map(|pubsub| match &pubsub.broker {
            AnyBroker::External(external) => Some(external.close()),
            AnyBroker::Embedded(_) => None,
        });
        let finished = join(join_all(publishers.map(OutboxPublisher::close)), join_all(externals));
        if outrigger_kernel::within(&*self.world, deadline, finished).await.is_err() {
            tracing::warn!("events were still being published; they may be published again");
        }
    }

    /// Exports the queued spans.
    pub async fn flush_spans(&self, within: Duration) {
        self.exporters.close(within, &*self.world).await;
    }

    /// Leaves the registry, closes the store, and last stops the companion.
    pub async fn close_store(&self, within: Duration) {
        // First, since the next holder is found through the main store.
        if let Some(stores) = self.shared_stores.get() {
            stores.close(within.max(HANDOVER_MIN)).await;
        }
        self.closing.cancel();
        if let Some(peers) = self.engines.peers() {
            peers.withdraw().await;
        }
        self.engines.close(within).await;
        if let Some(peers) = self.engines.peers() {
            peers.close().await;
        }
        self.sockets.close(within).await;
    }

    /// Stops one app gracefully, while the others keep running. `stop` stops its process within the remaining time.
    pub async fn end_app<F>(&self, app: &Arc<Sidecar>, stop: impl FnOnce(Duration) -> F)
    where
        F: Future<Output = ()>,
    {
        let grace = self.settings.grace;
        let deadline = Deadline::after(&*self.world, grace);
        app.leave();
        app.stop_intake(grace).await;
        let half = deadline.remaining(self.world.mono()) / 2;
        let calls_end = Deadline::after(&*self.world, half);
        self.finish_calls_to(std::slice::from_ref(app), calls_end).await;
        stop(deadline.remaining(self.world.mono()).max(APP_STOP_MIN)).await;
        app.close().await;
        app.closed().await;
        self.sidecars().retain(|sidecar| !Arc::ptr_eq(sidecar, app));
        self.merge_endpoints();
    }
}
