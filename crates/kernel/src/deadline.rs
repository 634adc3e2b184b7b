//! A request's time budget, as an instant on the local monotonic clock.
//!
//! Budgets travel between machines as *remaining durations*, never as instants, because wall clocks differ; inside one
//! process they are instants, because a duration goes stale the moment it is read.

use crate::{BoxFuture, Mono, World};
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

/// The instant after which a result is of no use to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(pub Mono);

impl Deadline {
    /// The deadline `budget` from now.
    #[must_use]
    pub fn after(world: &dyn World, budget: Duration) -> Self {
        Self(world.mono().plus(budget))
    }

    /// The budget left at `now`; zero once the deadline has passed.
    #[must_use]
    #[inline]
    pub fn remaining(self, now: Mono) -> Duration {
        self.0.since(now)
    }

    /// Whether the deadline has passed at `now`.
    #[must_use]
    #[inline]
    pub fn expired(self, now: Mono) -> bool {
        now >= self.0
    }

    /// The earlier of two deadlines: a local policy can shorten an inherited budget, never lengthen it.
    #[must_use]
    #[inline]
    pub fn earliest(self, other: Self) -> Self {
        self.min(other)
    }
}

/// The deadline passed before the work was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the deadline passed")]
pub struct Elapsed;

/// Runs `work` until it is done or `deadline` passes, whichever is first. Work that has not finished is dropped.
///
/// # Errors
/// [`Elapsed`] when the deadline passed first.
pub fn within<F: Future>(
    world: &dyn World,
    deadline: Deadline,
    work: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    Within { world, deadline, work: Some(work), timer: None }
}

pin_project_lite::pin_project! {
    /// The future of [`within`]. An `async fn` would hold `work` twice, which doubles the size of every future that awaits it.
    struct Within<'a, F> {
        world: &'a dyn World,
        deadline: Deadline,
        // `None` once it has ended, or has been given up.
        #[pin]
        work: Option<F>,
        // Created only if the work is not ready at once, so most reads never pay for a timer.
        timer: Option<BoxFuture<'static, ()>>,
    }
}

impl<F: Future> Future for Within<'_, F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let work = this.work.as_mut().as_pin_mut().expect("a future is not polled after its end");
        let outcome = match work.poll(cx) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => {
                let sleep = || this.world.sleep(this.deadline.remaining(this.world.mono()));
                ready!(this.timer.get_or_insert_with(sleep).as_mut().poll(cx));
                Err(Elapsed)
            }
        };
        *this.timer = None;
        this.work.set(None);
        Poll::Ready(outcome)
    }
}
