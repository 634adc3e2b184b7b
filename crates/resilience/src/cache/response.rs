//! A cache of HTTP responses that keeps to the rules: RFC 9111, with `stale-while-revalidate` and `stale-if-error` of
//! RFC 5861.
//!
//! ```text
//!   lookup(request) --> Miss ---------------- send, then keep(request, response)
//!                   --> Hit ----------------- answer; if refresh is due, revalidate in the background
//!                   --> Ask ----------------- send conditionally: 304 -> confirm(), 5xx -> stale_if_error(), else keep()
//!                   --> Bypass -------------- send, then after(request, status)
//!                   --> NotCached ----------- 504: the request says only-if-cached
//! ```
//!
//! The cache decides but sends nothing: the caller sends through a [`crate::SingleFlight`] keyed by
//! [`ResponseCache::flight_key`], and looks up once more inside the flight. An uncacheable response must not be shared
//! with the other waiters either; they send their own requests.
//!
//! **Privacy.** A *shared* cache (the default) stores no response that is `private`, that answers a request with
//! `Authorization` and is not explicitly shareable, or that sets a cookie. A response that is not
//! explicitly shareable is not served to a request with `Authorization` either. `scope` is part of the key and
//! separates callers that must not see each other's responses, whatever the headers say.
//!
//! **Writes.** A write removes the responses it may have changed ([`ResponseCache::after`]); a response requested
//! before the write is not stored when it arrives, and no later request joins an earlier flight.
//!
//! **Limits.** Entries and bytes by [`super::StoreBounds`], a body by `body_max` (1 MiB), variants of one URI (`Vary`) by
//! [`VARIANTS_MAX`]; the oldest variant is evicted.
//!
//! **Without an explicit lifetime** a 404, 405, 410, 414 or 501 is fresh for `negative_for` (1 s), any other response
//! for `fresh_for` if that is set, and otherwise, with `Last-Modified`, for a tenth of the time since that date, at
//! most a day. A shared cache stores no such response if the request had a cookie.
//!
//! Lifetimes are shortened by up to `jitter` (a tenth), never lengthened. Not cached: partial responses, range
//! requests, and methods other than `GET`.

mod stored;

use super::{
    CacheSettings, Directives, Lifetime, RequestHead, ResponseHead, Store, Uncacheable, rules,
};
use http::{HeaderMap, HeaderName, Method, StatusCode, header};
use outrigger_kernel::{Mono, Wall};
use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
pub use stored::{Hit, Stored};

/// The maximum number of variants of one URI.
pub const VARIANTS_MAX: usize = 16;

/// The result of a cache lookup.
#[derive(Debug)]
pub enum Lookup<B> {
    /// The request is not cacheable: send it, and report the status to [`ResponseCache::after`].
    Bypass,
    /// No stored response: send the request and store the response.
    Miss,
    /// Serve this stored response.
    Hit(Hit<B>),
    /// The stored response needs revalidation: send the request with [`Stored::conditions`].
    Ask(Arc<Stored<B>>),
    /// No usable response, and the request says `only-if-cached`: respond with 504.
    NotCached,
}

/// An HTTP response cache. Clones share their state.
pub struct ResponseCache<B>(Arc<CacheInner<B>>);

struct CacheInner<B> {
    settings: CacheSettings,
    store: Store<String, Variants<B>>,
    /// The time of the last removal, by hash of the key.
    removed: [AtomicU64; REMOVALS],
    hasher: RandomState,
}

/// The number of slots for removal times.
const REMOVALS: usize = 64;

type Variants<B> = Arc<[Arc<Stored<B>>]>;

impl<B: Clone> ResponseCache<B> {
    /// An empty cache.
    #[must_use]
    pub fn new(settings: CacheSettings) -> Self {
        let store = Store::new(settings.bounds);
        let removed = std::array::from_fn(|_| AtomicU64::new(0));
        Self(Arc::new(CacheInner { settings, store, removed, hasher: RandomState::new() }))
    }

    /// The cache's settings.
    #[must_use]
    pub fn settings(&self) -> &CacheSettings {
        &self.0.settings
    }

    /// Looks a request up at `now`, given random bits.
    #[must_use]
    pub fn lookup(&self, request: &RequestHead<'_>, now: Mono, random: u64) -> Lookup<B> {
        if request.method != Method::GET || request.headers.contains_key(header::RANGE) {
            return Lookup::Bypass;
        }
        let directives = Directives::of(request.headers);
        let Some(stored) = self.variant(request) else {
            return if directives.only_if_cached { Lookup::NotCached } else { Lookup::Miss };
        };
        match stored.usable(&directives, now, self.0.settings.early, random) {
            Some(is_due) => Lookup::Hit(stored.hit(request, now, is_due)),
            None if directives.only_if_cached => Lookup::NotCached,
            None => Lookup::Ask(stored),
        }
    }

