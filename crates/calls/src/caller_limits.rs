//! Limits for each caller, route or header value: a rate limit and a bulkhead, so that one noisy caller cannot starve the
//! others.
//!
//! ```text
//!   call --> key: app, method + path, header --> its own rate limit --> its own few cells of the bulkhead --> target
//! ```
//!
//! Callers decide how many keys there are, so both are of a fixed size: the limits of `outrigger_resilience` forget the key
//! that least is held against, and cells are dealt by a hash. A call that lacks what is asked for counts with all others
//! that lack it.

use crate::{Body, CallError, CallPolicy, invoke::Outgoing};
use http::{HeaderName, HeaderValue, Response};
use outrigger_kernel::Mono;
use outrigger_resilience::{
    Algorithm, Bulkhead, CellBulkhead, CellBulkheadSettings, KeyedRateLimiter, Quota, reason,
};
use std::{borrow::Cow, sync::Arc};

pub(crate) const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
pub(crate) const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

/// What a call counts under. Calls that are equal in all that is named count together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitKey {
    /// The app that calls, as far as it is proved.
    pub caller: bool,
    /// Method and path.
    pub route: bool,
    /// The value of this header.
    pub header: Option<HeaderName>,
}

/// A rate limit for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerRateLimit {
    /// What is one key.
    pub by: LimitKey,
    /// What holds for each.
    pub quota: Quota,
    /// How it is counted.
    pub algorithm: Algorithm,
    /// About how many keys are remembered at a time.
    pub keys_max: usize,
}

/// A bulkhead in cells, of which each key has a few.
#[derive(Clone, Debug, PartialEq)]
pub struct CallerBulkhead {
    /// What is one key.
    pub by: LimitKey,
    /// The cells.
    pub cells: CellBulkheadSettings,
}

/// Limits by key, as far as there are any, with what they know. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct CallerLimits {
    limit: Option<Arc<(CallerRateLimit, KeyedRateLimiter)>>,
    bulkhead: Option<Arc<(CallerBulkhead, CellBulkhead)>>,
}

impl LimitKey {
    fn key<'a>(&self, request: &'a Outgoing) -> [Cow<'a, str>; 5] {
        let info = request.info.as_deref();
        let caller = info.and_then(|info| info.caller.as_ref()).filter(|_| self.caller);
        let (namespace, app) =
            caller.map_or(("", ""), |caller| (&*caller.namespace, &*caller.app_id));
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
        [namespace.into(), app.into(), method.into(), path.into(), value]
    }

    /// Whether it takes more to know the key than the request itself.
    fn needs_call_info(&self) -> bool {
        self.caller || self.route
    }
}

impl CallerLimits {
    /// With nothing counted yet. The seed should be random, so that callers cannot choose keys that are taken for one.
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

    /// The same for another target, of which nothing is known yet.
    pub(crate) fn anew(&self, seed: u64) -> Self {
        let limit = self.limit.as_ref().map(|limit| limit.0.clone());
        Self::new(limit, self.bulkhead.as_ref().map(|bulkhead| bulkhead.0.clone()), seed)
    }

    /// The same with what `old` knows, as far as it is set as before.
    pub(crate) fn keeping(&self, old: &Self) -> Self {
        Self { limit: kept(&self.limit, &old.limit), bulkhead: kept(&self.bulkhead, &old.bulkhead) }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.limit.is_none() && self.bulkhead.is_none()
    }

    /// Whether the caller, or the method inside of a message, has to be known.
    pub(crate) fn need_call_info(&self) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.0.by.needs_call_info())
            || self.bulkhead.as_ref().is_some_and(|bulkhead| bulkhead.0.by.needs_call_info())
    }

    /// The caller's part of the bulkhead, where each has one.
    pub(crate) fn cell(&self, request: &Outgoing, now: Mono) -> Option<Bulkhead> {
        let (settings, cells) = &**self.bulkhead.as_ref()?;
        let tenant = settings.by.key(request).join("\n");
        cells.emptiest(&cells.hand(tenant.as_bytes()), now).cloned()
    }
}

/// The old one of two, if it is set as the new one.
fn kept<S: PartialEq, T>(
    new: &Option<Arc<(S, T)>>,
    old: &Option<Arc<(S, T)>>,
) -> Option<Arc<(S, T)>> {
    let same = new.as_ref().map(|new| &new.0) == old.as_ref().map(|old| &old.0);
    if same { old.clone() } else { new.clone() }
}

/// The caller's remaining quota, for the response headers.
#[derive(Debug)]
pub(crate) struct Counted([Option<HeaderValue>; 2]);

impl Counted {
    /// Adds it to what other hops say of limits of theirs.
    pub(crate) fn write_headers(self, answer: &mut Response<Body>) {
        for (name, value) in [RATE_LIMIT_POLICY, RATE_LIMIT].into_iter().zip(self.0) {
            if let Some(value) = value {
                answer.headers_mut().append(name, value);
            }
        }
    }
}

impl CallPolicy {
    /// Counts a call, where each key has a limit of its own.
    pub(crate) fn count(
        &self,
        request: &Outgoing,
        target: &str,
        now: Mono,
    ) -> Result<Option<Counted>, CallError> {
        let Some(limit) = &self.options().limits.limit else { return Ok(None) };
        let (CallerRateLimit { by, quota, .. }, limiter) = &**limit;
        let key = by.key(request);
        let decision = limiter.decide(&key.each_ref().map(|part| &**part), 1, now);
        if decision.allowed {
            let values = [quota.field(target).to_string(), decision.field(target).to_string()];
            return Ok(Some(Counted(values.map(|text| HeaderValue::try_from(text).ok()))));
        }
        self.report_decision(reason::RATE_LIMITED);
        Err(CallError::NotAdmitted {
            target: target.to_owned(),
            reason: reason::RATE_LIMITED,
            retry_after: decision.retry_after,
            quota: Some(*quota),
        })
    }
}
