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
//! What may be kept, and for how long, is `outrigger_resilience::cache`'s business. Here is the traffic: which bodies are read
//! into memory (only those that are to be kept, and only so long), what a caller is told (`Age`, `Cache-Status` of RFC 9211),
//! and how long it waits: every caller until its own deadline, the call itself until that of the caller that began it. Where
//! others who wait have more time, one of them begins it anew.
//!
//! The access list was asked before anything here happens, for every caller. An address whose answers turned out to be for
//! one caller each is remembered for [`UNSHARED_FOR`]: its callers would only queue for nothing.

use crate::{
    Body, BoxError, CallError, CallPolicy, Invoker, Phase, Target, Timeouts, body,
    fault_injection::is_fault_injected,
    invoke::{AccessQuery, Outgoing, Terms, Upload},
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
use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// How long a call may take that no caller waits for.
const LOAD_WITHIN: Duration = Duration::from_secs(30);
/// How long the body of an answer that is to be kept may take, which all who asked wait for. One that takes longer is passed
/// on as it comes.
const GATHER_WITHIN: Duration = Duration::from_secs(5);
/// How long it is remembered that answers of an address are not for sharing, and of how many addresses.
const UNSHARED_FOR: Duration = Duration::from_secs(5);
const UNSHARED_MAX: usize = 4_096;
/// How often a caller joins a call that runs out of time, before it makes one for itself alone.
const ROUNDS_MAX: u32 = 4;
/// Slots that writes are counted in. Those of two addresses that share one make both be asked for again.
const WRITES: usize = 1 << 16;
/// How many may wait for one call.
const WAITERS_MAX: usize = 20_000;

/// What a cache on the way did (RFC 9211); each adds itself.
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// Says that an answer is not what the target says now.
pub(crate) const DEGRADED: HeaderName = HeaderName::from_static("outrigger-degraded");

/// How answers are kept.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpCacheSettings {
    /// By which rules.
    pub cache: CacheSettings,
    /// Request headers that are part of the key.
    pub key_headers: Vec<HeaderName>,
    /// Whether an answer without a lifetime goes to all who waited for it.
    pub coalesce_any: bool,
}

/// The cache of one policy, for all targets that name it: its bounds are theirs together.
#[derive(Debug)]
pub struct HttpCache {
    name: String,
    settings: HttpCacheSettings,
    /// Made when it is first used, so that a reload can put what there was in its place.
    state: OnceLock<Arc<CacheState>>,
}