    /// Stores a response; `times` says when it was requested and when it arrived.
    ///
    /// # Errors
    /// [`Uncacheable`]; the response is then for this caller only.
    pub fn keep(
        &self,
        request: &RequestHead<'_>,
        response: &ResponseHead<'_>,
        body: B,
        body_bytes: usize,
        times: Times,
    ) -> Result<Arc<Stored<B>>, Uncacheable> {
        let settings = &self.0.settings;
        if body_bytes > settings.body_max {
            return Err(Uncacheable::TooLong);
        }
        let took = times.now.since(times.asked_at);
        let validity = rules::validity_of(settings, request, response, times.wall, took)?;
        let mut varied = rules::varied(request.headers, response.headers)?;

        // Servers that read a cookie or an API key seldom say so in `Vary`.
        let directives = Directives::of(response.headers);
        if settings.shared && !directives.public && directives.s_maxage.is_none() {
            // `Authorization` has its own rules, in RFC 9111.
            let names = crate::credentials::names(request.headers)
                .into_iter()
                .filter(|name| **name != header::AUTHORIZATION);
            varied.extend(
                names.map(|name| (name.clone(), rules::header_values(request.headers, name))),
            );
        }

        let headers = response.headers;
        let kept = headers.iter().filter(|(name, _)| rules::is_stored_header(name, headers));
        let headers: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
        let head_bytes: usize =
            headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
        let stored = Arc::new(Stored {
            status: response.status,
            headers,
            body,
            bytes: body_bytes + head_bytes,
            varied,
            age: validity.age,
            lifetime: validity.lifetime(settings, took, &times),
            always_revalidate: validity.always_revalidate,
            never_stale: validity.never_stale,
            shareable: validity.shareable,
        });

        if self.put(request, Arc::clone(&stored), times.asked_at) {
            Ok(stored)
        } else {
            Err(Uncacheable::Outdated)
        }
    }

    /// Checks by its head alone whether a response may be stored, before the caller collects the body.
    ///
    /// # Errors
    /// [`Uncacheable`], as for [`ResponseCache::keep`].
    pub fn may_keep(
        &self,
        request: &RequestHead<'_>,
        response: &ResponseHead<'_>,
        times: &Times,
    ) -> Result<(), Uncacheable> {
        let took = times.now.since(times.asked_at);
        rules::validity_of(&self.0.settings, request, response, times.wall, took)?;
        rules::varied(request.headers, response.headers)?;
        Ok(())
    }

    /// Updates `stored` with the headers and the lifetime of a 304 from the origin.
    ///
    /// # Errors
    /// [`Uncacheable`] if the 304 forbids storing the response. It may still be served once.
    pub fn confirm(
        &self,
        request: &RequestHead<'_>,
        stored: &Stored<B>,
        confirmation: &HeaderMap,
        times: Times,
    ) -> Result<Arc<Stored<B>>, Uncacheable> {
        let mut headers = stored.headers.clone();
        for name in confirmation.keys().filter(|name| rules::is_stored_header(name, confirmation)) {
            // Headers that describe the body are not updated.
            if *name == header::CONTENT_LENGTH
                || *name == header::CONTENT_ENCODING
                || *name == header::CONTENT_RANGE
                || *name == header::CONTENT_TYPE
            {
                continue;
            }
            headers.remove(name);
            for value in confirmation.get_all(name) {
                headers.append(name, value.clone());
            }
        }

        // The `Age` of the old copy does not apply after revalidation.
        if !confirmation.contains_key(header::AGE) {
            headers.remove(header::AGE);
        }
        let response = ResponseHead { status: stored.status, headers: &headers };
        let kept = self.keep(request, &response, stored.body.clone(), stored.body_bytes(), times);
        if kept.is_err() {
            self.remove_key(&key(request), times.asked_at);
        }
        kept
    }

    /// The stored response, if it may be served after the origin failed (`stale-if-error`).
    #[must_use]
    pub fn stale_if_error(&self, request: &RequestHead<'_>, now: Mono) -> Option<Hit<B>> {
        let directives = Directives::of(request.headers);
        let stored = self.variant(request).filter(|stored| !stored.never_stale)?;
        let late = stored.late(now);
        let allowed =
            stored.lifetime.useful_after().max(directives.stale_if_error.unwrap_or_default());
        (late < allowed || late.is_zero()).then(|| stored.hit(request, now, false))
    }

    /// Invalidates the responses that a request may have changed, after it bypassed the cache and got `status` at `now`
    /// (RFC 9111 section 4.4).
    pub fn after(&self, request: &RequestHead<'_>, status: StatusCode, now: Mono) {
        let succeeded = status.is_success() || status.is_redirection();
        if succeeded && !request.method.is_safe() {
            self.remove_key(&key(request), now);
        }
    }

    /// Removes every variant of a URI in a scope.
    pub fn remove(&self, scope: &str, uri: &str, now: Mono) {
        self.remove_key(&[scope, "\n", uri].concat(), now);
    }

