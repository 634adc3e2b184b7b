//! The policies as `tower` layers (middleware). With the feature `tower`, which is on unless
//! switched off.
//!
//! | layer | file | puts around a service |
//! |---|---|---|
//! | [`PolicyLayer`] | `policy.rs` | a whole [`crate::Policy`]: deadline, retries and hedges, breaker, bulkhead, timeout |
//! | [`DeadlineLayer`] | `deadline.rs` | one deadline, from the request or a default |
//! | [`RateLimitLayer`] | `rate.rs` | a rate limit: for all, per key, or a share of one for many nodes |
//! | [`ThrottleLayer`] | `throttle.rs` | a [`crate::Throttle`]: calls that the target would refuse are not sent |
//! | [`RetryLayer`] | `retry.rs` | a [`crate::Retry`], within a [`crate::Budget`] if there is one |
//! | [`BulkheadLayer`] | `bulkhead.rs` | a [`crate::Bulkhead`]: permits, a bounded queue, shedding |
//! | [`BreakerLayer`] | `breaker.rs` | a [`crate::Breaker`] |
//! | [`TimeoutLayer`] | `timeout.rs` | a timeout |
//!
//! From the deadline on they are in the order in which to nest them, outermost first. A refusal by a limit, a throttle,
//! a bulkhead or a breaker is a [`Denied::Refused`]. A call that completes at once passes each without an allocation.
//! In place of three or more of them, use the whole policy: it reads the clock once for all, and its parts cooperate.
//!
//! | layer | file | puts around a service |
//! |---|---|---|
//! | [`CacheLayer`] | `cache.rs` | a [`crate::cache::ResponseCache`]; outermost |
//! | [`SingleFlightLayer`] | `flight.rs` | [`crate::SingleFlight`]: equal requests share one call; just inside the cache |
//! | [`Balance`] | `balance.rs` | a [`crate::Balancer`]: a service in front of several |
//! | [`FaultLayer`] | `fault.rs` | [`crate::Faults`]; innermost |
//!
//! The layers are thin: the state machines decide, and time and timers come from a [`outrigger_kernel::World`].

/// Implements `Debug` as the type's name, for types whose fields are not `Debug`.
macro_rules! opaque {
    ($type:ident<$($of:ident),*>) => {
        impl<$($of),*> std::fmt::Debug for $type<$($of),*> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($type))
            }
        }
    };
}

/// Makes a type a layer that wraps services in `$with`.
macro_rules! layer {
    ($layer:ident<$($of:ident),*> in $with:ident) => {
        impl<S, $($of: Clone),*> tower_layer::Layer<S> for $layer<$($of),*> {
            type Service = $with<S, Self>;

            fn layer(&self, inner: S) -> Self::Service {
                $with { inner, layer: self.clone() }
            }
        }

        opaque!($layer<$($of),*>);
    };
}

mod balance;
mod breaker;
mod bulkhead;
mod cache;
mod deadline;
mod denied;
mod fault;
mod flight;
mod guard;
mod policy;
mod rate;
mod retry;
mod throttle;
mod timeout;

pub use balance::{Balance, BalanceFuture};
pub use breaker::{BreakerFuture, BreakerLayer, WithBreaker};
pub use bulkhead::{BulkheadFuture, BulkheadLayer, WithBulkhead};
pub use cache::{CacheLayer, WithCache};
pub use deadline::{DeadlineFuture, DeadlineLayer, WithDeadline};
pub use denied::Denied;
pub use fault::{FaultFuture, FaultLayer, WithFaults};
pub use flight::{FlightFuture, NotShared, SingleFlightLayer, WithFlights};
pub use guard::{Guard, Guarded, GuardedFuture, Observer};
pub use policy::{PolicyLayer, Refusal, WithPolicy};
pub use rate::{RateLimitFuture, RateLimitLayer, WithRateLimit};
pub use retry::{RetryFuture, RetryLayer, WithRetry};
pub use throttle::{ThrottleFuture, ThrottleLayer, WithThrottle};
pub use timeout::{TimeoutFuture, TimeoutLayer, WithTimeout};

#[cfg(test)]
mod alone_tests;
#[cfg(test)]
mod guard_tests;
#[cfg(test)]
mod tests;

/// A service with a layer around it.
#[derive(Clone, Debug)]
pub struct With<S, L> {
    inner: S,
    layer: L,
}

#[expect(deprecated, reason = "released programs use them")]
pub use crate::deprecated::FlightLayer;
