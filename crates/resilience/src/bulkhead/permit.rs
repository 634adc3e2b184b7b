//! Bulkhead permits, and the waiter that is queued for one.

use super::{
    Bulkhead, Refused, Why,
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

/// Permission for one call to be in flight. Given back when it is dropped.
#[must_use = "a permit that is dropped at once is free again"]
pub struct BulkheadPermit {
    pub(super) bulkhead: Option<Bulkhead>,
    pub(super) since: Mono,
    /// An exempt call's permit is none.
    pub(super) counted: bool,
}

impl BulkheadPermit {
    /// Gives it back and says how the call ended, which is what an adaptive bulkhead learns from.
    pub fn finish(mut self, ended: Ended, now: Mono) {
        let Some(bulkhead) = self.bulkhead.take().filter(|_| self.counted) else { return };
        let core = &bulkhead.0;
        let before = core.taken.fetch_sub(1, AcqRel);
        core.learn(now.since(self.since), ended, before, now);
        if before >= WAITING {
            core.grant_next(now);
        }
    }
}

impl Drop for BulkheadPermit {
    fn drop(&mut self) {
        if let Some(bulkhead) = self.bulkhead.take().filter(|_| self.counted) {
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
    /// Until when it waits at the longest; ask again by then.
    #[must_use]
    pub fn until(&self) -> Mono {
        self.until
    }

    /// Whether there is a permit at `now`. `waker` is woken when that may have changed; only the last one given is.
    pub fn poll_acquire(
        &mut self,
        now: Mono,
        waker: &Waker,
    ) -> Poll<Result<BulkheadPermit, Refused>> {
        let Some(mut answer) = self.answer.take() else {
            return Poll::Ready(Err(self.bulkhead.refused(Why::Waited)));
        };
        let core = &self.bulkhead.0;
        let mut queue = core.queue(now);
        let answered = match Pin::new(&mut answer).poll(&mut Context::from_waker(waker)) {
            Poll::Ready(answered) => answered.unwrap_or(Err(Why::Waited)),
            Poll::Pending if now < self.until => {
                self.answer = Some(answer);
                return Poll::Pending;
            }
            Poll::Pending => {
                queue.left();
                core.gone(1);
                Err(Why::Waited)
            }
        };
        drop(answer);
        drop(queue);
        Poll::Ready(match answered {
            // The permit came, but too late to be of use: it goes on to the next.
            Ok(()) if now > self.until => {
                core.release();
                Err(self.bulkhead.refused(Why::Waited))
            }
            Ok(()) => Ok(self.bulkhead.new_permit(now, true)),
            Err(why) => Err(self.bulkhead.refused(why)),
        })
    }

    /// The old name of [`Self::poll_acquire`].
    #[deprecated(note = "it is called poll_acquire")]
    pub fn poll_seat(&mut self, now: Mono, waker: &Waker) -> Poll<Result<BulkheadPermit, Refused>> {
        self.poll_acquire(now, waker)
    }

    /// The same for a driver, which comes back when the time is up.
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
        let answered = answer.try_recv().ok().flatten();
        if answered.is_none() {
            queue.left();
            core.taken.fetch_sub(WAITING, AcqRel);
        }
        drop(answer);
        drop(queue);
        if answered == Some(Ok(())) {
            core.release();
        }
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiter(until {:?})", self.until)
    }
}
