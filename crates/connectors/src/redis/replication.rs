//! Waits for the replicas after a strong write.

use super::{RedisClient, RedisFault};
use outrigger_kernel::{Deadline, World};
use redis::{cluster_routing::Route, cmd};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::Mutex;

/// How long a write waits for replicas, as in Dapr.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A connection for writes that wait for replicas. `WAIT` concerns the writes of its own connection, and blocks that.
pub(super) struct ReplicatedWrites {
    pub(super) client: RedisClient,
    world: Arc<dyn World>,
    /// One `WAIT` at a time: a replica that hangs then delays each write once, not once for every write before it.
    turn: Mutex<()>,
    /// Whether the last write was not confirmed, so that this is logged once.
    is_behind: AtomicBool,
}

impl ReplicatedWrites {
    pub(super) fn new(client: &RedisClient, world: Arc<dyn World>) -> Self {
        Self {
            client: client.twin(),
            world,
            turn: Mutex::default(),
            is_behind: AtomicBool::default(),
        }
    }

    /// Waits until the connected replicas have what [`Self::client`] wrote to `keys`, or for [`WAIT_MAX`].
    ///
    /// # Errors
    /// If the connection is lost: the write may then be lost with its server.
    pub(super) async fn confirm(&self, keys: impl Iterator<Item = &str>) -> Result<(), RedisFault> {
        let due = Deadline::after(&*self.world, WAIT_MAX);
        let mut routes: Vec<Route> = keys.map(|key| self.client.route(key)).collect();
        routes.dedup();

        let _turn = self.turn.lock().await;
        let mut trouble = None;
        for route in routes {
            match self.missing(route, due).await {
                Ok(0) => {}
                Ok(count) => {
                    trouble = Some(format!("{count} of them did not answer in {WAIT_MAX:?}"))
                }
                // A proxy or an access list may refuse these commands.
                Err(fault) if fault.code().is_some() => trouble = Some(fault.to_string()),
                Err(fault) => return Err(fault.after_write()),
            }
        }

        let was_behind = self.is_behind.swap(trouble.is_some(), Ordering::Relaxed);
        if !was_behind && let Some(trouble) = trouble {
            tracing::warn!(
                "the replicas of {:?} have not confirmed a strong write: {trouble}",
                self.client
            );
        }
        Ok(())
    }

    /// How many replicas of the server of `route` lack this connection's writes at `due`.
    async fn missing(&self, route: Route, due: Deadline) -> Result<u32, RedisFault> {
        let info: String = self.client.write_at(route, cmd("INFO").arg("replication")).await?;
        // A replica that is still loading its first copy cannot confirm anything.
        let online = info.lines().filter(|line| line.contains("state=online")).count();
        let replicas = u32::try_from(online).unwrap_or(u32::MAX);
        if replicas == 0 {
            return Ok(0);
        }
        // Zero would be no limit.
        let left = due.remaining(self.world.mono()).as_millis().max(1).to_string();
        let confirmed: u32 =
            self.client.write_at(route, cmd("WAIT").arg(replicas).arg(left)).await?;
        Ok(replicas.saturating_sub(confirmed))
    }
}
