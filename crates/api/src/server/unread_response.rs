//! Timeout for HTTP/2 streams whose client stops reading the response.
//!
//! Over HTTP/1.1 a peer that does not read stalls its socket, which [`super::timeouts`] sees. HTTP/2 has a window per
//! stream: the socket stays busy with other streams, or with pings, while one response waits for room. Its body is not even
//! asked for more, so no timer of its own can end it. What sees it is the task that hyper gives every stream: it is wrapped
//! here, and dropped when its response was ready for too long and not taken.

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
    /// That of the stream whose task this is.
    static PROGRESS: Arc<ReadProgress>;
}

/// How far the caller of one stream has taken its response.
#[derive(Debug, Default)]
pub(super) struct ReadProgress {
    pieces: AtomicU64,
    /// Whether a piece was made and the next one is not asked for.
    waits: AtomicBool,
}

impl ReadProgress {
    /// The one of the stream whose task this is; `None` where streams have no task of their own.
    pub(super) fn of_this_stream() -> Option<Arc<Self>> {
        PROGRESS.try_with(Arc::clone).ok()
    }

    /// The response was asked for a piece, and had one or not.
    pub(super) fn asked(&self, had_one: bool) {
        self.pieces.fetch_add(1, Ordering::Relaxed);
        self.waits.store(had_one, Ordering::Relaxed);
    }
}

/// Runs the task of a stream until its end, or until nothing of its response is taken for `limit`.
pub(super) async fn unless_unread(
    world: Arc<dyn World>,
    limit: Duration,
    task: impl Future<Output = ()>,
) {
    let progress = Arc::<ReadProgress>::default();
    let mut task = pin!(PROGRESS.scope(Arc::clone(&progress), task));
    let (mut timer, mut seen) = (LazyTimer::default(), (u64::MAX, Mono(0)));
    poll_fn(|cx| {
        if task.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if !progress.waits.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let pieces = progress.pieces.load(Ordering::Relaxed);
        if seen.0 != pieces {
            seen = (pieces, world.mono());
        }
        ready!(timer.poll(seen.1.plus(limit), &*world, cx));
        tracing::debug!(?limit, "a caller took nothing of its response and is given up");
        Poll::Ready(())
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::{ReadProgress, unless_unread};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{future::pending, time::Duration};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_what_is_ready_and_not_taken_is_given_up() {
        let world = SimWorld::new(1);
        let clock = world.clone();
        unless_unread(world.clone(), SECOND, async move {
            let progress = ReadProgress::of_this_stream().unwrap();
            // The response takes its time, and so may the caller.
            clock.sleep(SECOND * 5).await;
            for had_one in [true, true, false] {
                progress.asked(had_one);
                clock.sleep(SECOND * 9 / 10).await;
            }
            clock.sleep(SECOND * 5).await;
            progress.asked(true);
            pending().await
        })
        .await;
        let took = world.mono().0 / 1_000_000;
        assert!((13_600..13_900).contains(&took), "12.7 s of work, 1 s of nothing: {took} ms");
        assert!(ReadProgress::of_this_stream().is_none());
    }
}