    /// Records the time before removing the entry: a response stored in between is removed, a later one is rejected.
    fn remove_key(&self, key: &str, now: Mono) {
        self.removed(key).fetch_max(now.0, SeqCst);
        self.0.store.remove(key);
    }

    fn removed(&self, key: &str) -> &AtomicU64 {
        &self.0.removed[self.0.hasher.hash_one(key) as usize % REMOVALS]
    }

    /// Removes everything that is stored. Responses in flight are still stored when they arrive; [`Self::clear_at`]
    /// rejects them.
    pub fn clear(&self) {
        self.0.store.clear();
    }

    /// Removes everything, as a write to every URI at `now` would: a response requested until then is not stored, and
    /// no later request joins an earlier flight.
    pub fn clear_at(&self, now: Mono) {
        for removed in &self.0.removed {
            removed.fetch_max(now.0, SeqCst);
        }
        self.clear();
    }

    /// The number of URIs in the cache.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.store.len()
    }

    /// Whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.store.is_empty()
    }

    /// The single-flight key of a request: the URI, the scope, and every header that may select the response. Until a
    /// response has sent `Vary`, these are the credentials and the headers listed here.
    #[must_use]
    pub fn flight_key(&self, request: &RequestHead<'_>) -> String {
        const SELECTING: [HeaderName; 6] = [
            HeaderName::from_static(crate::header::SUBJECT),
            header::ACCEPT,
            header::ACCEPT_ENCODING,
            header::ACCEPT_LANGUAGE,
            header::ORIGIN,
            header::CACHE_CONTROL,
        ];
        let mut key = key(request);
        let removed = self.removed(&key).load(SeqCst);
        let newest = self.0.store.get(&key).and_then(|variants| variants.last().cloned());
        let varied = newest.iter().flat_map(|stored| stored.varied.iter().map(|(name, _)| name));

        // A request after a write must not join a flight from before it.
        key.push('\n');
        key.push_str(&removed.to_string());
        for name in varied.chain(&SELECTING).chain(crate::credentials::names(request.headers)) {
            for value in request.headers.get_all(name) {
                // Names and values contain no line breaks, so the key is unambiguous.
                key.push('\n');
                key.push_str(name.as_str());
                key.push(':');
                key.extend(value.as_bytes().iter().map(|byte| char::from(*byte)));
            }
        }
        key
    }

    fn variant(&self, request: &RequestHead<'_>) -> Option<Arc<Stored<B>>> {
        let variants = self.0.store.get(&key(request))?;
        let is_authorized = super::rules::is_authorized(request.headers);
        let fits = |stored: &&Arc<Stored<B>>| {
            stored.fits(request.headers) && (stored.shareable || !is_authorized)
        };
        variants.iter().rev().find(fits).cloned()
    }

    /// Stores a variant. Returns false if its key was invalidated since `asked_at`.
    fn put(&self, request: &RequestHead<'_>, stored: Arc<Stored<B>>, asked_at: Mono) -> bool {
        let key = key(request);
        let before = self.0.store.get(&key);
        let others = before.iter().flat_map(|variants| variants.iter());
        let others = others.filter(|other| !other.fits(request.headers)).cloned();
        let mut variants: Vec<Arc<Stored<B>>> = others.collect();
        variants.drain(..(variants.len() + 1).saturating_sub(VARIANTS_MAX));
        variants.push(stored);

        let bytes = key.len() + variants.iter().map(|stored| stored.bytes).sum::<usize>();
        let removed = self.removed(&key);
        let mut is_current = true;
        self.0.store.put_if(key.clone(), variants.into(), bytes, || {
            let removed = removed.load(SeqCst);
            is_current = removed == 0 || asked_at.0 > removed;
            is_current
        });
        is_current
    }
}

/// When a response was requested and when it arrived.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// When the request was sent, on the monotonic clock.
    pub asked_at: Mono,
    /// When the response arrived, on the monotonic clock.
    pub now: Mono,
    /// When the response arrived, on the wall clock.
    pub wall: Wall,
    /// Random bits, for the jitter.
    pub random: u64,
}

fn key(request: &RequestHead<'_>) -> String {
    [request.scope, "\n", request.uri].concat()
}

impl rules::Validity {
    fn lifetime(&self, settings: &CacheSettings, took: Duration, times: &Times) -> Lifetime {
        let fresh_for = self.fresh_for.saturating_sub(self.age);
        // A response that arrives stale has used up part of its stale periods.
        let overdue = self.age.saturating_sub(self.fresh_for);
        let lifetime = Lifetime {
            stored: times.now,
            fresh_for,
            stale_for: self.stale_for.saturating_sub(overdue),
            on_error_for: self.on_error_for.saturating_sub(overdue),
            load_took: took,
        };
        lifetime.jittered(settings.jitter, times.random)
    }
}

impl<B> Clone for ResponseCache<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B> fmt::Debug for ResponseCache<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ResponseCache({:?})", self.0.settings)
    }
}

#[cfg(test)]
mod tests;
