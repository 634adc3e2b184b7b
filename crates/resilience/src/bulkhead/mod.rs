//! Bulkhead (concurrency limit): limits the concurrent calls to one target, so that one slow target cannot use up all
//! resources.
//!
//! ```text
//!   enter --> rank below the threshold? --> SHED         (shed/, when switched on)
//!        \--> cannot end before its deadline? --> TOO LATE
//!        \--> a permit is free and no call waits --> ADMITTED --> finish / drop --> the permit goes to the next in line
//!        \--> room in the queue --> QUEUED --+--> granted --> ADMITTED
//!        \--> FULL                           +--> waited too long, evicted, cancelled
//! ```
//!
//! The number of permits is fixed or adaptive ([`Concurrency::Adaptive`], see `limit/`). A [`BulkheadPermit`] is
//! given back when it is dropped: a cancelled or panicking call leaks nothing. It is meant to be held while a call is on
//! the wire and not while it waits for a retry.
//!
//! The pure part of waiting is [`Waiter::poll_acquire`]: the time comes in as an argument. [`Bulkhead::acquire`] is the thin
//! driver that waits with the timer of a [`World`].
//!
//! | setting | default | bound |
//! |---|---|---|
//! | permits (`seats`) | adaptive, 2 to 1000 | 1 to 1 000 000 |
//! | queue | 100 waiting | at most 65 536 |
//! | wait | at most 50 ms and 10 % of the time left, and never into the time a call needs | |
//! | pressure | 5 ms, or as long as a call takes, once the queue has not been empty for 100 ms, or while calls are shed; not for critical-plus | zero for no such limit |
//!
//! Taking a free permit and releasing it cost one atomic operation each; everything else takes a short lock. Memory:
//! some 700 bytes, 2 KiB more when it sheds by rank, some 64 bytes per waiter.

mod cells;
mod permit;
mod queue;
mod settings;
mod shared;

use crate::{AdaptiveLimit, Rank, shed::Shedder, timer::Timer};
pub use cells::{CellBulkhead, CellBulkheadSettings};
use outrigger_kernel::{Deadline, Mono, World};
use parking_lot::Mutex;
pub use permit::{BulkheadPermit, BulkheadPermitRef, Waiter};
use queue::Queue;
pub use settings::{BulkheadSettings, Concurrency};
use shared::{BulkheadCore, WAITING, in_use, low};
use std::{
    fmt,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{AcqRel, Relaxed},
        },
    },
    time::Duration,
};

/// A call that asks for a permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PermitRequest {
    /// The call's priority.
    pub rank: Rank,
    /// The call's deadline.
    pub deadline: Option<Deadline>,
    /// Admits the call at once, outside all limits. For health checks, administration and other traffic that is bounded
    /// elsewhere.
    pub exempt: bool,
}

/// A bulkhead. Clones share their state.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{Bulkhead, BulkheadSettings, PermitRequest, Entry, Concurrency};
///
/// let bulkhead = Bulkhead::new(BulkheadSettings {
///     seats: Concurrency::Fixed(1),
///     queue_max: 0,
///     ..BulkheadSettings::default()
/// });
/// let first = bulkhead.enter(&PermitRequest::default(), Mono(0))?;
/// let refused = bulkhead.enter(&PermitRequest::default(), Mono(0)).unwrap_err();
/// assert_eq!(refused.why.as_str(), "full");
/// drop(first);
/// assert!(bulkhead.enter(&PermitRequest::default(), Mono(0)).is_ok());
/// # Ok::<(), outrigger_resilience::Refused>(())
/// ```
#[derive(Clone)]
pub struct Bulkhead(Arc<BulkheadCore>);

/// A snapshot of a bulkhead, for metrics and consoles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BulkheadStatus {
    /// The current number of permits.
    pub seats: u32,
    /// How many permits are in use.
    pub seated: u32,
    /// The number of waiting calls.
    pub waiting: u32,
    /// The typical duration of a call; zero if none has ended lately.
    pub service: Duration,
    /// The lowest rank that is admitted, as a number below [`Rank::COUNT`]; 0 if no calls are shed.
    pub level: u16,
}

/// Why there was no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// No permit and no room in the queue, or a call of higher rank needed it.
    Full,
    /// The call waited for the maximum time.
    Waited,
    /// The call has less time left than a call usually takes.
    TooLate,
    /// The call was shed under overload in favour of higher ranks.
    Shed,
}

impl RefusalReason {
    /// The reason as a word for metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Waited => "waited",
            Self::TooLate => "too-late",
            Self::Shed => "shed",
        }
    }
}

/// A bulkhead rejected a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no room for another call ({}); try again in {retry_after:?}", why.as_str())]
pub struct Refused {
    /// The reason.
    pub why: RefusalReason,
    /// The delay to suggest in `Retry-After`: at least a second, growing with the overload.
    pub retry_after: Duration,
}

/// The result of asking for a permit.
#[derive(Debug)]
pub enum Entry {
    /// The call has a permit.
    Seated(BulkheadPermit),
    /// The call waits in the queue.
    Queued(Waiter),
}