#[derive(Debug)]
struct CacheState {
    cache: ResponseCache<Bytes>,
    settings: HttpCacheSettings,
    flights: SingleFlight<String, Fetched>,
    /// Addresses whose answers are not for sharing, until then.
    unshared: Store<u64, Mono>,
    /// How many writes there were, by address: a write of one caller changes what all others are answered, too. Only where
    /// headers tell callers apart.
    writes: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl HttpCache {
    /// An empty one for the policy called `name`.
    #[must_use]
    pub fn new(name: &str, settings: HttpCacheSettings) -> Arc<Self> {
        Arc::new(Self { name: name.to_owned(), settings, state: OnceLock::new() })
    }

    /// How it keeps answers.
    #[must_use]
    pub fn settings(&self) -> &HttpCacheSettings {
        &self.settings
    }

    /// How many addresses it has answers of.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.get().map_or(0, |state| state.cache.len())
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes everything.
    pub fn clear(&self) {
        if let Some(state) = self.state.get() {
            state.cache.clear();
        }
    }

    /// Takes over what `old` keeps, if it keeps in the same way under the same name.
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
            let has_key_headers = !self.settings.key_headers.is_empty();
            Arc::new(CacheState {
                writes: (0..if has_key_headers { WRITES } else { 0 })
                    .map(|_| AtomicU64::new(0))
                    .collect(),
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
    /// What is part of the key, besides what the rules say.
    fn scope(&self, target: &Target, request: &Outgoing) -> String {
        let (mut scope, headers) = (target.scope(), &request.head.headers);
        if let Some(writes) = self.writes(target, request) {
            scope.push('\n');
            scope.push_str(&writes.load(Ordering::Acquire).to_string());
        }
        for name in &self.settings.key_headers {
            for value in headers.get_all(name) {
                // Values have no line breaks, so that nothing can pass for something else.
                scope.push('\n');
                scope.push_str(name.as_str());
                scope.push(':');
                scope.extend(value.as_bytes().iter().map(|byte| char::from(*byte)));
            }
        }
        scope
    }

    /// The writes to the address of `request`, where they are counted.
    fn writes(&self, target: &Target, request: &Outgoing) -> Option<&AtomicU64> {
        if self.writes.is_empty() {
            return None;
        }
        let hash = self.hasher.hash_one((target.scope(), request.head.uri.to_string()));
        self.writes.get(usize::try_from(hash).unwrap_or_default() % WRITES)
    }

    fn hash(&self, asked: &CacheRequest) -> u64 {
        self.hasher.hash_one((&asked.scope, &asked.uri))
    }
}

/// What was asked for, of a `GET` without a body.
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

/// What a flight brings to those who wait for it.
#[derive(Clone)]
enum Fetched {
    /// An answer that is kept now, or was found to hold still.
    Kept {
        stored: Arc<Stored<Bytes>>,
        confirmed: bool,
    },
    /// An old one, because the target failed, with this status if with any.
    Rescued {
        stored: Arc<Stored<Bytes>>,
        status: Option<StatusCode>,
    },
    /// An answer that is not kept, and for all who waited and asked as its caller did.
    Shared {
        whole: Arc<Response<Bytes>>,
        asked: Arc<HeaderMap>,
    },
    /// For its caller only.
    NotShared,
    Failed(Arc<CallError>),
    /// Its caller had no more time. Others may have.
    Late(Arc<CallError>),
}

impl Fetched {
    /// It as far as it is the answer to a request with these headers: what an answer varies with is not known when its call
    /// is joined.
    fn fitting(self, headers: &HeaderMap) -> Self {
        let fits = match &self {
            Self::Kept { stored, .. } | Self::Rescued { stored, .. } => stored.fits(headers),
            Self::Shared { whole, asked } => is_one_variant(whole.headers(), asked, headers),
            Self::NotShared | Self::Failed(_) | Self::Late(_) => true,
        };
        if fits { self } else { Self::NotShared }
    }

    /// What it is in the words of metrics.
    fn reason(&self) -> &'static str {
        match self {
            Self::Kept { confirmed: true, .. } => reason::CACHE_CONFIRMED,
            Self::Kept { .. } | Self::Failed(_) | Self::Late(_) => reason::CACHE_MISS,
            Self::Rescued { .. } => reason::CACHE_ON_ERROR,
            Self::Shared { .. } | Self::NotShared => reason::CACHE_UNCACHEABLE,
        }
    }
}

/// The answer of which its caller has the only copy.
type Own = Arc<Mutex<Option<Response<Body>>>>;

impl Invoker {
    /// Sends a request whose target's answers may be kept.
    pub(crate) async fn through_cache(
        &self,
        cache: &HttpCache,
        policy: &CallPolicy,
        request: Outgoing,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let (world, state) = (self.world(), cache.state());
        let method = request.head.method.clone();
        let asked = CacheRequest {
            scope: state.scope(terms.target, &request),
            uri: request.head.uri.to_string(),
            headers: request.head.headers.clone(),
        };
        let now = world.mono();
        // What a body asks for is in the body.
        let is_plain = method == Method::GET && matches!(request.upload, Upload::Empty);
        match is_plain.then(|| state.cache.look(&asked.head(), now, world.random())) {
            None | Some(Lookup::Bypass) => {
                policy.report_decision(reason::CACHE_BYPASS);
                let writes = state.writes(terms.target, &request);
                let mut answer = self.send(request, terms).await?;
                if !is_plain {
                    let head = RequestHead { method: &method, ..asked.head() };
                    state.cache.after(&head, answer.status(), world.mono());
                    let failed =
                        answer.status().is_client_error() || answer.status().is_server_error();
                    if let Some(writes) = writes.filter(|_| !failed && !method.is_safe()) {
                        writes.fetch_add(1, Ordering::AcqRel);
                    }
                }
                let why = if method == Method::GET { "fwd=bypass" } else { "fwd=method" };
                say(&mut answer, why);
                Ok(answer)
            }
            Some(Lookup::NotCached) => {
                let mut answer = Response::new(body::empty());
                *answer.status_mut() = StatusCode::GATEWAY_TIMEOUT;
                say(&mut answer, "detail=only-if-cached");
                Ok(answer)
            }
            Some(Lookup::Hit(hit)) => {
                let is_stale = !hit.late.is_zero();
                policy.report_decision(if is_stale {
                    reason::CACHE_STALE
                } else {
                    reason::CACHE_HIT
                });
                let answer = from_cache(&hit, now, "hit", "");
                if hit.is_due {
                    self.refresh(state, policy, request, asked, &terms);
                }
                Ok(answer)
            }
            Some(Lookup::Miss | Lookup::Ask(_)) => {
                self.fetch(state, policy, request, asked, terms).await
            }
        }
    }

    /// Waits for the one call, or makes it.
    async fn fetch(
        &self,
        state: &Arc<CacheState>,
        policy: &CallPolicy,
        request: Outgoing,
        asked: CacheRequest,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let own: Own = Arc::default();
        let ends = terms.timeouts.ends(world).unwrap_or(Deadline::after(world, LOAD_WITHIN));
        let (mut rounds, mut is_first) = (0, true);
        let fetched = loop {
            let (copy, to) = (request.replay(), Some(Arc::clone(&own)));
            let begin = || self.load(state, copy, asked.clone(), &terms, ends, to);
            let now = world.mono();
            let unshared = state.unshared.get(&state.hash(&asked)).is_some_and(|until| now < until);
            let fetched = if unshared {
                Box::pin(begin()).await
            } else if let Ok(joined) =
                state.flights.join(state.cache.flight_key(&asked.head()), now, begin)
            {
                is_first = joined.is_first();
                let landed = within(world, ends, joined).await.map_err(|_| CallError::Timeout {
                    target: terms.target.id().to_owned(),
                    waiting_for: Phase::Answer,
                })?;
                landed.unwrap_or(Fetched::NotShared)
            } else {
                policy.report_decision(reason::COALESCE_CROWDED);
                Fetched::NotShared
            };
            rounds += 1;
            match fetched {
                // The caller that began it had less time than this one has, which asks in its place.
                Fetched::Late(_) if !is_first && rounds < ROUNDS_MAX => {}
                Fetched::Late(_) if !is_first => break Fetched::NotShared,
                fetched => break fetched,
            }
        };
        let fetched = if is_first { fetched } else { fetched.fitting(&asked.headers) };
        policy.report_decision(if is_first { fetched.reason() } else { reason::COALESCED });
        let (now, collapsed) = (world.mono(), if is_first { "" } else { "; collapsed" });
        match fetched {
            Fetched::Kept { stored, confirmed } => {
                let how = if confirmed { "fwd=stale; fwd-status=304" } else { "fwd=miss; stored" };
                Ok(from_cache(&stored.answer(&asked.head(), now), now, how, collapsed))
            }
            Fetched::Rescued { stored, status } => {
                let status = status.map(|status| format!("; fwd-status={}", status.as_u16()));
                let how = format!("fwd=stale{}", status.unwrap_or_default());
                let mut answer = from_cache(&stored.answer(&asked.head(), now), now, &how, "");
                answer.headers_mut().insert(DEGRADED, HeaderValue::from_static("stale"));
                Ok(answer)
            }
            Fetched::Shared { whole, .. } => {
                let mut answer = Response::clone(&whole).map(body::full);
                say(&mut answer, &format!("fwd=miss; stored=?0{collapsed}"));
                Ok(answer)
            }
            Fetched::Failed(error) | Fetched::Late(error) => Err(CallError::Shared(error)),
            Fetched::NotShared => {
                let own = own.lock().unwrap_or_else(PoisonError::into_inner).take();
                let mut answer = match own {
                    Some(answer) => answer,
                    None => self.send(request, terms).await?,
                };
                say(&mut answer, "fwd=miss; stored=?0");
                Ok(answer)
            }
        }
    }

    /// Asks for what is about to expire, or has, unless that is done already.
    fn refresh(
        &self,
        state: &Arc<CacheState>,
        policy: &CallPolicy,
        request: Outgoing,
        asked: CacheRequest,
        terms: &Terms<'_>,
    ) {
        let key = state.cache.flight_key(&asked.head());
        let due = Deadline::after(self.world(), LOAD_WITHIN);
        let begin = || self.load(state, Some(request), asked, terms, due, None);
        let Ok(joined) = state.flights.join(key, self.world().mono(), begin) else { return };
        if joined.is_first() {
            policy.report_decision(reason::CACHE_REFRESH);
            let task = async move { drop(joined.await) };
            drop(self.world().spawn("cache refresh", Box::pin(task)));
        }
    }

    /// The one call that several may wait for, over by `due`. Any of them may come to drive it, so it owns all it needs.
    fn load(
        &self,
        state: &Arc<CacheState>,
        request: Option<Outgoing>,
        asked: CacheRequest,
        terms: &Terms<'_>,
        due: Deadline,
        own: Option<Own>,
    ) -> impl Future<Output = Fetched> + Send + use<> {
        let (invoker, state, policy) = (self.own(), Arc::clone(state), terms.policy.cloned());
        let (target, AccessQuery { caller, path, operation }) =
            (terms.target.clone(), terms.access);
        let (caller, path, operation) = (caller.cloned(), path.clone(), operation.cloned());
        let (reconnect, classify) = (terms.reconnect.cloned(), terms.classify);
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
                header_deadline: None,
            };
            state.load(&invoker, request, &asked, terms, own).await
        }
    }
}

