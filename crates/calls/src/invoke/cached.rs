//! HTTP response cache (RFC 9111) with single flight: callers who ask for the same thing at once share one call.
//!
//! ```text
//!   GET --look--> hit ----------------------------------------------------> answer (a refresh behind it, if due)
//!             --> miss, or to be asked about --> flight( look again, call, keep ) --+--> all who waited for it
//!                                                     ^ one at a time               |
//!                                                                                   +--> not for all: the first one has
//!                                                                                        it, the others call themselves
//! ```
//!
//! This file handles the headers that a caller gets (`Age`, `Cache-Status` of RFC 9211), and the deadlines: every caller
//! waits until its own, and the shared call runs until that of the caller that started it. If it times out, a waiter with
//! more time starts it again.
//!
//! The access list has been checked for every caller before the cache is used.

use super::{AccessQuery, Invoker, attempts::Terms, policy::CallPolicy};
use crate::{
    Body, CallError, Phase, Timeouts, body,
    header_value::header_value,
    http_client::{Outgoing, Upload},
    marks::DEGRADED,
    outbound::is_redirected,
    response_cache::{CacheRequest, CacheState, Fetched, HttpCache, LOAD_WITHIN, SharedCall},
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header};
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_resilience::{
    CallContext,
    cache::{Hit, Lookup, RequestHead, Times},
    reason,
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// How often a caller joins a shared call that times out, before it makes its own.
const ROUNDS_MAX: u32 = 4;

/// The `Cache-Status` header (RFC 9211), to which each cache on the way appends.
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The slot for a response that only the caller that started the call may have.
type PrivateResponse = Arc<Mutex<Option<Response<Body>>>>;

impl Invoker {
    /// Sends a request through the response cache.
    pub(crate) async fn through_cache(
        &self,
        cache: &HttpCache,
        policy: &CallPolicy,
        mut request: Outgoing,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let state = cache.state();
        let method = request.head.method.clone();
        let cache_request = CacheRequest {
            scope: state.scope(terms.target, &request),
            uri: request.head.uri.to_string(),
            headers: request.head.headers.clone(),
        };
        let now = world.mono();

        // A request with a body is not cached, since the body is not part of the key.
        let is_plain = method == Method::GET && matches!(request.upload, Upload::Empty);
        match is_plain.then(|| state.cache.lookup(&cache_request.head(), now, world.random())) {
            None | Some(Lookup::Bypass) => {
                policy.report_decision(reason::CACHE_BYPASS);
                let writes = state.writes(terms.target, &request);
                let mut response = self.send(&mut request, &terms).await?;
                if !is_plain {
                    let head = RequestHead { method: &method, ..cache_request.head() };
                    state.cache.after(&head, response.status(), world.mono());
                    let failed =
                        response.status().is_client_error() || response.status().is_server_error();
                    if !failed && !method.is_safe() {
                        writes.fetch_add(1, Ordering::AcqRel);
                    }
                }

                let why = if method == Method::GET { "fwd=bypass" } else { "fwd=method" };
                add_cache_status(&mut response, why);
                Ok(response)
            }
            Some(Lookup::NotCached) => {
                let mut response = Response::new(body::empty());
                *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
                add_cache_status(&mut response, "detail=only-if-cached");
                Ok(response)
            }
            Some(Lookup::Hit(hit)) => {
                let is_stale = !hit.late.is_zero();
                policy.report_decision(if is_stale {
                    reason::CACHE_STALE
                } else {
                    reason::CACHE_HIT
                });
                let response = from_cache(&hit, now, "hit", "");
                if hit.is_due {
                    self.refresh(state, policy, request, cache_request, &terms);
                }
                Ok(response)
            }
            Some(Lookup::Miss | Lookup::Ask(_)) => {
                self.fetch(state, policy, request, cache_request, terms).await
            }
        }
    }

    /// Joins the shared call for this request, or starts it.
    async fn fetch(
        &self,
        state: &Arc<CacheState>,
        policy: &CallPolicy,
        mut request: Outgoing,
        cache_request: CacheRequest,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let private: PrivateResponse = Arc::default();
        let ends = terms.timeouts.ends(world).unwrap_or(Deadline::after(world, LOAD_WITHIN));
        let mut rounds = 0;
        let mut is_first = true;
        let fetched = loop {
            let copy = request.replay();
            let slot = Some(Arc::clone(&private));
            let begin = || self.load(state, copy, cache_request.clone(), &terms, ends, slot);
            let now = world.mono();
            let fetched = if state.is_unshared(&cache_request, now) {
                Box::pin(begin()).await
            } else if let Ok(joined) =
                state.flights.join(state.cache.flight_key(&cache_request.head()), now, begin)
            {
                is_first = joined.is_first();
                let result = within(world, ends, joined).await.map_err(|_| CallError::Timeout {
                    target: terms.target.id().to_owned(),
                    waiting_for: Phase::Answer,
                })?;
                result.unwrap_or(Fetched::NotShared)
            } else {
                policy.report_decision(reason::COALESCE_CROWDED);
                Fetched::NotShared
            };
            rounds += 1;
            match fetched {
                // The caller that started the call had less time than this one, so start it again.
                Fetched::TimedOut(_) if !is_first && rounds < ROUNDS_MAX => {}
                Fetched::TimedOut(_) if !is_first => break Fetched::NotShared,
                fetched => break fetched,
            }
        };
        let fetched = if is_first { fetched } else { fetched.matching(&cache_request.headers) };
        policy.report_decision(if is_first { fetched.reason() } else { reason::COALESCED });

        let now = world.mono();
        let collapsed = if is_first { "" } else { "; collapsed" };
        match fetched {
            Fetched::Cached { stored, confirmed } => {
                let how = if confirmed { "fwd=stale; fwd-status=304" } else { "fwd=miss; stored" };
                Ok(from_cache(&stored.answer(&cache_request.head(), now), now, how, collapsed))
            }
            Fetched::Stale { stored, status } => {
                let status = status.map(|status| format!("; fwd-status={}", status.as_u16()));
                let how = format!("fwd=stale{}", status.unwrap_or_default());
                let mut response =
                    from_cache(&stored.answer(&cache_request.head(), now), now, &how, "");
                response.headers_mut().insert(DEGRADED, HeaderValue::from_static("stale"));
                Ok(response)
            }
            Fetched::Shared { whole, .. } => {
                let mut response = Response::clone(&whole).map(body::full);
                add_cache_status(&mut response, &format!("fwd=miss; stored=?0{collapsed}"));
                Ok(response)
            }
            Fetched::Failed(error) | Fetched::TimedOut(error) => Err(CallError::Shared(error)),
            Fetched::NotShared => {
                let response = private.lock().take();
                // The shared call follows redirects, which a call that is sent once does not.
                let response =
                    response.filter(|response| !(terms.is_sent_once && is_redirected(response)));
                let mut response = match response {
                    Some(response) => response,
                    None => self.send(&mut request, &terms).await?,
                };
                add_cache_status(&mut response, "fwd=miss; stored=?0");
                Ok(response)
            }
        }
    }

    /// Refreshes an expiring or stale entry in the background, unless a call for it is in flight.
    fn refresh(
        &self,
        state: &Arc<CacheState>,
        policy: &CallPolicy,
        request: Outgoing,
        cache_request: CacheRequest,
        terms: &Terms<'_>,
    ) {
        let key = state.cache.flight_key(&cache_request.head());
        let due = Deadline::after(self.world(), LOAD_WITHIN);
        let begin = || self.load(state, Some(request), cache_request, terms, due, None);
        let Ok(joined) = state.flights.join(key, self.world().mono(), begin) else { return };
        if joined.is_first() {
            policy.report_decision(reason::CACHE_REFRESH);
            let task = async move { drop(joined.await) };
            drop(self.world().spawn("cache refresh", Box::pin(task)));
        }
    }

    /// The shared call, with the deadline `due`. Any waiter may come to poll it, so it owns all its data.
    fn load(
        &self,
        state: &Arc<CacheState>,
        request: Option<Outgoing>,
        cache_request: CacheRequest,
        terms: &Terms<'_>,
        due: Deadline,
        private: Option<PrivateResponse>,
    ) -> impl Future<Output = Fetched> + Send + use<> {
        let invoker = self.own();
        let state = Arc::clone(state);
        let policy = terms.policy.cloned();
        let target = terms.target.clone();
        let AccessQuery { caller, path, operation } = terms.access;
        let caller = caller.cloned();
        let path = path.clone();
        let operation = operation.cloned();
        let reconnect = terms.reconnect.cloned();
        let classify = terms.classify;
        let Timeouts { idle, stream_idle, .. } = terms.timeouts;
        let timeouts = Timeouts::idle(idle).stream_idle(stream_idle).answer_by(due);
        let context = CallContext { deadline: due, ..terms.context };
        async move {
            let terms = Terms {
                target: &target,
                access: AccessQuery {
                    caller: caller.as_ref(),
                    path: &path,
                    operation: operation.as_ref(),
                },
                policy: policy.as_ref(),
                reconnect: reconnect.as_ref(),
                timeouts,
                classify,
                context,
                log: None,
                is_sent_once: false,
                header_deadline: None,
            };
            invoker.call_and_keep(&state, request, &cache_request, terms, private).await
        }
    }

    /// Makes the call, and stores the response if allowed; a response that is not shareable goes to `private`.
    ///
    /// `request` is `None` if it could not be copied, which never happens to one without a body.
    async fn call_and_keep(
        &self,
        state: &CacheState,
        request: Option<Outgoing>,
        cache_request: &CacheRequest,
        terms: Terms<'_>,
        private: Option<PrivateResponse>,
    ) -> Fetched {
        let world = self.world();
        let asked_at = world.mono();
        // Another flight may have ended between the first lookup and the join. The random value 0 makes an early
        // refresh due whenever it can be, since this call may be such a refresh.
        let cached = match state.cache.lookup(&cache_request.head(), asked_at, 0) {
            Lookup::Hit(hit) if private.is_some() || !hit.is_due => {
                return Fetched::Cached { stored: hit.stored, confirmed: false };
            }
            Lookup::Hit(hit) => Some(hit.stored),
            Lookup::Ask(stored) => Some(stored),
            _ => None,
        };
        let Some(mut request) = request else { return Fetched::NotShared };
        let headers = request.headers_mut();

        // The response is for all waiters, so the caller's validators are not sent; they are compared with it later.
        headers.remove(header::IF_NONE_MATCH);
        headers.remove(header::IF_MODIFIED_SINCE);
        for (name, value) in cached.iter().flat_map(|stored| stored.conditions()) {
            headers.insert(name, value);
        }

        let result = self.send(&mut request, &terms).await;
        let failed = match &result {
            Ok(response) => response.status().is_server_error(),
            Err(error) => error.is_failure(),
        };
        if failed && let Some(hit) = state.cache.stale_if_error(&cache_request.head(), world.mono())
        {
            let status = result.ok().map(|response| response.status());
            return Fetched::Stale { stored: hit.stored, status };
        }

        let response = match result {
            Ok(response) => response,
            // A timer may fire early by the difference between two clocks.
            Err(error)
                if terms.context.deadline.remaining(world.mono()) < Duration::from_millis(2) =>
            {
                return Fetched::TimedOut(Arc::new(error));
            }
            Err(error) => return Fetched::Failed(Arc::new(error)),
        };

        let now = world.mono();
        let wall = world.wall();
        let random = world.random();
        let times = Times { asked_at, now, wall, random };
        let call = SharedCall { target: terms.target.id(), deadline: terms.context.deadline };
        let kept = state.keep(cached.as_deref(), response, cache_request, times, call, world).await;
        kept.unwrap_or_else(|response| {
            if let Some(private) = private {
                *private.lock() = Some(response);
            }
            Fetched::NotShared
        })
    }
}

/// Appends this cache's entry to `Cache-Status`.
fn add_cache_status(response: &mut Response<Body>, what: &str) {
    if let Ok(value) = header_value(format!("outrigger; {what}")) {
        response.headers_mut().append(CACHE_STATUS, value);
    }
}

/// Builds the response for a cache hit, with `Age` and `Cache-Status`.
fn from_cache(hit: &Hit<Bytes>, now: Mono, how: &str, collapsed: &str) -> Response<Body> {
    let stored = &hit.stored;
    let content = if hit.not_modified { body::empty() } else { body::full(stored.body.clone()) };
    let mut response = Response::new(content);
    *response.status_mut() =
        if hit.not_modified { StatusCode::NOT_MODIFIED } else { stored.status };
    *response.headers_mut() = stored.headers.clone();
    if hit.not_modified {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response.headers_mut().insert(header::AGE, HeaderValue::from(hit.age.as_secs()));

    let ttl = match hit.late.as_secs() {
        _ if hit.late.is_zero() => stored.fresh_left(now).as_secs().to_string(),
        late => format!("-{late}"),
    };
    add_cache_status(&mut response, &format!("{how}; ttl={ttl}{collapsed}"));
    response
}
