//! Notices a failover while a write is waiting.
//!
//! A write has no timeout, since it may wait for a synchronous standby. But it also waits at a primary that has been replaced, or
//! in the queue of a pooler whose server is gone, and the connection stays open there. So a new connection asks meanwhile.

use crate::{Connect, connection, holder};
use outrigger_kernel::{Deadline, World, within};
use std::{sync::Arc, time::Duration};
use tokio_postgres::Error;

/// How long a write waits before the first question, and between two.
const ASK_INTERVAL: Duration = Duration::from_secs(3);
/// The time for one question. Connecting may have to pass over silent servers.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);

/// Watches for the holder with one epoch.
pub(crate) struct FailoverWatch {
    connect: Connect,
    epoch: i64,
    /// The timeline of the last failover that was reported. The write that follows it may be slow too.
    reported: String,
    world: Arc<dyn World>,
}

impl FailoverWatch {
    pub(crate) fn new(connect: Connect, epoch: i64, world: Arc<dyn World>) -> Self {
        Self { connect, epoch, reported: String::new(), world }
    }

    /// Ends when a new connection finds another holder, or a server that has been promoted.
    pub(crate) async fn until_failover(&mut self) {
        let world = Arc::clone(&self.world);
        loop {
            world.sleep(ASK_INTERVAL).await;
            let due = Deadline::after(&*world, ASK_TIMEOUT);
            if matches!(within(&*world, due, Box::pin(self.ask())).await, Ok(Ok(true))) {
                return;
            }
        }
    }

    async fn ask(&mut self) -> Result<bool, Error> {
        let client = connection::open(&self.connect, &*self.world).await?;
        let head =
            client.query_typed_one("SELECT epoch, timeline FROM outrigger_head", &[]).await?;
        let timeline = holder::timeline(&client).await?;
        let is_promoted = !["", head.get(1), &self.reported].contains(&&*timeline);
        if is_promoted {
            self.reported = timeline;
        }
        Ok(is_promoted || head.get::<_, i64>(0) > self.epoch)
    }
}
