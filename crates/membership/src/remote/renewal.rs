//! When the certificate of a Kubernetes pod is renewed: when it is due, when the store refuses it, and after each move to a node.
//!
//! A change of the cluster's secret restarts every node. So each pod ends up at a restarted node, and learns the new roots there.

use super::{RemoteStore, absence::Absence};
use crate::pod_identity::PodIdentity;
use outrigger_command::output;
use outrigger_work::Pauses;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

const BACKOFF: Pauses = Pauses::new(Duration::from_secs(1), Duration::from_secs(30));
/// The least time between two renewals.
const DELAY_MIN_MS: u64 = 500;
/// All pods of a node move at once. A random delay spreads their reviews over this time.
const SPREAD_MS: u64 = 3_000;

impl RemoteStore {
    /// Never returns. `attempts` has the results of the attempts to attach.
    pub(super) async fn keep_renewed(
        self: Arc<Self>,
        pod: Arc<PodIdentity>,
        mut attempts: watch::Receiver<Option<Absence>>,
    ) {
        loop {
            tokio::select! {
                () = self.world.sleep(pod.due_in()) => {}
                () = until_node_responds(&mut attempts) => {}
            }
            let delay_ms = DELAY_MIN_MS + self.world.random() % SPREAD_MS;
            self.world.sleep(Duration::from_millis(delay_ms)).await;
            attempts.mark_unchanged();
            self.renew(&pod).await;
            tracing::info!("the pod has a new certificate");
        }
    }

    async fn renew(&self, pod: &PodIdentity) {
        let mut pauses = BACKOFF;
        loop {
            let own_node = Vec::from_iter(self.attachment.load_full().map(|it| it.host.clone()));
            if pod.renew(&own_node).await.is_ok() {
                return;
            }
            let Err(why) = pod.renew(&self.hosts.addresses()).await else { return };
            let expires = output::time(pod.expires().0);
            tracing::warn!(expires, "the pod's certificate was not renewed: {why}");
            pauses.wait(&*self.world).await;
        }
    }
}

async fn until_node_responds(attempts: &mut watch::Receiver<Option<Absence>>) {
    while attempts.changed().await.is_ok() {
        if matches!(*attempts.borrow(), None | Some(Absence::Refused(_) | Absence::Untrusted(_))) {
            return;
        }
    }
}