impl CacheState {
    /// Calls, and keeps the answer if it may be kept; what is for one caller only goes to `own`.
    ///
    /// `request` is `None` when it cannot be sent, which one without a body always can.
    async fn load(
        &self,
        invoker: &Invoker,
        request: Option<Outgoing>,
        asked: &CacheRequest,
        terms: Terms<'_>,
        own: Option<Own>,
    ) -> Fetched {
        let world = invoker.world();
        let asked_at = world.mono();
        // Another flight may have ended between the first look and the joining. The draw is the one that finds a refresh
        // due wherever one can be: this may be such a refresh.
        let held = match self.cache.look(&asked.head(), asked_at, 0) {
            Lookup::Hit(hit) if own.is_some() || !hit.is_due => {
                return Fetched::Kept { stored: hit.stored, confirmed: false };
            }
            Lookup::Hit(hit) => Some(hit.stored),
            Lookup::Ask(stored) => Some(stored),
            _ => None,
        };
        let Some(mut request) = request else { return Fetched::NotShared };
        let headers = request.headers_mut();
        // What the caller has is compared with the answer, which is for all who wait.
        headers.remove(header::IF_NONE_MATCH);
        headers.remove(header::IF_MODIFIED_SINCE);
        for (name, value) in held.iter().flat_map(|stored| stored.conditions()) {
            headers.insert(name, value);
        }
        let ended = invoker.send(request, terms).await;
        let failed = match &ended {
            Ok(answer) => answer.status().is_server_error(),
            Err(error) => error.is_failure(),
        };
        if failed && let Some(hit) = self.cache.rescue(&asked.head(), world.mono()) {
            let status = ended.ok().map(|answer| answer.status());
            return Fetched::Rescued { stored: hit.stored, status };
        }
        let answer = match ended {
            Ok(answer) => answer,
            // A timer may be early by the difference of two clocks.
            Err(error)
                if terms.context.deadline.remaining(world.mono()) < Duration::from_millis(2) =>
            {
                return Fetched::Late(Arc::new(error));
            }
            Err(error) => return Fetched::Failed(Arc::new(error)),
        };
        let (now, wall, random) = (world.mono(), world.wall(), world.random());
        let times = Times { asked_at, now, wall, random };
        let kept = self.keep(held.as_deref(), answer, asked, times, &terms, world).await;
        kept.unwrap_or_else(|answer| {
            if let Some(own) = own {
                *own.lock().unwrap_or_else(PoisonError::into_inner) = Some(answer);
            }
            Fetched::NotShared
        })
    }

