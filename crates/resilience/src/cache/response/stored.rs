//! A cached HTTP response: its freshness, the requests it matches (`Vary`), and the response that is served from it.

use super::RequestHead;
use crate::cache::{Directives, Early, EntryState, Lifetime, rules};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use outrigger_kernel::Mono;
use std::{sync::Arc, time::Duration};

/// A stored response. `B` is its body, cheap to clone.
#[derive(Debug)]
pub struct Stored<B> {
    /// The status.
    pub status: StatusCode,
    /// The headers, without hop-by-hop headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: B,
    pub(super) bytes: usize,
    pub(super) varied: Vec<(HeaderName, Vec<HeaderValue>)>,
    pub(super) age: Duration,
    pub(super) lifetime: Lifetime,
    pub(super) always_revalidate: bool,
    pub(super) never_stale: bool,
    pub(super) shareable: bool,
}

/// A response from the cache.
#[derive(Debug)]
pub struct Hit<B> {
    /// The cached response.
    pub stored: Arc<Stored<B>>,
    /// The response's age, for the `Age` header.
    pub age: Duration,
    /// How stale the response is; zero if fresh.
    pub late: Duration,
    /// The client already has the response: send 304 without the body.
    pub not_modified: bool,
    /// Whether the response should be refreshed in the background.
    pub is_due: bool,
}

impl<B> Stored<B> {
    /// The headers that make a request conditional on this response being out of date.
    pub fn conditions(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let condition =
            |validator, name| self.headers.get(validator).map(|value| (name, value.clone()));
        let tag = condition(header::ETAG, header::IF_NONE_MATCH);
        let date = condition(header::LAST_MODIFIED, header::IF_MODIFIED_SINCE);
        tag.into_iter().chain(date)
    }

    /// Whether the response has a validator for conditional requests.
    #[must_use]
    pub fn can_be_confirmed(&self) -> bool {
        rules::has_validator(&self.headers)
    }

    /// This response as a hit for `request`.
    #[must_use]
    pub fn answer(self: &Arc<Self>, request: &RequestHead<'_>, now: Mono) -> Hit<B> {
        Arc::clone(self).hit(request, now, false)
    }

    /// The response's age at `now`.
    #[must_use]
    pub fn age(&self, now: Mono) -> Duration {
        self.age.saturating_add(now.since(self.lifetime.stored))
    }

    /// The remaining freshness lifetime at `now`.
    #[must_use]
    pub fn fresh_left(&self, now: Mono) -> Duration {
        self.lifetime.fresh_for.saturating_sub(now.since(self.lifetime.stored))
    }

    pub(super) fn body_bytes(&self) -> usize {
        let head: usize = self.headers.iter().map(|(n, v)| n.as_str().len() + v.len() + 32).sum();
        self.bytes - head
    }

    pub(super) fn late(&self, now: Mono) -> Duration {
        now.since(self.lifetime.stored).saturating_sub(self.lifetime.fresh_for)
    }

    /// Whether the response matches a request with these headers, according to `Vary`. A caller that waited for another
    /// caller's request must check this: `Vary` was not known when it joined.
    #[must_use]
    pub fn fits(&self, request: &HeaderMap) -> bool {
        self.varied.iter().all(|(name, values)| request.get_all(name).iter().eq(values))
    }

    /// `None` if the response needs revalidation; otherwise whether a background refresh is due.
    pub(super) fn usable(
        &self,
        directives: &Directives,
        now: Mono,
        early: Early,
        random: u64,
    ) -> Option<bool> {
        let age = self.age(now);
        if self.always_revalidate
            || directives.no_cache
            || directives.max_age.is_some_and(|max| age > max)
        {
            return None;
        }

        let left = self.lifetime.fresh_for.saturating_sub(now.since(self.lifetime.stored));
        if directives.min_fresh.is_some_and(|min| left < min) {
            return None;
        }

        match self.lifetime.state(now, early, random) {
            EntryState::Fresh => Some(false),
            EntryState::Early => Some(true),
            EntryState::Stale => Some(true),
            EntryState::OnError | EntryState::Gone => {
                let late = self.late(now);
                let tolerated = directives.max_stale.is_some_and(|max| late <= max);
                (tolerated && !self.never_stale).then_some(true)
            }
        }
    }

    pub(super) fn hit(
        self: Arc<Self>,
        request: &RequestHead<'_>,
        now: Mono,
        is_due: bool,
    ) -> Hit<B> {
        let not_modified =
            self.status == StatusCode::OK && rules::is_not_modified(request.headers, &self.headers);
        Hit { age: self.age(now), late: self.late(now), not_modified, is_due, stored: self }
    }
}
