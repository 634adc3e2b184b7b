//! [`RequestIdentity`]: which request a call is, and which attempt at it.
//!
//! Sagas write it. The caller's runtime chooses a version by it, and the callee's runtime checks keys and counts outcomes by it.

use crate::{RareHeaders, WorkKind, marks};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use outrigger_kernel::Wall;
use outrigger_resilience::{header, rollout::Split, sticky_key};
use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

/// The same in all attempts at a request.
pub const KEY: &str = "idempotency-key";
/// The number of the attempt, from the second on.
pub const ATTEMPT: &str = header::ATTEMPT;
/// The saga whose step or compensation the request is.
pub const SAGA: &str = "outrigger-saga-id";
/// The key of the step that the request undoes.
pub const COMPENSATES: &str = "outrigger-compensates";
/// In an attempt after an interrupted one: when the first was sent, in milliseconds since 1970. If the key may have expired since
/// then, the request is not taken for a new one.
pub const FIRST_SENT: &str = "outrigger-first-sent";

/// Retries go to the old version. Every so many attempts, one goes to the new version, which may be the fix for what keeps failing.
const NEW_VERSION_PERIOD: u64 = 4;
/// The number of the first retry.
pub const ATTEMPT_FOR_OLD: u64 = 2;
/// How many keys a runtime remembers during rollouts.
const REMEMBERED_KEYS: usize = 16_384;

/// The identity of a call, as its headers give it.
#[derive(Clone, Copy, Debug)]
pub struct RequestIdentity<'a>(&'a HeaderMap);

impl<'a> RequestIdentity<'a> {
    /// That of a call with these headers.
    #[must_use]
    pub fn of(headers: &'a HeaderMap) -> Self {
        Self(headers)
    }

    /// Whether it has a [`KEY`].
    #[must_use]
    pub fn has_key(self) -> bool {
        self.key().is_some()
    }

    /// See [`SAGA`]. A client of the gateway is none.
    #[must_use]
    pub fn saga(self) -> Option<&'a [u8]> {
        let saga = self.0.get(SAGA)?;
        (!self.0.contains_key(marks::GATEWAY)).then_some(saga.as_bytes())
    }

    /// Whether it undoes another request.
    #[must_use]
    pub fn is_compensation(self) -> bool {
        self.0.contains_key(COMPENSATES)
    }

    /// See [`FIRST_SENT`].
    #[must_use]
    pub fn first_sent(self) -> Option<Wall> {
        self.number(FIRST_SENT).map(Wall)
    }

    pub(crate) fn is_retry(self) -> bool {
        self.attempt() > 1
    }

    pub(crate) fn kind(self) -> WorkKind {
        if self.saga().is_some() { WorkKind::SagaSteps } else { WorkKind::Calls }
    }

    /// Whether it is for the new version. `hash` decides for a first attempt.
    pub(crate) fn is_for_new(self, split: &Split, hash: u64) -> bool {
        if self.is_retry() {
            split.share > 0.0 && self.attempt().is_multiple_of(NEW_VERSION_PERIOD)
        } else {
            split.is_for_new(hash)
        }
    }

    fn key(self) -> Option<&'a [u8]> {
        static NAME: HeaderName = HeaderName::from_static(KEY);
        self.0.get_rare(&NAME).map(HeaderValue::as_bytes).filter(|key| !key.is_empty())
    }

    fn attempt(self) -> u64 {
        self.number(ATTEMPT).unwrap_or(1)
    }

    fn number(self, name: &str) -> Option<u64> {
        self.0.get(name)?.to_str().ok()?.parse().ok()
    }
}

/// Whether a status may mean that this version of the app lacks the route, and not that the app refuses the request.
#[must_use]
pub fn lacks_route(status: StatusCode) -> bool {
    matches!(status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED)
}

/// Makes a call a second attempt, which is for the old version.
pub(crate) fn mark_as_retry(headers: &mut HeaderMap) {
    headers.insert(ATTEMPT, ATTEMPT_FOR_OLD.into());
}

/// The hashes of recent keys, each in one slot until another needs that. Clients do not number their attempts, so only its key
/// shows that a call is a retry.
#[derive(Default)]
pub(crate) struct RecentKeys(OnceLock<Box<[AtomicU64]>>);

impl RecentKeys {
    /// Marks a call of `path` at the app `app_id` as a retry if its key has been seen.
    pub(crate) fn recognise(&self, app_id: &str, path: &str, headers: &mut HeaderMap) {
        let identity = RequestIdentity::of(headers);
        let Some(key) = identity.key() else { return };
        let hash = sticky_key(&[app_id.as_bytes(), path.as_bytes(), key].join(&0));
        let slots =
            self.0.get_or_init(|| (0..REMEMBERED_KEYS).map(|_| AtomicU64::new(0)).collect());
        let before = slots[hash as usize % REMEMBERED_KEYS].swap(hash, Ordering::Relaxed);
        if before == hash && !identity.is_retry() {
            mark_as_retry(headers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ATTEMPT, KEY, RecentKeys, RequestIdentity, Split};
    use crate::tests::header_map;

    #[test]
    fn retries_leave_the_new_version_but_one_in_four() {
        let split = Split { share: 1.0, ..Split::default() };
        let is_for_new =
            |number| RequestIdentity::of(&header_map(&[(ATTEMPT, number)])).is_for_new(&split, 0);
        assert_eq!(["1", "2", "3", "4", "5"].map(is_for_new), [true, false, false, true, false]);
    }

    #[test]
    fn a_key_that_was_seen_makes_a_retry() {
        let recent = RecentKeys::default();
        let is_retry = |(path, key)| {
            let mut headers = header_map(&[(KEY, key)]);
            recent.recognise("pay", path, &mut headers);
            RequestIdentity::of(&headers).is_retry()
        };
        assert_eq!(
            [("/a", "1"), ("/b", "1"), ("/a", "2"), ("/a", "1")].map(is_retry),
            [false, false, false, true]
        );
    }
}