    /// Keeps an answer if it may be kept.
    ///
    /// # Errors
    /// The answer, when it is for its caller only.
    async fn keep(
        &self,
        held: Option<&Stored<Bytes>>,
        answer: Response<Body>,
        asked: &CacheRequest,
        times: Times,
        terms: &Terms<'_>,
        world: &dyn World,
    ) -> Result<Fetched, Response<Body>> {
        let (head, now) = (asked.head(), times.now);
        let shared = |whole: Response<Bytes>| Fetched::Shared {
            whole: Arc::new(whole),
            asked: Arc::new(asked.headers.clone()),
        };
        // What an injected fault made of it is for no other caller, and must not outlive the fault.
        if is_fault_injected(&answer) {
            return Err(answer);
        }
        if let Some(stored) = held.filter(|_| answer.status() == StatusCode::NOT_MODIFIED) {
            return Ok(match self.cache.confirm(&head, stored, answer.headers(), times) {
                Ok(stored) => Fetched::Kept { stored, confirmed: true },
                // It holds this once.
                Err(_) => {
                    let mut whole = Response::new(stored.body.clone());
                    *whole.status_mut() = stored.status;
                    *whole.headers_mut() = stored.headers.clone();
                    shared(whole)
                }
            });
        }
        let of = ResponseHead { status: answer.status(), headers: answer.headers() };
        let verdict = self.cache.may_keep(&head, &of, &times);
        let is_for_all = match verdict {
            Ok(()) => true,
            // A failure is one for all who asked: they would only fail it once more each.
            Err(Uncacheable::Status) => answer.status().is_server_error(),
            Err(Uncacheable::NoLifetime) => self.settings.coalesce_any,
            Err(_) => false,
        };
        let address = self.hash(asked);
        let unshare = || self.unshared.put(address, now.plus(UNSHARED_FOR), 0);
        if !is_for_all || is_event_stream(answer.headers()) {
            unshare();
            return Err(answer);
        }
        let (parts, body) = answer.into_parts();
        // Those who wait for it are to have some time left for an answer that goes on.
        let left = terms.context.deadline.remaining(now) / 2;
        let until = Deadline::after(world, GATHER_WITHIN.min(left));
        let body = match gather(body, self.settings.cache.body_max, until, world).await {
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
                return Ok(Fetched::Kept { stored, confirmed: false });
            }
        }
        Ok(shared(Response::from_parts(parts, body)))
    }
}

