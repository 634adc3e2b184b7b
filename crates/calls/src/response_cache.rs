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
//! `outrigger_resilience::cache` decides what may be stored, and for how long. This file handles the traffic: which
//! bodies are read into memory (only those to be stored, up to a limit), the headers that a caller gets (`Age`,
//! `Cache-Status` of RFC 9211), and the deadlines: every caller waits until its own, and the shared call runs until
//! that of the caller that started it. If it times out, a waiter with more time starts it again.
//!
//! The access list has been checked for every caller before the cache is used. A URL whose responses turned out not to
//! be shareable skips single flight for [`UNSHARED_FOR`]: its callers would only queue for nothing.

use crate::{
    Body, BoxError, CallError, CallPolicy, Invoker, Phase, Target, Timeouts, body,
    fault_injection::is_fault_injected,
    http_client::{Outgoing, Upload},
    invoke::{AccessQuery, Terms},
    marks,
    redirects::is_redirected,
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_resilience::{
    CallContext, SingleFlight, SingleFlightSettings,
    cache::{
        CacheSettings, Directives, Hit, Lookup, RequestHead, ResponseCache, ResponseHead, Store,
        StoreBounds, Stored, Times, Uncacheable,
    },
    reason,
};
use parking_lot::Mutex;
use std::{hash::{BuildHasher, RandomState}, sync::{Arc, OnceLock, atomic::{AtomicU64, Ordering}}, time::Duration};

/// The timeout of a call that no caller waits for.
const LOAD_WITHIN: Duration = Duration::from_secs(30);
/// How long buffering a cacheable body may take, while all waiters wait. A slower body is streamed instead.
const BUFFER_WITHIN: Duration = Duration::from_secs(5);
/// How long a URL is remembered as not shareable, and the maximum number of such URLs.
const UNSHARED_FOR: Duration = Duration::from_secs(5);
const UNSHARED_MAX: usize = 4_096;
/// How often a caller joins a shared call that times out, before it makes its own.
const ROUNDS_MAX: u32 = 4;
/// The number of write counters. When two URLs share one, a write to either invalidates both.
const WRITE_COUNTERS: usize = 1 << 16;
/// The maximum number of waiters for one call.
const WAITERS_MAX: usize = 20_000;

/// The `Cache-Status` header (RFC 9211), to which each cache on the way appends.
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The header that marks a response as not the target's current one.
pub(crate) const DEGRADED: HeaderName = HeaderName::from_static("outrigger-degraded");

/// The settings of a response cache.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpCacheSettings {
    /// The caching rules and limits.
    pub cache: CacheSettings,
    /// Request headers that are part of the key.
    pub key_headers: Vec<HeaderName>,
    /// Whether a response without a freshness lifetime is shared among all waiters.
    pub coalesce_any: bool,
}

/// The cache of one policy. All targets that name the policy share its size limits.
#[derive(Debug)]
pub struct HttpCache {
    name: String,
    settings: HttpCacheSettings,
    /// Created on first use, so that a reload can adopt the previous state.
    state: OnceLock<Arc<CacheState>>,
}

#[derive(Debug)]
struct CacheState {
    cache: ResponseCache<Bytes>,
    settings: HttpCacheSettings,
    flights: SingleFlight<String, Fetched>,
    /// URLs whose responses are not shareable, and until when.
    unshared: Store<u64, Mono>,
    /// Write counters by URL, which are part of the key, so that one caller's write invalidates the entries of all
    /// callers.
    writes: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl HttpCache {
    /// An empty cache for the policy `name`.
    #[must_use]
    pub fn new(name: &str, settings: HttpCacheSettings) -> Arc<Self> {
        Arc::new(Self { name: name.to_owned(), settings, state: OnceLock::new() })
    }

    /// The settings.
    #[must_use]
    pub fn settings(&self) -> &HttpCacheSettings {
        &self.settings
    }

    /// The number of URLs with a cached response.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.get().map_or(0, |state| state.cache.len())
    }

    /// Whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes everything. Responses that are in flight at `now` are not stored.
    pub fn clear(&self, now: Mono) {
        if let Some(state) = self.state.get() {
            state.cache.clear_at(now);
        }
    }

    /// Takes over the entries of `old`, if name and settings are the same.
    pub(crate) fn adopt(&self, old: &Self) {
        if self.name == old.name
            && self.settings == old.settings
            && let Some(state) = old.state.get()
        {
            self.state.get_or_init(|| Arc::clone(state));
        }
    }

