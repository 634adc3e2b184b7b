//! Where the streams of an HTTP/2 connection run: in tasks of their own, or in the connection's task.
//!
//! All streams of a connection share one lock and one socket. In tasks of their own they contend for that lock, and every response
//! is a write of its own. So light requests that arrive together are polled by the connection's task, which then sends their
//! responses in one write. All others get a task: they may calculate, read from the disk, or block on a lone commit.

use super::unread_response::with_unread_timeout;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, World, multiplexed};
use std::{
    cell::RefCell,
    panic::AssertUnwindSafe,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

type Stream = BoxFuture<'static, ()>;

const TASK: &str = "http2 stream";

tokio::task_local! {
    /// Set while a connection is polled.
    static NEW_STREAMS: RefCell<NewStreams>;
}

#[derive(Default)]
struct NewStreams {
    /// The light streams that the connection has accepted in this poll.
    light: Vec<Stream>,
    is_next_light: bool,
}

/// Marks the request that is being accepted as light. hyper calls the service with a request, and then the executor with its stream.
pub(super) fn mark_light() {
    let _is_inside = NEW_STREAMS.try_with(|accepted| accepted.borrow_mut().is_next_light = true);
}

/// Runs the future that hyper makes for each stream.
#[derive(Clone)]
pub(super) struct StreamExecutor {
    pub(super) world: Arc<dyn World>,
    /// How long a response may be ready and not be read.
    pub(super) unread: Duration,
}

impl<F> hyper::rt::Executor<F> for StreamExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let stream = with_unread_timeout(Arc::clone(&self.world), self.unread, Box::pin(stream));
        let mut stream: Option<Stream> = Some(Box::pin(stream));
        let _is_inside = NEW_STREAMS.try_with(|accepted| {
            let NewStreams { light, is_next_light } = &mut *accepted.borrow_mut();
            if std::mem::take(is_next_light) {
                light.extend(stream.take());
            }
        });
        if let Some(stream) = stream {
            drop(self.world.spawn(TASK, stream));
        }
    }
}

/// The streams that run in the task of their connection.
pub(super) struct Streams<'a> {
    world: &'a dyn World,
    running: FuturesUnordered<Isolated>,
}

/// A panic ends its stream, and not the connection.
type Isolated = futures_util::future::CatchUnwind<AssertUnwindSafe<Stream>>;

impl<'a> Streams<'a> {
    pub(super) fn new(world: &'a dyn World) -> Self {
        Self { world, running: FuturesUnordered::new() }
    }

    /// Polls the streams, then the `connection` that sends what they have written, and starts the streams that it accepts.
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        connection: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if !self.running.is_empty() {
            multiplexed(|| while let Poll::Ready(Some(_)) = self.running.poll_next_unpin(cx) {});
        }

        let (polled, mut accepted) = NEW_STREAMS.sync_scope(RefCell::default(), || {
            (connection(cx), NEW_STREAMS.with(RefCell::take).light)
        });
        if accepted.len() > 1 {
            self.running
                .extend(accepted.into_iter().map(|stream| AssertUnwindSafe(stream).catch_unwind()));
            cx.waker().wake_by_ref();
        } else if let Some(stream) = accepted.pop() {
            drop(self.world.spawn(TASK, stream));
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::{StreamExecutor, Streams, mark_light};
    use hyper::rt::Executor;
    use outrigger_kernel::is_multiplexed;
    use outrigger_sim::SimWorld;
    use std::{future::poll_fn, task::Poll, time::Duration};
    use tokio::sync::mpsc;

    /// Accepts `count` streams at once, of which the first `light` are light and the first `panics` panic. Returns how
    /// many of those that finish were multiplexed.
    async fn accept(count: usize, light: usize, panics: usize) -> usize {
        let world = SimWorld::new(1);
        let executor = StreamExecutor { world: world.clone(), unread: Duration::from_secs(1) };
        let (sender, mut seen) = mpsc::channel(count);
        let mut streams = Streams::new(&*world);
        let mut new = 0..count;
        let mut all = Vec::new();
        poll_fn(|cx| {
            streams.poll(cx, |cx| {
                for number in &mut new {
                    let sender = sender.clone();
                    if number < light {
                        mark_light();
                    }
                    executor.execute(async move {
                        assert!(number >= panics, "a handler with a bug");
                        sender.send(is_multiplexed()).await.unwrap();
                    });
                }

                while let Poll::Ready(Some(stream)) = seen.poll_recv(cx) {
                    all.push(stream);
                }
                if all.len() == count - panics { Poll::Ready(()) } else { Poll::Pending }
            })
        })
        .await;
        all.into_iter().filter(|is_multiplexed| *is_multiplexed).count()
    }

    #[tokio::test(start_paused = true)]
    async fn only_light_streams_that_arrive_together_share_the_task() {
        assert_eq!(accept(1, 1, 0).await, 0);
        assert_eq!(accept(5, 1, 0).await, 0);
        assert_eq!(accept(310, 300, 0).await, 300);
        assert!(!is_multiplexed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_ends_only_its_stream() {
        assert_eq!(accept(3, 3, 1).await, 2);
    }
}
