//! The store's part in readiness, with `--ready-with-store`.
//!
//! A runtime that has never reached its store may have a wrong address, and must not replace one that works. After the first
//! contact it stays ready: an outage of the store hits all instances of an app, and their calls go on without it.
//!
//! A node of a cluster is ready only while the cluster can count on it, because that decides whether another node may be stopped.

use crate::Engines;
use outrigger_engine_raft::Cluster;
use outrigger_kernel::World;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Tells `set_ready` whether the store allows this runtime to be ready, for as long as that can change.
pub(crate) async fn follow(engines: Arc<Engines>, set_ready: impl Fn(bool) + Send) {
    let world = engines.world();
    let cluster = engines.held().cluster;
    if cluster.strong_count() > 0 {
        return follow_node(cluster, &*world, set_ready).await;
    }

    match engines.durable() {
        Ok(Some(space)) => {
            // The outage is logged, with its cause, by the probe of the store.
            while space.ping().await.is_err() {
                world.sleep(CHECK_INTERVAL).await;
            }
            set_ready(true);
        }
        Ok(None) => set_ready(true),
        Err(failure) => tracing::error!("this runtime will not become ready: {failure}"),
    }
}

async fn follow_node(cluster: Weak<Cluster>, world: &dyn World, set_ready: impl Fn(bool) + Send) {
    let mut before = None;
    while let Some(node) = cluster.upgrade() {
        let stays_ready = before == Some(Ok(())) && node.can_serve();
        let now = if stays_ready { Ok(()) } else { node.check_ready() };
        drop(node);
        if before.as_ref() != Some(&now) {
            match &now {
                Ok(()) => tracing::info!("this node is ready"),
                Err(reason) => tracing::info!("this node is not ready: {reason}"),
            }
            set_ready(now.is_ok());
        }
        before = Some(now);
        world.sleep(CHECK_INTERVAL).await;
    }
    set_ready(false);
}
