//! Admission control: bounds the calls in flight and the calls waiting; the rest are refused at once.

use crate::{CallError, NEVER, Phase, Timeouts};
use outrigger_kernel::{World, within};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits the calls in flight and the calls waiting for a permit, in FIFO order.
#[derive(Debug)]
pub(crate) struct Admission {
    limit: usize,
    queue: usize,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// One call's permit; dropping it admits the next call.
pub(crate) type Permit = OwnedSemaphorePermit;

/// Counts a call as waiting until dropped, so that a cancelled wait is uncounted too.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Admission {
    pub(crate) fn new(limit: u32, queue: u32) -> Self {
        let limit = usize::try_from(limit.max(1)).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let queue = usize::try_from(queue).unwrap_or(usize::MAX);
        let permits = Arc::new(Semaphore::new(limit));
        let waiting = AtomicUsize::new(0);
        Self { limit, queue, permits, waiting }
    }

    /// Waits for a permit until the call times out.
    pub(crate) async fn enter(
        &self,
        world: &dyn World,
        timeouts: &Timeouts,
        target: &str,
    ) -> Result<Permit, CallError> {
        if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
            return Ok(permit);
        }
        // Boxed, to keep the future small for calls that need not wait, which are most.
        Box::pin(self.wait(world, timeouts, target)).await
    }

    async fn wait(
        &self,
        world: &dyn World,
        timeouts: &Timeouts,
        target: &str,
    ) -> Result<Permit, CallError> {
        let target = || target.to_owned();
        let waiting = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if waiting >= self.queue {
            return Err(CallError::Overloaded { target: target(), limit: self.limit, waiting });
        }

        let entering = Arc::clone(&self.permits).acquire_owned();
        let entered = within(world, timeouts.ends(world).unwrap_or(NEVER), entering).await;
        // The semaphore is never closed.
        let entered = entered.ok().and_then(Result::ok);
        entered.ok_or_else(|| CallError::Timeout { target: target(), waiting_for: Phase::Turn })
    }

    /// The number of calls in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.limit - self.permits.available_permits()
    }
}

#[cfg(test)]
mod tests {
    use super::Admission;
    use crate::{CallError, Phase, Timeouts};
    use outrigger_kernel::Deadline;
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn the_queue_is_bounded_in_length_and_time() {
        let world = SimWorld::new(1);
        let admission = Admission::new(1, 1);
        let timeouts = Timeouts::until(Deadline::after(&*world, Duration::from_millis(50)));
        let first = admission.enter(&*world, &timeouts, "app").await.unwrap();
        assert_eq!(admission.in_flight(), 1);

        let (second, third) = tokio::join!(
            admission.enter(&*world, &timeouts, "app"),
            admission.enter(&*world, &timeouts, "app"),
        );
        let waiting_for = Phase::Turn;
        assert!(
            matches!(second, Err(CallError::Timeout { waiting_for: w, .. }) if w == waiting_for)
        );
        assert!(matches!(third, Err(CallError::Overloaded { limit: 1, waiting: 1, .. })));

        let silent = Timeouts::idle(Duration::from_secs(1));
        let (second, ()) =
            tokio::join!(admission.enter(&*world, &silent, "app"), async { drop(first) });
        drop(second.unwrap());
        assert_eq!(admission.in_flight(), 0);
    }
}
