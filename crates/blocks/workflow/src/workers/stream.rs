//! [`WorkStream`]: the work items of one worker, with health pings in between.

use super::{
    wire::{Work, WorkItem},
    worker::Queued,
};
use futures_util::Stream;
use outrigger_kernel::{BoxFuture, World};
use outrigger_proto::workflows as pb;
use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::mpsc;

/// The interval of health pings, for workers that support them.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The stream of work items for one worker. Dropping it disconnects the worker.
pub struct WorkStream {
    items: mpsc::Receiver<Queued>,
    ping: Option<(Arc<dyn World>, BoxFuture<'static, ()>)>,
    on_end: Option<Box<dyn FnOnce() + Send>>,
}

impl WorkStream {
    /// A stream of `items`, with pings if it is given a clock for them.
    pub(crate) fn new(
        items: mpsc::Receiver<Queued>,
        pinged: Option<&Arc<dyn World>>,
        on_end: impl FnOnce() + Send + 'static,
    ) -> Self {
        let ping = pinged.map(|world| (Arc::clone(world), world.sleep(PING_INTERVAL)));
        Self { items, ping, on_end: Some(Box::new(on_end)) }
    }

    /// Waits for items, and appends up to `limit` of them to `items`. Returns `false` if the worker is disconnected and has got all.
    pub(crate) async fn next_many(&mut self, items: &mut Vec<Queued>, limit: usize) -> bool {
        self.items.recv_many(items, limit).await > 0
    }
}

impl Stream for WorkStream {
    type Item = WorkItem;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WorkItem>> {
        let this = self.get_mut();
        if let Poll::Ready(item) = this.items.poll_recv(cx) {
            return Poll::Ready(item.map(|queued| queued.item));
        }

        if let Some((world, ping)) = &mut this.ping
            && ping.as_mut().poll(cx).is_ready()
        {
            *ping = world.sleep(PING_INTERVAL);
            cx.waker().wake_by_ref();
            let work = Some(Work::Ping(pb::HealthPing {}));
            return Poll::Ready(Some(WorkItem { work, completion_token: String::new() }));
        }
        Poll::Pending
    }
}

impl Drop for WorkStream {
    fn drop(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end();
        }
    }
}

impl fmt::Debug for WorkStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkStream")
    }
}
