//! The former names of public items, which released programs may use.

use crate::{
    Attempts, Breaker, Bulkhead, BulkheadPermit, BulkheadPermitRef, BulkheadSettings,
    CachedDuration, Class, EndpointHandle, FallbackPosition, FaultPlan, Joined, KeyedRateLimiter,
    Matching, PermitRequest, Pick, PickConstraints, PolicyState, Refused, SingleFlight,
    SingleFlightSettings, Throttle, Waiter,
    cache::{Early, EntryState, Hit, Lifetime, Lookup, RequestHead, ResponseCache},
    layers::{PolicyLayer, SingleFlightLayer},
};
use outrigger_kernel::{Mono, World};
use std::{
    hash::Hash,
    task::{Poll, Waker},
};

impl Attempts {
    /// The old name of [`Self::record_endpoint`].
    #[deprecated(note = "renamed to `record_endpoint`")]
    pub fn went_to(&mut self, endpoint: u64) {
        self.record_endpoint(endpoint)
    }

    /// The old name of [`Self::undo_begin`].
    #[deprecated(note = "renamed to `undo_begin`")]
    pub fn unmade(&mut self) {
        self.undo_begin()
    }
}

impl FaultPlan {
    /// The old name of [`Self::is_empty`].
    #[deprecated(note = "renamed to `is_empty`")]
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.is_empty()
    }
}

impl<K: Eq + Hash, V> Joined<K, V> {
    /// The old name of [`Self::keep_running`].
    #[deprecated(note = "renamed to `keep_running`")]
    pub fn keeper(&self) -> impl Future<Output = ()> + use<K, V>
    where
        K: Send + Sync + 'static,
        V: Clone + Send + 'static,
    {
        self.keep_running()
    }
}

/// The old name of [`SingleFlight`].
#[deprecated(note = "renamed to `SingleFlight`")]
pub type Flights<K, V> = SingleFlight<K, V>;

/// The old name of [`SingleFlightSettings`].
#[deprecated(note = "renamed to `SingleFlightSettings`")]
pub type FlightSettings = SingleFlightSettings;

/// The old name of [`CachedDuration`].
#[deprecated(note = "renamed to `CachedDuration`")]
pub type Memo = CachedDuration;

/// The old name of [`FallbackPosition`].
#[deprecated(note = "renamed to `FallbackPosition`")]
pub type Rung = FallbackPosition;

/// The old name of [`BulkheadPermit`].
#[deprecated(note = "renamed to `BulkheadPermit`")]
pub type Seat = BulkheadPermit;

/// The old name of [`BulkheadPermitRef`].
#[deprecated(note = "renamed to `BulkheadPermitRef`")]
pub type SeatRef<'a> = BulkheadPermitRef<'a>;

/// The old name of [`crate::Concurrency`]. Not a type alias, through which variants cannot be imported.
#[deprecated(note = "renamed to `Concurrency`")]
pub use crate::Concurrency as Seats;

/// The old name of [`EndpointHandle`].
#[deprecated(note = "renamed to `EndpointHandle`")]
pub type Answerer<T> = EndpointHandle<T>;

/// The old name of [`PickConstraints`].
#[deprecated(note = "renamed to `PickConstraints`")]
pub type Ask<'a> = PickConstraints<'a>;

/// The old name of [`PermitRequest`].
#[deprecated(note = "renamed to `PermitRequest`")]
pub type Entrant = PermitRequest;

/// The old name of [`crate::BudgetExhausted`].
#[deprecated(note = "renamed to `BudgetExhausted`")]
pub use crate::BudgetExhausted as Spent;

/// The old name of [`crate::BudgetPermit`].
#[deprecated(note = "renamed to `BudgetPermit`")]
pub use crate::BudgetPermit as Extra;

/// The old name of [`crate::InFlightGuard`].
#[deprecated(note = "renamed to `InFlightGuard`")]
pub use crate::InFlightGuard as UnderWay;

/// The old name of [`crate::RefusalReason`].
#[deprecated(note = "renamed to `RefusalReason`")]
pub use crate::RefusalReason as Why;

/// The old name of [`crate::TooManyWaiters`].
#[deprecated(note = "renamed to `TooManyWaiters`")]
pub use crate::TooManyWaiters as Crowded;

impl Class {
    /// The old name of [`Self::is_server_fault`].
    #[deprecated(note = "renamed to `is_server_fault`")]
    #[must_use]
    pub fn is_trouble(self) -> bool {
        self.is_server_fault()
    }
}

impl Matching {
    /// The old name of [`Self::server_faults`].
    #[deprecated(note = "renamed to `server_faults`")]
    #[must_use]
    pub fn trouble() -> Self {
        Self::server_faults()
    }
}