    fn state(&self) -> &Arc<CacheState> {
        self.state.get_or_init(|| {
            let flights =
                SingleFlightSettings { waiters_max: WAITERS_MAX, forget_after: LOAD_WITHIN };
            let bounds = StoreBounds { entries_max: UNSHARED_MAX, bytes_max: usize::MAX / 2 };
            Arc::new(CacheState {
                writes: (0..WRITE_COUNTERS).map(|_| AtomicU64::new(0)).collect(),
                cache: ResponseCache::new(self.settings.cache.clone()),
                settings: self.settings.clone(),
                flights: SingleFlight::new(flights),
                unshared: Store::new(bounds),
                hasher: RandomState::new(),
            })
        })
    }
}

impl CacheState {
    /// The scope of the cache key: target, write counter, the names of the credentials, and key headers.
    fn scope(&self, target: &Target, request: &Outgoing) -> String {
        let mut scope = target.scope();
        let headers = &request.head.headers;
        scope.push('\n');
        scope.push_str(&self.writes(target, request).load(Ordering::Acquire).to_string());
        // A stored response is bound only to the credentials that its request had, so it would fit a request with more.
        let subject = headers.keys().filter(|name| **name == marks::SUBJECT);
        for name in outrigger_resilience::credentials::names(headers).into_iter().chain(subject) {
            scope.push(' ');
            scope.push_str(name.as_str());
        }
        let origin = ["x-forwarded-proto", "x-forwarded-host"].map(HeaderName::from_static);
        let origin = origin.iter().filter(|_| headers.contains_key(marks::GATEWAY));
        let marks = [marks::GATEWAY, marks::VERSION, marks::VARIANT];
        for name in self.settings.key_headers.iter().chain(&marks).chain(origin) {
            for value in headers.get_all(name) {
                // Values have no line breaks, so the key is unambiguous.
                scope.push('\n');
                scope.push_str(name.as_str());
                scope.push(':');
                scope.extend(value.as_bytes().iter().map(|byte| char::from(*byte)));
            }
        }
        scope
    }

    /// The write counter for the URL of `request`.
    fn writes(&self, target: &Target, request: &Outgoing) -> &AtomicU64 {
        let hash = self.hasher.hash_one((target.scope(), request.head.uri.to_string()));
        &self.writes[usize::try_from(hash).unwrap_or_default() % WRITE_COUNTERS]
    }

    fn hash(&self, cache_request: &CacheRequest) -> u64 {
        self.hasher.hash_one((&cache_request.scope, &cache_request.uri))
    }
}

/// The parts of a request that the cache uses.
#[derive(Clone, Debug)]
struct CacheRequest {
    scope: String,
    uri: String,
    headers: HeaderMap,
}

impl CacheRequest {
    fn head(&self) -> RequestHead<'_> {
        const GET: &Method = &Method::GET;
        RequestHead { scope: &self.scope, method: GET, uri: &self.uri, headers: &self.headers }
    }
}

/// The result of a shared call, for all its waiters.
#[derive(Clone)]
enum Fetched {
    /// A response that was stored, or revalidated.
    Cached {
        stored: Arc<Stored<Bytes>>,
        confirmed: bool,
    },
    /// A stale response, because the target failed; `status` is that of the failure, if there was a response.
    Stale {
        stored: Arc<Stored<Bytes>>,
        status: Option<StatusCode>,
    },
    /// A response that is not stored, but shared with the waiters whose request selects the same variant.
    Shared {
        whole: Arc<Response<Bytes>>,
        request_headers: Arc<HeaderMap>,
    },
    /// The response is for the caller that started the call only.
    NotShared,
    Failed(Arc<CallError>),
    /// The call hit the deadline of the caller that started it. Waiters may have more time.
    TimedOut(Arc<CallError>),
}

impl Fetched {
    /// This result if it matches a request with these headers, else `NotShared`: a response's `Vary` is not known yet
    /// when a waiter joins the call.
    fn matching(self, headers: &HeaderMap) -> Self {
        let fits = match &self {
            Self::Cached { stored, .. } | Self::Stale { stored, .. } => stored.fits(headers),
            Self::Shared { whole, request_headers } => {
                is_one_variant(whole.headers(), request_headers, headers)
            }
            Self::NotShared | Self::Failed(_) | Self::TimedOut(_) => true,
        };
        if fits { self } else { Self::NotShared }
    }

    /// The metric reason for this result.
    fn reason(&self) -> &'static str {
        match self {
            Self::Cached { confirmed: true, .. } => reason::CACHE_CONFIRMED,
            Self::Cached { .. } | Self::Failed(_) | Self::TimedOut(_) => reason::CACHE_MISS,
            Self::Stale { .. } => reason::CACHE_ON_ERROR,
            Self::Shared { .. } | Self::NotShared => reason::CACHE_UNCACHEABLE,
        }
    }
}

/// The slot for a response that only the caller that started the call may have.
type PrivateResponse = Arc<Mutex<Option<Response<Body>>>>;

