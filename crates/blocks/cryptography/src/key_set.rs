//! A key source backed by a cached JSON Web Key Set (JWKS); keys are found by id.

use crate::{CryptoError, Key, Keys, key::Jwk};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Mono, World};
use serde::Deserialize;
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How soon the key set is fetched again after a failure, or when it lacks the requested key.
const REFETCH_AFTER: Duration = Duration::from_secs(5);

/// Fetches the JWKS document, or returns an error message.
pub type Fetch = Arc<dyn Fn() -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// A cached JSON Web Key Set.
pub struct KeySet {
    fetch: Fetch,
    fresh_for: Duration,
    world: Arc<dyn World>,
    cache: Mutex<Option<CachedSet>>,
}

struct CachedSet {
    keys: Vec<Jwk>,
    since: Mono,
    /// Why the last attempt failed.
    failure: Option<String>,
}

#[derive(Deserialize)]
struct Document {
    keys: Vec<Jwk>,
}

impl KeySet {
    /// The key set that `fetch` returns, cached for `fresh_for`.
    #[must_use]
    pub fn new(fetch: Fetch, fresh_for: Duration, world: Arc<dyn World>) -> Self {
        Self { fetch, fresh_for, world, cache: Mutex::default() }
    }

    /// Checks that `document` is a JSON Web Key Set.
    ///
    /// # Errors
    /// Why the document cannot be parsed.
    pub fn check(document: &[u8]) -> Result<(), String> {
        read(document).map(drop)
    }

    async fn key(&self, name: &str) -> Result<Key, CryptoError> {
        let mut cache = self.cache.lock().await;
        let named = |cache: &CachedSet| cache.keys.iter().find(|key| key.kid == name).cloned();
        let now = self.world.mono();
        let is_due = cache.as_ref().is_none_or(|cache| {
            let is_complete = cache.failure.is_none() && named(cache).is_some();
            let ttl = if is_complete { self.fresh_for } else { self.fresh_for.min(REFETCH_AFTER) };
            now.since(cache.since) >= ttl
        });
        if is_due {
            let read = (self.fetch)().await.and_then(|document| read(&document));
            let before = cache.take().map(|cache| cache.keys).unwrap_or_default();
            let (keys, failure) = match read {
                Ok(keys) => (keys, None),
                // Stale keys are better than none.
                Err(reason) => (before, Some(reason)),
            };
            if let Some(reason) = &failure {
                tracing::warn!(reason, "a set of keys cannot be read");
            }
            *cache = Some(CachedSet { keys, since: now, failure });
        }
        let failure = cache.as_ref().and_then(|cache| cache.failure.clone());
        match cache.as_ref().and_then(named) {
            Some(key) => Key::from_jwk(&key),
            None => Err(CryptoError::Key(match failure {
                Some(reason) => format!("the set of keys cannot be read: {reason}"),
                None => format!("there is no key with the id {name:?}"),
            })),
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

fn read(document: &[u8]) -> Result<Vec<Jwk>, String> {
    let document = document.strip_prefix(b"\xef\xbb\xbf").unwrap_or(document);
    let read = serde_json::from_slice(document).map(|Document { keys }| keys);
    read.map_err(|error| format!("it is not a JSON Web Key Set: {error}"))
}