impl Bulkhead {
    /// An empty bulkhead.
    #[must_use]
    pub fn new(settings: BulkheadSettings) -> Self {
        let settings = settings.bounded();
        let limit = AdaptiveLimit::new(match settings.seats {
            Concurrency::Fixed(seats) => crate::LimitSettings::fixed(seats),
            Concurrency::Adaptive(limit) => limit,
        });
        Self(Arc::new(BulkheadCore {
            taken: AtomicU64::new(0),
            limit,
            shedder: settings.sheds.then(Shedder::new),
            latest_time: AtomicU64::new(0),
            queue: Mutex::new(Queue::new(
                settings.queue_max,
                settings.pressure_target,
                settings.pressure_interval,
            )),
            settings,
        }))
    }

    /// Takes a permit if one is free and no call waits, without queueing, measuring or shedding. Used for hedges.
    #[inline]
    #[must_use]
    pub fn try_acquire(&self) -> Option<BulkheadPermitRef<'_>> {
        self.0.try_take().then(|| BulkheadPermitRef { core: &self.0 })
    }

    /// Like [`Self::try_acquire`], but the permit is owned and its call can be measured.
    #[must_use]
    pub fn try_acquire_owned(&self, now: Mono) -> Option<BulkheadPermit> {
        self.0.try_take().then(|| self.new_permit(now))
    }

    /// Takes a permit even if none is free: for a response body that still streams after its call has ended. Take it
    /// before the call releases its own permit, so that no waiter gets that permit in between.
    pub fn force_acquire(&self) -> BulkheadPermit {
        self.0.taken.fetch_add(1, AcqRel);
        self.new_permit(Mono(0))
    }

    /// Asks for a permit.
    ///
    /// # Errors
    /// [`Refused`] if the call gets no permit and cannot wait for one.
    pub fn enter(&self, permit_request: &PermitRequest, now: Mono) -> Result<Entry, Refused> {
        if permit_request.exempt {
            return Ok(Entry::Seated(BulkheadPermit {
                bulkhead: Some(self.clone()),
                since: now,
                counted: false,
            }));
        }
        if let Some(shedder) = &self.0.shedder {
            let busy = self.0.full();
            if !shedder.keeps(permit_request.rank, busy, now) {
                return Err(self.refused(RefusalReason::Shed));
            }
        }

        if self.0.too_late(permit_request, now) {
            return Err(self.refused(RefusalReason::TooLate));
        }
        if self.0.try_take() {
            if let Some(shedder) = &self.0.shedder {
                shedder.served();
            }
            return Ok(Entry::Seated(self.new_permit(now)));
        }
        self.enqueue(permit_request, now)
    }

    /// Acquires a permit, waiting in the queue if necessary.
    ///
    /// # Errors
    /// [`Refused`] if the call gets no permit.
    pub async fn acquire(
        &self,
        world: &dyn World,
        permit_request: &PermitRequest,
    ) -> Result<BulkheadPermit, Refused> {
        let mut waiter = match self.enter(permit_request, world.mono())? {
            Entry::Seated(permit) => return Ok(permit),
            Entry::Queued(waiter) => waiter,
        };
        let mut timer = Timer::default();
        poll_fn(|cx| waiter.poll_in_time(&mut timer, world, cx)).await
    }

    /// The bulkhead's current status.
    #[must_use]
    pub fn status(&self, now: Mono) -> BulkheadStatus {
        let taken = self.0.taken.load(Relaxed);
        BulkheadStatus {
            seats: self.0.capacity(),
            seated: low(taken),
            waiting: low(taken >> 32),
            service: self.0.limit.service(now),
            level: self.level(),
        }
    }

    /// The lowest rank that is admitted now, which callers can check in advance; 0 if no calls are shed.
    #[must_use]
    pub fn level(&self) -> u16 {
        self.0.shedder.as_ref().map_or(0, Shedder::level)
    }

    fn refused(&self, why: RefusalReason) -> Refused {
        let retry_after = self.0.shedder.as_ref().map_or(RETRY_AFTER_MIN, Shedder::retry_after);
        Refused { why, retry_after }
    }

    fn new_permit(&self, now: Mono) -> BulkheadPermit {
        BulkheadPermit { bulkhead: Some(self.clone()), since: now, counted: true }
    }

    fn enqueue(&self, permit_request: &PermitRequest, now: Mono) -> Result<Entry, Refused> {
        let core = &self.0;
        let until = core.wait_until(permit_request, now);
        let mut queue = core.queue(now);
        // Remove expired waiters before rejecting a call for a full queue.
        core.grant_waiting(&mut queue, now);

        let may_wait = until > now && core.settings.queue_max > 0;
        if may_wait && let Some((answer, evicted)) = queue.push(permit_request.rank, now, until) {
            core.taken.fetch_add(WAITING, AcqRel);
            core.count_rejected(evicted);
            // A permit may have been released before the waiter became visible.
            core.grant_waiting(&mut queue, now);
            return Ok(Entry::Queued(Waiter {
                bulkhead: self.clone(),
                answer: Some(answer),
                until,
            }));
        }
        drop(queue);

        // A permit may have been released in the meantime.
        if core.try_take() {
            return Ok(Entry::Seated(self.new_permit(now)));
        }
        if let Some(shedder) = &core.shedder {
            shedder.refused();
        }
        Err(self.refused(RefusalReason::Full))
    }
}

const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

impl fmt::Debug for Bulkhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let taken = self.0.taken.load(Relaxed);
        let seats = self.0.capacity();
        write!(f, "Bulkhead({} of {seats}, {} waiting)", in_use(taken), taken >> 32)
    }
}

#[cfg(test)]
mod tests;
