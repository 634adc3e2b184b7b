//! Timeout for HTTP/2 streams whose client stops reading the response.
//!
//! Over HTTP/1.1 a peer that does not read stalls its socket, which [`super::timeouts`] detects. HTTP/2 has a window
//! per stream: the socket stays busy with other streams, or with pings, while one response waits for its window. Its
//! body is not even polled, so a timer in the body cannot end it. Instead the task that hyper makes for every stream is
//! wrapped here, and dropped when its response has been ready but unread for too long.

use outrigger_calls::LazyTimer;
use outrigger_kernel::{Mono, World};
use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Poll, ready},
    time::Duration,
};

tokio::task_local! {
    /// The progress of the current task's stream.
    static PROGRESS: Arc<ReadProgress>;
}

/// How far the client has read the response of one stream.
#[derive(Debug, Default)]
pub(super) struct ReadProgress {
    polls: AtomicU64,
    /// Whether the body has returned a frame and has not been polled since.
    is_waiting: AtomicBool,
}

impl ReadProgress {
    /// The progress of the current task's stream; `None` outside an HTTP/2 stream.
    pub(super) fn current() -> Option<Arc<Self>> {
        PROGRESS.try_with(Arc::clone).ok()
    }

    /// Records a poll of the response body, and whether it was ready.
    pub(super) fn record_poll(&self, was_ready: bool) {
        self.polls.fetch_add(1, Ordering::Relaxed);
        self.is_waiting.store(was_ready, Ordering::Relaxed);
    }
}

/// Runs the task of a stream until it ends, or until its response has been unread for `limit`.
pub(super) async fn with_unread_timeout(
    world: Arc<dyn World>,
    limit: Duration,
    task: impl Future<Output = ()>,
) {
    let progress = Arc::<ReadProgress>::default();
    let mut task = pin!(PROGRESS.scope(Arc::clone(&progress), task));
    let mut timer = LazyTimer::default();
    let mut seen = (u64::MAX, Mono(0));
    poll_fn(|cx| {
        if task.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if !progress.is_waiting.load(Ordering::Relaxed) {
            return Poll::Pending;
        }

        let polls = progress.polls.load(Ordering::Relaxed);
        if seen.0 != polls {
            seen = (polls, world.mono());
        }
        ready!(timer.poll(seen.1.plus(limit), &*world, cx));
        tracing::debug!(?limit, "dropped a caller that does not read its response");
        Poll::Ready(())
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::{ReadProgress, with_unread_timeout};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{future::pending, time::Duration};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_a_ready_but_unread_response_times_out() {
        let world = SimWorld::new(1);
        let clock = world.clone();
        with_unread_timeout(world.clone(), SECOND, async move {
            let progress = ReadProgress::current().unwrap();
            // A slow response does not time out, nor does a client that reads slowly.
            clock.sleep(SECOND * 5).await;
            for was_ready in [true, true, false] {
                progress.record_poll(was_ready);
                clock.sleep(SECOND * 9 / 10).await;
            }
            clock.sleep(SECOND * 5).await;
            progress.record_poll(true);
            pending().await
        })
        .await;

        let took = world.mono().0 / 1_000_000;
        assert!((13_600..13_900).contains(&took), "12.7 s of work, 1 s of nothing: {took} ms");
        assert!(ReadProgress::current().is_none());
    }
}
