//! When the certificate of a Kubernetes pod is renewed: when it is due, when the store refuses it, and after each move to a node.
//!
//! A change of the cluster's secret restarts every node. So each pod ends up at a restarted node, and learns the new roots there.

use super::{absence::Absence, hosts::StoreHosts};
use outrigger_command::output;
use outrigger_credentials::pod::PodIdentity;
use outrigger_kernel::World;
use outrigger_work::LoopBackoff;
use std::time::Duration;
use tokio::sync::watch;

const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The least time between two renewals.
const DELAY_MIN_MS: u64 = 500;
/// All pods of a node move at once. A random delay spreads their reviews over this time.
const SPREAD_MS: u64 = 3_000;

/// Never returns. `attached_to` gives the node that the pod uses, and `attempts` has the results of the attempts to attach.
pub(super) async fn keep_renewed(
    pod: &PodIdentity,
    hosts: &StoreHosts,
    attached_to: impl Fn() -> Option<String>,
    mut attempts: watch::Receiver<Option<Absence>>,
    world: &dyn World,
) {
    loop {
        tokio::select! {
            () = world.sleep(pod.due_in()) => {}
            () = until_node_responds(&mut attempts) => {}
        }
        let delay_ms = DELAY_MIN_MS + world.random() % SPREAD_MS;
        world.sleep(Duration::from_millis(delay_ms)).await;
        attempts.mark_unchanged();

        let mut backoff = BACKOFF;
        while pod.renew(attached_to().as_slice()).await.is_err()
            && let Err(why) = pod.renew(&hosts.addresses()).await
        {
            let expires = output::time(pod.expires().0);
            tracing::warn!(expires, "the pod's certificate was not renewed: {why}");
            backoff.wait(world).await;
        }
        tracing::info!("the pod has a new certificate");
    }
}

async fn until_node_responds(attempts: &mut watch::Receiver<Option<Absence>>) {
    while attempts.changed().await.is_ok() {
        if matches!(*attempts.borrow(), None | Some(Absence::Refused(_) | Absence::Untrusted(_))) {
            return;
        }
    }
}