/// Whether it is one without an end, to be read as it comes.
fn is_event_stream(answer: &HeaderMap) -> bool {
    let kind = answer.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.and_then(|kind| kind.get(..17))
        .is_some_and(|start| start.eq_ignore_ascii_case(b"text/event-stream"))
}

/// Whether an answer is the same for two requests, as far as it says what it varies with.
fn is_one_variant(answer: &HeaderMap, one: &HeaderMap, other: &HeaderMap) -> bool {
    answer.get_all(header::VARY).iter().all(|value| {
        let names = value.to_str().unwrap_or("*").split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).all(|name| match HeaderName::try_from(name) {
            Ok(name) if name != "*" => one.get_all(&name).iter().eq(other.get_all(&name)),
            _ => false,
        })
    })
}

/// Whether the headers of an answer say that it is not to be kept.
pub(crate) fn is_no_store(headers: &HeaderMap) -> bool {
    Directives::of(headers).no_store
}

/// Says what the cache did.
fn say(answer: &mut Response<Body>, what: &str) {
    if let Ok(value) = HeaderValue::try_from(format!("outrigger; {what}")) {
        answer.headers_mut().append(CACHE_STATUS, value);
    }
}

/// What is kept as an answer that says how it came about.
fn from_cache(hit: &Hit<Bytes>, now: Mono, how: &str, collapsed: &str) -> Response<Body> {
    let stored = &hit.stored;
    let content = if hit.not_modified { body::empty() } else { body::full(stored.body.clone()) };
    let mut answer = Response::new(content);
    *answer.status_mut() = if hit.not_modified { StatusCode::NOT_MODIFIED } else { stored.status };
    *answer.headers_mut() = stored.headers.clone();
    if hit.not_modified {
        answer.headers_mut().remove(header::CONTENT_LENGTH);
    }
    answer.headers_mut().insert(header::AGE, HeaderValue::from(hit.age.as_secs()));
    let ttl = match hit.late.as_secs() {
        _ if hit.late.is_zero() => stored.fresh_left(now).as_secs().to_string(),
        late => format!("-{late}"),
    };
    say(&mut answer, &format!("{how}; ttl={ttl}{collapsed}"));
    answer
}

/// Reads a body of at most `limit` bytes into memory, until `until`. One that is longer, that has not ended by then, or that
/// ends in trailers, which belong to its first reader, comes back as it was.
async fn gather(
    mut body: Body,
    limit: usize,
    until: Deadline,
    world: &dyn World,
) -> Result<Result<Bytes, Body>, BoxError> {
    if body.size_hint().lower() > limit as u64 {
        return Ok(Err(body));
    }
    let (mut frames, mut bytes) = (Vec::new(), 0);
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
    // Most bodies come in one piece, which is then kept as it is.
    if first.len() == bytes {
        return first;
    }
    let mut whole = BytesMut::with_capacity(bytes);
    whole.extend_from_slice(&first);
    pieces.for_each(|piece| whole.extend_from_slice(&piece));
    whole.freeze()
}
