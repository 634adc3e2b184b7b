//! A key source backed by a cached JSON Web Key Set (JWKS); keys are found by id.

use crate::{CryptoError, Key, Keys, key::Jwk};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use serde::Deserialize;
use std::{error::Error, fmt, io, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::{Mutex, watch};

/// How soon the key set is fetched again after a failure, or when it lacks the requested key.
const REFETCH_AFTER: Duration = Duration::from_secs(5);
/// Requests for a cached key wait for a fetch, which may replace the key, until that fetch has taken this long.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches the JWKS document.
pub type Fetch = Arc<dyn Fn() -> BoxFuture<'static, Result<Bytes, KeySetError>> + Send + Sync>;

/// Why a key set cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeySetError {
    /// Its file cannot be read.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    /// Its server has not answered.
    #[error("{0}")]
    Unreachable(Box<dyn Error + Send + Sync>),
    /// The server at this URL has answered with another status than 200.
    #[error("{0} answered {1}")]
    Status(String, http::StatusCode),
    /// The document has another form.
    #[error("it is not a JSON Web Key Set: {0}")]
    Malformed(serde_json::Error),
}

/// A cached JSON Web Key Set.
pub struct KeySet {
    fetch: Fetch,
    fresh_for: Duration,
    world: Arc<dyn World>,
    cache: watch::Sender<CachedSet>,
    /// Held during a fetch.
    fetching: Arc<Mutex<()>>,
}

#[derive(Default)]
struct CachedSet {
    keys: Vec<Jwk>,
    /// When the last attempt ended.
    since: Option<Mono>,
    /// When the running attempt began.
    fetching_since: Option<Mono>,
    /// Why the last attempt failed.
    failure: Option<KeySetError>,
}

#[derive(Deserialize)]
struct Document {
    keys: Vec<Jwk>,
}

impl KeySet {
    /// The key set that `fetch` returns, cached for `fresh_for`.
    #[must_use]
    pub fn new(fetch: Fetch, fresh_for: Duration, world: Arc<dyn World>) -> Self {
        Self { fetch, fresh_for, world, cache: watch::Sender::default(), fetching: Arc::default() }
    }

    /// Checks that `document` is a JSON Web Key Set.
    ///
    /// # Errors
    /// Why the document cannot be parsed.
    pub fn check(document: &[u8]) -> Result<(), KeySetError> {
        read(document).map(drop)
    }

    async fn key(&self, name: &str) -> Result<Key, CryptoError> {
        let is_cached = self.cache.borrow().named(name).is_some();
        if !is_cached {
            self.refresh(name).await;
        } else if self.is_due(name) {
            let deadline = Deadline::after(&*self.world, self.timeout_left());
            _ = within(&*self.world, deadline, self.refresh(name)).await;
        }

        let cache = self.cache.borrow();
        match cache.named(name) {
            Some(key) => Key::from_jwk(key),
            None => Err(CryptoError::Key(match &cache.failure {
                Some(reason) => format!("the set of keys cannot be read: {reason}"),
                None => format!("there is no key with the id {name:?}"),
            })),
        }
    }

    fn timeout_left(&self) -> Duration {
        let began = self.cache.borrow().fetching_since;
        began.map_or(FETCH_TIMEOUT, |began| {
            FETCH_TIMEOUT.saturating_sub(self.world.mono().since(began))
        })
    }

    fn is_due(&self, name: &str) -> bool {
        let cache = self.cache.borrow();
        let is_complete = cache.failure.is_none() && cache.named(name).is_some();
        let ttl = if is_complete { self.fresh_for } else { self.fresh_for.min(REFETCH_AFTER) };
        cache.since.is_none_or(|since| self.world.mono().since(since) >= ttl)
    }

    /// Fetches the set if that is due for the key `name`. The fetch goes on if the request stops waiting.
    async fn refresh(&self, name: &str) {
        let turn = Arc::clone(&self.fetching).lock_owned().await;
        if !self.is_due(name) {
            return;
        }
        self.cache.send_modify(|cache| cache.fetching_since = Some(self.world.mono()));

        let document = (self.fetch)();
        let world = Arc::clone(&self.world);
        let cache = self.cache.clone();
        let fetching = async move {
            let keys = document.await.and_then(|document| read(&document));
            cache.send_modify(|cache| cache.update(keys, world.mono()));
            drop(turn);
        };
        drop(self.world.spawn("key set", Box::pin(fetching)));
        drop(self.fetching.lock().await);
    }
}

impl CachedSet {
    fn named(&self, name: &str) -> Option<&Jwk> {
        self.keys.iter().find(|key| key.kid == name)
    }

    fn update(&mut self, fetched: Result<Vec<Jwk>, KeySetError>, now: Mono) {
        self.since = Some(now);
        self.fetching_since = None;
        match fetched {
            Ok(keys) => {
                self.keys = keys;
                self.failure = None;
            }
            // Stale keys are better than none.
            Err(reason) => {
                tracing::warn!(%reason, "a set of keys cannot be read");
                self.failure = Some(reason);
            }
        }
    }
}

impl Keys for KeySet {
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Key, CryptoError>> {
        Box::pin(self.key(name))
    }
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeySet")
    }
}

fn read(document: &[u8]) -> Result<Vec<Jwk>, KeySetError> {
    let document = document.strip_prefix(b"\xef\xbb\xbf").unwrap_or(document);
    let read = serde_json::from_slice(document).map(|Document { keys }| keys);
    read.map_err(KeySetError::Malformed)
}