impl Invoker {
    /// Sends a request through the response cache.
    pub(crate) async fn through_cache(
        &self,
        cache: &HttpCache,
        policy: &CallPolicy,
        request: Outgoing,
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
                let mut response = self.send(request, terms).await?;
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
        request: Outgoing,
        cache_request: CacheRequest,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let own: PrivateResponse = Arc::default();
        let ends = terms.timeouts.ends(world).unwrap_or(Deadline::after(world, LOAD_WITHIN));
        let mut rounds = 0;
        let mut is_first = true;
        let fetched = loop {
            let copy = request.replay();
            let to = Some(Arc::clone(&own));
            let begin = || self.load(state, copy, cache_request.clone(), &terms, ends, to);
            let now = world.mono();
            let unshared =
                state.unshared.get(&state.hash(&cache_request)).is_some_and(|until| now < until);
            let fetched = if unshared {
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
                let own = own.lock().take();
                // The shared call follows redirects, which a call that is sent once does not.
                let own = own.filter(|it| !(terms.is_sent_once && is_redirected(it)));
                let mut response = match own {
                    Some(response) => response,
                    None => self.send(request, terms).await?,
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
        own: Option<PrivateResponse>,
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
            state.load(&invoker, request, &cache_request, terms, own).await
        }
    }
}

impl CacheState {
    /// Makes the call, and stores the response if allowed; a response that is not shareable goes to `own`.
    ///
    /// `request` is `None` if it could not be copied, which never happens to one without a body.
    async fn load(
        &self,
        invoker: &Invoker,
        request: Option<Outgoing>,
        cache_request: &CacheRequest,
        terms: Terms<'_>,
        own: Option<PrivateResponse>,
    ) -> Fetched {
        let world = invoker.world();
        let asked_at = world.mono();
        // Another flight may have ended between the first lookup and the join. The random value 0 makes an early
        // refresh due whenever it can be, since this call may be such a refresh.
        let cached = match self.cache.lookup(&cache_request.head(), asked_at, 0) {
            Lookup::Hit(hit) if own.is_some() || !hit.is_due => {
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
        let result = invoker.send(request, terms).await;
        let failed = match &result {
            Ok(response) => response.status().is_server_error(),
            Err(error) => error.is_failure(),
        };
        if failed && let Some(hit) = self.cache.stale_if_error(&cache_request.head(), world.mono())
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
        let kept =
            self.keep(cached.as_deref(), response, cache_request, times, &terms, world).await;
        kept.unwrap_or_else(|response| {
            if let Some(own) = own {
                *own.lock() = Some(response);
            }
            Fetched::NotShared
        })
    }

    /// Stores or shares a response, if allowed.
    ///
    /// # Errors
    /// The response itself, when it is not shareable.
    async fn keep(
        &self,
        cached: Option<&Stored<Bytes>>,
        response: Response<Body>,
        cache_request: &CacheRequest,
        times: Times,
        terms: &Terms<'_>,
        world: &dyn World,
    ) -> Result<Fetched, Response<Body>> {
        let head = cache_request.head();
        let now = times.now;
        let shared = |whole: Response<Bytes>| Fetched::Shared {
            whole: Arc::new(whole),
            request_headers: Arc::new(cache_request.headers.clone()),
        };
        // A fault-injected response must not reach other callers, or outlive the fault.
        if is_fault_injected(&response) {
            return Err(response);
        }
        // The lifetime and the validators of another URL say nothing about this one.
        if is_redirected(&response) {
            let has_content = response.status() != StatusCode::NOT_MODIFIED;
            return if has_content { Err(response) } else { Ok(Fetched::NotShared) };
        }
        if let Some(stored) = cached.filter(|_| response.status() == StatusCode::NOT_MODIFIED) {
            return Ok(match self.cache.confirm(&head, stored, response.headers(), times) {
                Ok(stored) => Fetched::Cached { stored, confirmed: true },
                // The entry is valid for this call, but may no longer be stored.
                Err(_) => {
                    let mut whole = Response::new(stored.body.clone());
                    *whole.status_mut() = stored.status;
                    *whole.headers_mut() = stored.headers.clone();
                    shared(whole)
                }
            });
        }
        let of = ResponseHead { status: response.status(), headers: response.headers() };
        let verdict = if self.settings.cache.shared && is_personal(head.headers, of.headers) {
            Err(Uncacheable::Private)
        } else {
            self.cache.may_keep(&head, &of, &times)
        };
        let is_shareable = match verdict {
            Ok(()) => true,
            // A server error is shared: each waiter's own call would only fail again.
            Err(Uncacheable::Status) => response.status().is_server_error(),
            Err(Uncacheable::NoLifetime) => self.settings.coalesce_any,
            Err(_) => false,
        };
        let address = self.hash(cache_request);
        let unshare = || self.unshared.put(address, now.plus(UNSHARED_FOR), 0);
        if !is_shareable || is_event_stream(response.headers()) {
            unshare();
            return Err(response);
        }
        let (parts, body) = response.into_parts();
        // Leave the waiters time for their own calls, in case the body does not end.
        let left = terms.context.deadline.remaining(now) / 2;
        let until = Deadline::after(world, BUFFER_WITHIN.min(left));
        let body = match buffer_body(body, self.settings.cache.body_max, until, world).await {
            Ok(Ok(body)) => body,
            Ok(Err(long)) => {
                unshare();
                return Err(Response::from_parts(parts, long));
            }
            Err(source) => {
                let target = terms.target.id().to_owned();
                let error = CallError::Broken { target, nothing_sent: false, source };
                return Ok(Fetched::Failed(Arc::new(error)));
            }
        };
        self.unshared.remove(&address);
        if verdict.is_ok() {
            let of = ResponseHead { status: parts.status, headers: &parts.headers };
            let kept = self.cache.keep(&head, &of, body.clone(), body.len(), times);
            if let Ok(stored) = kept {
                return Ok(Fetched::Cached { stored, confirmed: false });
            }
        }
        Ok(shared(Response::from_parts(parts, body)))
    }
}

/// Whether a response is for one authorized user. RFC 9111 would also share it for `must-revalidate`, but apps send that
/// directive to restrict caching.
fn is_personal(request: &HeaderMap, response: &HeaderMap) -> bool {
    let is_authorized =
        request.contains_key(header::AUTHORIZATION) || request.contains_key(marks::SUBJECT);
    let directives = Directives::of(response);
    is_authorized && !directives.public && directives.s_maxage.is_none()
}

/// Whether the response is a stream of server-sent events, which does not end.
fn is_event_stream(response: &HeaderMap) -> bool {
    let kind = response.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.and_then(|kind| kind.get(..17))
        .is_some_and(|start| start.eq_ignore_ascii_case(b"text/event-stream"))
}

/// Whether two requests select the same variant, according to the response's `Vary`.
fn is_one_variant(response: &HeaderMap, one: &HeaderMap, other: &HeaderMap) -> bool {
    response.get_all(header::VARY).iter().all(|value| {
        let names = value.to_str().unwrap_or("*").split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).all(|name| match HeaderName::try_from(name) {
            Ok(name) if name != "*" => one.get_all(&name).iter().eq(other.get_all(&name)),
            _ => false,
        })
    })
}

/// Whether the headers have `Cache-Control: no-store`.
pub(crate) fn is_no_store(headers: &HeaderMap) -> bool {
    Directives::of(headers).no_store
}

/// Appends this cache's entry to `Cache-Status`.
fn add_cache_status(response: &mut Response<Body>, what: &str) {
    if let Ok(value) = HeaderValue::try_from(format!("outrigger; {what}")) {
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

/// Reads a body of at most `limit` bytes into memory. A body that is longer, has not ended by `until`, or has trailers
/// (which are not shared) is returned as a stream, from its beginning.
async fn buffer_body(
    mut body: Body,
    limit: usize,
    until: Deadline,
    world: &dyn World,
) -> Result<Result<Bytes, Body>, BoxError> {
    if body.size_hint().lower() > limit as u64 {
        return Ok(Err(body));
    }
    let mut frames = Vec::new();
    let mut bytes = 0;
    loop {
        let next = within(world, until, body.frame()).await;
        let is_late = next.is_err();
        match next {
            Ok(None) => break,
            Ok(Some(frame)) => {
                let frame = frame?;
                bytes += frame.data_ref().map_or(limit.saturating_add(1), Bytes::len);
                frames.push(frame);
            }
            Err(_) => {}
        }
        if is_late || bytes > limit {
            let read = stream::iter(frames.into_iter().map(Ok));
            let rest = read.chain(BodyStream::new(body));
            return Ok(Err(body::streamed(StreamBody::new(rest))));
        }
    }
    Ok(Ok(joined(frames, bytes)))
}

fn joined(frames: Vec<Frame<Bytes>>, bytes: usize) -> Bytes {
    let mut pieces = frames.into_iter().filter_map(|frame| frame.into_data().ok());
    let first = pieces.next().unwrap_or_default();
    // Most bodies come in one frame, which is kept without a copy.
    if first.len() == bytes {
        return first;
    }
    let mut whole = BytesMut::with_capacity(bytes);
    whole.extend_from_slice(&first);
    pieces.for_each(|piece| whole.extend_from_slice(&piece));
    whole.freeze()
}
