//! Idle timeouts and deadlines, without a timer per byte.

use crate::{LazyTimer, Timeouts};
use outrigger_kernel::{Deadline, Mono, World};
use std::{
    future::{Future, poll_fn},
    pin::pin,
    task::{Context, Poll, ready},
    time::Duration,
};

/// The kind of timeout that expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimedOut {
    /// There was no progress for this long.
    Idle(Duration),
    /// The deadline passed.
    Deadline,
}

/// An idle timeout combined with a deadline.
#[derive(Debug)]
pub(super) struct IdleTimeout {
    limit: Option<Duration>,
    deadline: Option<Deadline>,
    /// The last observed progress counter, and when it was first seen; `None` before the first wait.
    seen: Option<(u64, Mono)>,
    timer: LazyTimer,
}

impl IdleTimeout {
    /// The timeout while waiting for the response headers.
    pub(super) fn before_response(timeouts: Timeouts) -> Self {
        Self::new(timeouts.response, timeouts.due())
    }

    /// The timeout for the response body.
    pub(super) fn after_response(timeouts: Timeouts) -> Self {
        Self::new(Some(timeouts.idle), timeouts.end_by)
    }

    fn new(limit: Option<Duration>, deadline: Option<Deadline>) -> Self {
        // An endless limit needs no timer.
        let limit = limit.filter(|limit| *limit != Duration::MAX);
        Self { limit, deadline, seen: None, timer: LazyTimer::default() }
    }

    /// Polls the timeout; call it when the work is pending. `moved` is a counter that changes with any progress.
    pub(super) fn poll(
        &mut self,
        world: &dyn World,
        moved: u64,
        cx: &mut Context<'_>,
    ) -> Poll<TimedOut> {
        if self.limit.is_none() && self.deadline.is_none() {
            return Poll::Pending;
        }

        let since = match self.seen {
            Some((before, since)) if before == moved => since,
            _ => self.seen.insert((moved, world.mono())).1,
        };
        let idle = self.limit.map(|limit| (since.plus(limit), TimedOut::Idle(limit)));
        let deadline = self.deadline.map(|deadline| (deadline.0, TimedOut::Deadline));
        let first = idle.into_iter().chain(deadline).min_by_key(|(due, _)| *due);
        let Some((due, reason)) = first else { return Poll::Pending };
        ready!(self.timer.poll(due, world, cx));
        Poll::Ready(reason)
    }
}

/// Runs `work` until it is done or times out.
pub(super) async fn with_idle_timeout<F: Future>(
    world: &dyn World,
    mut timeout: IdleTimeout,
    moved: impl Fn() -> u64,
    work: F,
) -> Result<F::Output, TimedOut> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if let Poll::Ready(output) = work.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        timeout.poll(world, moved(), cx).map(Err)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::{IdleTimeout, TimedOut, with_idle_timeout};
    use crate::Timeouts;
    use outrigger_kernel::{Deadline, World};
    use outrigger_sim::SimWorld;
    use std::{
        future::pending,
        sync::atomic::{AtomicU64, Ordering},
        time::Duration,
    };

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn progress_resets_the_idle_timeout() {
        let world = SimWorld::new(1);
        let progress = AtomicU64::new(0);
        let timeouts = Timeouts::idle(SECOND);
        let watched = with_idle_timeout(
            &*world,
            IdleTimeout::before_response(timeouts),
            || progress.load(Ordering::Relaxed),
            async {
                for _ in 0..20 {
                    world.sleep(SECOND * 9 / 10).await;
                    progress.fetch_add(1, Ordering::Relaxed);
                }
                pending::<()>().await;
            },
        );
        assert_eq!(watched.await, Err(TimedOut::Idle(SECOND)));
        let after = world.mono().0 / 1_000_000;
        assert!((19_000..20_100).contains(&after), "18 s of moving and 1 s idle: {after} ms");
    }

    #[tokio::test(start_paused = true)]
    async fn progress_does_not_extend_a_deadline() {
        let world = SimWorld::new(1);
        let progress = AtomicU64::new(0);
        let timeouts = Timeouts::idle(SECOND).answer_by(Deadline::after(&*world, SECOND * 3));
        let work = async {
            loop {
                world.sleep(SECOND / 2).await;
                progress.fetch_add(1, Ordering::Relaxed);
            }
        };

        let watched: Result<(), _> = with_idle_timeout(
            &*world,
            IdleTimeout::before_response(timeouts),
            || progress.load(Ordering::Relaxed),
            work,
        )
        .await;
        assert_eq!(watched, Err(TimedOut::Deadline));
        assert_eq!(world.mono().0 / 1_000_000_000, 3);
    }
}
