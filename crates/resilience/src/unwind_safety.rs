//! The public types that may be used across `catch_unwind`.
//!
//! That is part of the released interface, and the compiler does not infer it through a lock without poisoning.

use crate::{
    AdaptiveLimit, Balancer, Bulkhead, BulkheadPermit, BulkheadPermitRef, Busy, CellBulkhead,
    EndpointHandle, KeyedRateLimiter, Pick, PolicyStates, RateLimiter, ShareHolder, Throttle,
    TokenBucket,
    cache::{ResponseCache, Store},
};
use std::panic::{RefUnwindSafe, UnwindSafe};

macro_rules! unwind_safe {
    ($($name:ty),*) => {$(
        impl UnwindSafe for $name {}
        impl RefUnwindSafe for $name {}
    )*};
}

/// For types that share a `T` of the caller's.
macro_rules! unwind_safe_with_parameter {
    ($($name:ident),*) => {$(
        impl<T: RefUnwindSafe> UnwindSafe for $name<T> {}
        impl<T: RefUnwindSafe> RefUnwindSafe for $name<T> {}
    )*};
}

unwind_safe!(AdaptiveLimit, KeyedRateLimiter, RateLimiter, ShareHolder, Throttle, TokenBucket);
unwind_safe!(Bulkhead, BulkheadPermit, BulkheadPermitRef<'_>, CellBulkhead, PolicyStates);
unwind_safe_with_parameter!(Balancer, Busy, EndpointHandle, Pick);

impl<K, V> RefUnwindSafe for Store<K, V> {}
impl<B> UnwindSafe for ResponseCache<B> {}
impl<B> RefUnwindSafe for ResponseCache<B> {}
