//! Bulkhead permits, and the waiter that is queued for one.

use super::{
    Bulkhead, RefusalReason, Refused,
    queue::Answer,
    shared::{BulkheadCore, WAITING},
};
use crate::{Ended, timer::Timer};
use futures_channel::oneshot::Receiver;
use outrigger_kernel::{Mono, World};
use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::atomic::Ordering::AcqRel,
    task::{Context, Poll, Waker, ready},
};

/// Permission for one call to be in flight. Released on drop.
#[must_use = "a permit that is dropped at once is free again"]
pub struct BulkheadPermit {
    pub(super) bulkhead: Option<Bulkhead>,
    pub(super) since: Mono,
    /// False for an exempt call, whose permit does not count towards the limit.
    pub(super) counted: bool,
}

impl BulkheadPermit {
    /// Releases the permit and reports the call's outcome, from which an adaptive bulkhead adjusts its limit.
    pub fn finish(mut self, ended: Ended, now: Mono) {
        let Some(bulkhead) = self.bulkhead.take() else { return };
        if !self.counted {
            return;
        }
        let core = &bulkhead.0;
        let before = core.taken.fetch_sub(1, AcqRel);
        core.record_call(now.since(self.since), ended, before, now);
        if before >= WAITING {
            core.grant_next(now);
        }
    }
}

impl Drop for BulkheadPermit {
    fn drop(&mut self) {
        if self.counted
            && let Some(bulkhead) = self.bulkhead.take()
        {
            bulkhead.0.release();
        }
    }
}

impl fmt::Debug for BulkheadPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BulkheadPermit(since {:?})", self.since)
    }
}

/// A permit that borrows its bulkhead and measures nothing.
#[must_use = "a permit that is dropped at once is free again"]
pub struct BulkheadPermitRef<'a> {
    pub(super) core: &'a BulkheadCore,
}

impl Drop for BulkheadPermitRef<'_> {
    #[inline]
    fn drop(&mut self) {
        self.core.release();
    }
}

impl fmt::Debug for BulkheadPermitRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BulkheadPermitRef")
    }
}

/// A call that waits for a permit. Dropping it leaves the queue, and releases the permit if one had just been granted.
#[must_use = "a waiter that is dropped waits no more"]
pub struct Waiter {
    pub(super) bulkhead: Bulkhead,
    pub(super) answer: Option<Receiver<Answer>>,
    pub(super) until: Mono,
}

impl Waiter {
    /// When the wait times out; poll again by then.
    #[must_use]
    pub fn until(&self) -> Mono {
        self.until
    }

    /// Polls for a permit at `now`. The last `waker` given is woken when the result may have changed.
    pub fn poll_acquire(
        &mut self,
        now: Mono,
        waker: &Waker,
    ) -> Poll<Result<BulkheadPermit, Refused>> {
        let Some(mut answer) = self.answer.take() else {
            return Poll::Ready(Err(self.bulkhead.refused(RefusalReason::Waited)));
        };

        let core = &self.bulkhead.0;
        let mut queue = core.queue(now);
        let result = match Pin::new(&mut answer).poll(&mut Context::from_waker(waker)) {
            Poll::Ready(result) => result.unwrap_or(Err(RefusalReason::Waited)),
            Poll::Pending if now < self.until => {
                self.answer = Some(answer);
                return Poll::Pending;
            }
            Poll::Pending => {
                queue.left();
                core.count_rejected(1);
                Err(RefusalReason::Waited)
            }
        };
        drop(answer);
        drop(queue);
        Poll::Ready(match result {
            // The permit came too late: pass it on to the next waiter.
            Ok(()) if now > self.until => {
                core.release();
                Err(self.bulkhead.refused(RefusalReason::Waited))
            }
            Ok(()) => Ok(self.bulkhead.new_permit(now)),
            Err(why) => Err(self.bulkhead.refused(why)),
        })
    }

    /// Like [`Self::poll_acquire`], with a timer that wakes the task when the wait times out.
    pub(crate) fn poll_in_time(
        &mut self,
        timer: &mut Timer,
        world: &dyn World,
        cx: &mut Context<'_>,
    ) -> Poll<Result<BulkheadPermit, Refused>> {
        loop {
            if let Poll::Ready(acquired) = self.poll_acquire(world.mono(), cx.waker()) {
                return Poll::Ready(acquired);
            }
            ready!(timer.poll(world, self.until, cx));
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let Some(mut answer) = self.answer.take() else { return };
        let core = &self.bulkhead.0;
        let mut queue = core.queue(Mono(0));
        let result = answer.try_recv().ok().flatten();
        if result.is_none() {
            queue.left();
            core.taken.fetch_sub(WAITING, AcqRel);
        }

        drop(answer);
        drop(queue);
        if result == Some(Ok(())) {
            core.release();
        }
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiter(until {:?})", self.until)
    }
}