impl PolicyState {
    /// The old name of [`Self::with_shared_breaker`].
    #[deprecated(note = "renamed to `with_shared_breaker`")]
    #[must_use]
    pub fn breaking(self, breaker: Option<Breaker>) -> Self {
        self.with_shared_breaker(breaker)
    }

    /// The old name of [`Self::with_bulkhead`].
    #[deprecated(note = "renamed to `with_bulkhead`")]
    #[must_use]
    pub fn seating(self, bulkhead: Option<Bulkhead>) -> Self {
        self.with_bulkhead(bulkhead)
    }
}

impl Throttle {
    /// The old name of [`Self::record_shed_level`].
    #[deprecated(note = "renamed to `record_shed_level`")]
    pub fn told(&self, level: u16, now: Mono) {
        self.record_shed_level(level, now)
    }
}

impl Lifetime {
    /// The old name of [`Self::state`].
    #[deprecated(note = "renamed to `state`")]
    #[must_use]
    pub fn standing(&self, now: Mono, early: Early, random: u64) -> EntryState {
        self.state(now, early, random)
    }
}

/// The old name of [`EntryState`].
#[deprecated(note = "renamed to `EntryState`")]
pub use crate::cache::EntryState as Standing;

impl<B: Clone> ResponseCache<B> {
    /// The old name of [`Self::lookup`].
    #[deprecated(note = "renamed to `lookup`")]
    #[must_use]
    pub fn look(&self, request: &RequestHead<'_>, now: Mono, random: u64) -> Lookup<B> {
        self.lookup(request, now, random)
    }

    /// The old name of [`Self::stale_if_error`].
    #[deprecated(note = "renamed to `stale_if_error`")]
    #[must_use]
    pub fn rescue(&self, request: &RequestHead<'_>, now: Mono) -> Option<Hit<B>> {
        self.stale_if_error(request, now)
    }
}

impl KeyedRateLimiter {
    /// The old name of [`Self::capacity`].
    #[deprecated(note = "renamed to `capacity`")]
    #[must_use]
    pub fn places(&self) -> usize {
        self.capacity()
    }
}

impl<T> Pick<T> {
    /// The old name of [`Self::endpoint_handle`].
    #[deprecated(note = "renamed to `endpoint_handle`")]
    #[must_use]
    pub fn answerer(&self) -> EndpointHandle<T> {
        self.endpoint_handle()
    }
}

/// The old name of [`SingleFlightLayer`].
#[deprecated(note = "renamed to `SingleFlightLayer`")]
pub type FlightLayer<K, A, F> = SingleFlightLayer<K, A, F>;

impl<X, C> PolicyLayer<X, C> {
    /// The old name of [`Self::with_state`].
    #[deprecated(note = "renamed to `with_state`")]
    #[must_use]
    pub fn remembering(self, state: PolicyState) -> Self {
        self.with_state(state)
    }
}

impl Bulkhead {
    /// The old name of [`Self::try_acquire`].
    #[deprecated(note = "renamed to `try_acquire`")]
    #[must_use]
    pub fn try_seat(&self) -> Option<BulkheadPermitRef<'_>> {
        self.try_acquire()
    }

    /// The old name of [`Self::try_acquire_owned`].
    #[deprecated(note = "renamed to `try_acquire_owned`")]
    #[must_use]
    pub fn try_seat_owned(&self, now: Mono) -> Option<BulkheadPermit> {
        self.try_acquire_owned(now)
    }

    /// The old name of [`Self::force_acquire`].
    #[deprecated(note = "renamed to `force_acquire`")]
    pub fn keep_seat(&self) -> BulkheadPermit {
        self.force_acquire()
    }

    /// The old name of [`Self::acquire`].
    ///
    /// # Errors
    /// As [`Self::acquire`].
    #[deprecated(note = "renamed to `acquire`")]
    pub async fn seat(
        &self,
        world: &dyn World,
        permit_request: &PermitRequest,
    ) -> Result<BulkheadPermit, Refused> {
        self.acquire(world, permit_request).await
    }
}

impl Waiter {
    /// The old name of [`Self::poll_acquire`].
    #[deprecated(note = "renamed to `poll_acquire`")]
    pub fn poll_seat(&mut self, now: Mono, waker: &Waker) -> Poll<Result<BulkheadPermit, Refused>> {
        self.poll_acquire(now, waker)
    }
}

impl BulkheadSettings {
    /// The old name of [`Self::for_server`].
    #[deprecated(note = "renamed to `for_server`")]
    #[must_use]
    pub fn front_door() -> Self {
        Self::for_server()
    }
}
