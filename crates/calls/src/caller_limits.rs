//! Limits for each caller, route or header value: a rate limit and a bulkhead, so that one noisy caller cannot starve the
//! others.
//!
//! ```text
//!   call --> key: app, method + path, header --> its own rate limit --> its own few cells of the bulkhead --> target
//! ```
//!
//! Callers decide how many keys there are, so both have a fixed size: the rate limiter of `outrigger_resilience` evicts
//! the key that has used the least of its quota, and cells are assigned by a hash. Calls that lack a part of the key,
//! such as the header, share one key.

use crate::{
    Body, CallError,
    header_value::header_value,
    http_client::Outgoing,
    marks::{RATE_LIMIT, RATE_LIMIT_POLICY},
};
use http::{HeaderName, HeaderValue, Response};
use outrigger_kernel::Mono;
use outrigger_resilience::{
    Algorithm, Bulkhead, CellBulkhead, CellBulkheadSettings, KeyedRateLimiter, Quota, Watch, reason,
};
use std::{borrow::Cow, sync::Arc};

/// The parts of a call that make up its key. Calls that are equal in all selected parts share a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitKey {
    /// The calling app, if it is authenticated.
    pub caller: bool,
    /// Method and path.
    pub route: bool,
    /// The value of this header.
    pub header: Option<HeaderName>,
}

/// A rate limit for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerRateLimit {
    /// The parts of a call that make up its key.
    pub by: LimitKey,
    /// The quota of each key.
    pub quota: Quota,
    /// The rate limiting algorithm.
    pub algorithm: Algorithm,
    /// The approximate maximum number of keys that are tracked.
    pub keys_max: usize,
}

/// A bulkhead divided into cells, of which each key may use a few (shuffle sharding).
#[derive(Clone, Debug, PartialEq)]
pub struct CallerBulkhead {
    /// The parts of a call that make up its key.
    pub by: LimitKey,
    /// The cells.
    pub cells: CellBulkheadSettings,
}

/// The per-key limits of a policy, if any, with their state. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct CallerLimits {
    limit: Option<Arc<(CallerRateLimit, KeyedRateLimiter)>>,
    bulkhead: Option<Arc<(CallerBulkhead, CellBulkhead)>>,
}

impl LimitKey {
    fn key<'a>(&self, request: &'a Outgoing) -> [Cow<'a, str>; 5] {
        let info = request.info.as_deref();
        let (namespace, app_id) = match info.and_then(|info| info.caller.as_ref()) {
            Some(caller) if self.caller => (&*caller.namespace, &*caller.app_id),
            _ => ("", ""),
        };
        let (method, path) = if self.route {
            let operation = info.and_then(|info| info.operation.as_deref());
            (request.head.method.as_str(), operation.unwrap_or(request.head.uri.path()))
        } else {
            ("", "")
        };

        let value = self.header.as_ref().and_then(|name| request.head.headers.get(name));
        let value = value.map_or(Cow::Borrowed(""), |value| match value.to_str() {
            Ok(text) => Cow::Borrowed(text),
            Err(_) => value.as_bytes().iter().map(|byte| char::from(*byte)).collect(),
        });
        [namespace.into(), app_id.into(), method.into(), path.into(), value]
    }

    /// Whether the key needs the caller or the operation, which the request itself does not have.
    fn needs_call_info(&self) -> bool {
        self.caller || self.route
    }
}

impl CallerLimits {
    /// Limits with fresh state. The seed should be random, so that callers cannot choose keys that collide.
    #[must_use]
    pub fn new(
        limit: Option<CallerRateLimit>,
        bulkhead: Option<CallerBulkhead>,
        seed: u64,
    ) -> Self {
        let limit = limit.map(|limit| {
            let CallerRateLimit { algorithm, quota, keys_max, .. } = limit;
            let limiter = KeyedRateLimiter::new(algorithm, quota, keys_max, seed);
            Arc::new((limit, limiter))
        });
        let bulkhead = bulkhead.map(|bulkhead| {
            let cells = CellBulkhead::new(bulkhead.cells);
            Arc::new((bulkhead, cells))
        });
        Self { limit, bulkhead }
    }

    /// A copy with fresh state, for another target.
    pub(crate) fn with_fresh_state(&self, seed: u64) -> Self {
        let limit = self.limit.as_ref().map(|limit| limit.0.clone());
        Self::new(limit, self.bulkhead.as_ref().map(|bulkhead| bulkhead.0.clone()), seed)
    }

    /// A copy that takes over the state of `old` for each limit whose settings have not changed.
    pub(crate) fn with_state_of(&self, old: &Self) -> Self {
        Self {
            limit: old_if_unchanged(&self.limit, &old.limit),
            bulkhead: old_if_unchanged(&self.bulkhead, &old.bulkhead),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.limit.is_none() && self.bulkhead.is_none()
    }

    /// Whether a limit needs the caller, or the method name inside a message.
    pub(crate) fn need_call_info(&self) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.0.by.needs_call_info())
            || self.bulkhead.as_ref().is_some_and(|bulkhead| bulkhead.0.by.needs_call_info())
    }

    /// Counts a call against the rate limit of its key, if there is one. Fails if the limit is exceeded.
    pub(crate) fn count(
        &self,
        request: &Outgoing,
        target: &str,
        watch: Option<&Arc<dyn Watch>>,
        now: Mono,
    ) -> Result<Option<RateLimitHeaders>, CallError> {
        let Some(limit) = &self.limit else { return Ok(None) };
        let (CallerRateLimit { by, quota, .. }, limiter) = &**limit;
        let key = by.key(request);
        let decision = limiter.decide(&key.each_ref().map(|part| &**part), 1, now);
        if decision.allowed {
            let values = [quota.field(target).to_string(), decision.field(target).to_string()];
            return Ok(Some(RateLimitHeaders(values.map(|text| header_value(text).ok()))));
        }

        if let Some(watch) = watch {
            watch.decided(reason::RATE_LIMITED);
        }
        Err(CallError::NotAdmitted {
            target: target.to_owned(),
            reason: reason::RATE_LIMITED,
            retry_after: decision.retry_after,
            quota: Some(*quota),
        })
    }

    /// The emptiest of the bulkhead cells of the request's key, if there is such a bulkhead.
    pub(crate) fn cell(&self, request: &Outgoing, now: Mono) -> Option<Bulkhead> {
        let (settings, cells) = &**self.bulkhead.as_ref()?;
        let tenant = settings.by.key(request).join("\n");
        cells.emptiest(&cells.hand(tenant.as_bytes()), now).cloned()
    }
}

/// `old` if its settings equal those of `new`, else `new`.
fn old_if_unchanged<S: PartialEq, T>(
    new: &Option<Arc<(S, T)>>,
    old: &Option<Arc<(S, T)>>,
) -> Option<Arc<(S, T)>> {
    let same = new.as_ref().map(|new| &new.0) == old.as_ref().map(|old| &old.0);
    if same { old.clone() } else { new.clone() }
}

/// The caller's remaining quota, for the response headers.
#[derive(Debug)]
pub(crate) struct RateLimitHeaders([Option<HeaderValue>; 2]);

impl RateLimitHeaders {
    /// Appends the rate limit headers to those of other hops.
    pub(crate) fn write_headers(self, response: &mut Response<Body>) {
        for (name, value) in [RATE_LIMIT_POLICY, RATE_LIMIT].into_iter().zip(self.0) {
            if let Some(value) = value {
                response.headers_mut().append(name, value);
            }
        }
    }
}
