//! The store of an HTTP response cache: its keys, and which responses are kept or shared. `invoke/cached.rs` sends calls through it.
//!
//! `outrigger_resilience::cache` decides what may be stored, and for how long. Only bodies that are to be stored or shared are
//! read into memory, up to a limit. A URL whose responses turned out not to be shareable skips single flight for
//! [`UNSHARED_FOR`]: its callers would only queue for nothing.

use crate::{
    Body, BoxError, CallError, Target, body, fault_injection::is_fault_injected,
    http_client::Outgoing, marks, outbound::is_redirected,
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_resilience::{
    SingleFlight, SingleFlightSettings,
    cache::{
        CacheSettings, Directives, RequestHead, ResponseCache, ResponseHead, Store, StoreBounds,
        Stored, Times, Uncacheable,
    },
    reason,
};
use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The timeout of a call that no caller waits for.
pub(crate) const LOAD_WITHIN: Duration = Duration::from_secs(30);
/// How long buffering a cacheable body may take, while all waiters wait. A slower body is streamed instead.
const BUFFER_WITHIN: Duration = Duration::from_secs(5);
/// How long a URL is remembered as not shareable, and the maximum number of such URLs.
const UNSHARED_FOR: Duration = Duration::from_secs(5);
const UNSHARED_MAX: usize = 4_096;
/// The number of write counters. When two URLs share one, a write to either invalidates both.
const WRITE_COUNTERS: usize = 1 << 16;
/// The maximum number of waiters for one call.
const WAITERS_MAX: usize = 20_000;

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
pub(crate) struct CacheState {
    pub(crate) cache: ResponseCache<Bytes>,
    settings: HttpCacheSettings,
    pub(crate) flights: SingleFlight<String, Fetched>,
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

    pub(crate) fn state(&self) -> &Arc<CacheState> {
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
    pub(crate) fn scope(&self, target: &Target, request: &Outgoing) -> String {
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
        let origin = if headers.contains_key(marks::GATEWAY) { &origin[..] } else { &[] };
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
    pub(crate) fn writes(&self, target: &Target, request: &Outgoing) -> &AtomicU64 {
        let hash = self.hasher.hash_one((target.scope(), request.head.uri.to_string()));
        &self.writes[usize::try_from(hash).unwrap_or_default() % WRITE_COUNTERS]
    }

    fn hash(&self, cache_request: &CacheRequest) -> u64 {
        self.hasher.hash_one((&cache_request.scope, &cache_request.uri))
    }

    /// Whether a response for this URL has recently turned out not to be shareable.
    pub(crate) fn is_unshared(&self, cache_request: &CacheRequest, now: Mono) -> bool {
        self.unshared.get(&self.hash(cache_request)).is_some_and(|until| now < until)
    }
}

/// The parts of a request that the cache uses.
#[derive(Clone, Debug)]
pub(crate) struct CacheRequest {
    pub(crate) scope: String,
    pub(crate) uri: String,
    pub(crate) headers: HeaderMap,
}

impl CacheRequest {
    pub(crate) fn head(&self) -> RequestHead<'_> {
        const GET: &Method = &Method::GET;
        RequestHead { scope: &self.scope, method: GET, uri: &self.uri, headers: &self.headers }
    }
}

/// The call whose response is offered to the cache.
#[derive(Clone, Copy)]
pub(crate) struct SharedCall<'a> {
    /// The id of its target.
    pub(crate) target: &'a str,
    pub(crate) deadline: Deadline,
}

/// The result of a shared call, for all its waiters.
#[derive(Clone)]
pub(crate) enum Fetched {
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
    pub(crate) fn matching(self, headers: &HeaderMap) -> Self {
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
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Cached { confirmed: true, .. } => reason::CACHE_CONFIRMED,
            Self::Cached { .. } | Self::Failed(_) | Self::TimedOut(_) => reason::CACHE_MISS,
            Self::Stale { .. } => reason::CACHE_ON_ERROR,
            Self::Shared { .. } | Self::NotShared => reason::CACHE_UNCACHEABLE,
        }
    }
}

impl CacheState {
    /// Stores or shares a response, if allowed.
    ///
    /// # Errors
    /// The response itself, when it is not shareable.
    pub(crate) async fn keep(
        &self,
        cached: Option<&Stored<Bytes>>,
        response: Response<Body>,
        cache_request: &CacheRequest,
        times: Times,
        call: SharedCall<'_>,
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

        if let Some(stored) = cached
            && response.status() == StatusCode::NOT_MODIFIED
        {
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

        let response_head = ResponseHead { status: response.status(), headers: response.headers() };
        let verdict =
            if self.settings.cache.shared && is_personal(head.headers, response_head.headers) {
                Err(Uncacheable::Private)
            } else {
                self.cache.may_keep(&head, &response_head, &times)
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
        let left = call.deadline.remaining(now) / 2;
        let until = Deadline::after(world, BUFFER_WITHIN.min(left));
        let body = match buffer_body(body, self.settings.cache.body_max, until, world).await {
            Ok(Ok(body)) => body,
            Ok(Err(long)) => {
                unshare();
                return Err(Response::from_parts(parts, long));
            }
            Err(source) => {
                let target = call.target.to_owned();
                let error = CallError::Broken { target, nothing_sent: false, source };
                return Ok(Fetched::Failed(Arc::new(error)));
            }
        };
        self.unshared.remove(&address);
        if verdict.is_ok() {
            let response_head = ResponseHead { status: parts.status, headers: &parts.headers };
            let kept = self.cache.keep(&head, &response_head, body.clone(), body.len(), times);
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
