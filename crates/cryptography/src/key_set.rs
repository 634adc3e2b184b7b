//! A key source backed by a cached JSON Web Key Set (JWKS); keys are found by id.

use crate::{CryptoError, Key, Keys, key::Jwk};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Mono, World};
use serde::Deserialize;
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How soon a document is asked for again when a key is missing in it, or it could not be had.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Gets the document; the error says why not.
pub type Fetch = Arc<dyn Fn() -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// The set.
pub struct KeySet {
    fetch: Fetch,
    fresh_for: Duration,
    world: Arc<dyn World>,
    known: Mutex<Option<CachedSet>>,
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
        Self { fetch, fresh_for, world, known: Mutex::default() }
    }

    /// Whether `document` is a key set.
    ///
    /// # Errors
    /// Why not.
    pub fn check(document: &[u8]) -> Result<(), String> {
        read(document).map(drop)
    }

    async fn key(&self, name: &str) -> Result<Key, CryptoError> {
        let mut known = self.known.lock().await;
        let named = |known: &CachedSet| known.keys.iter().find(|key| key.kid == name).cloned();
        let now = self.world.mono();
        let is_due = known.as_ref().is_none_or(|known| {
            let is_complete = known.failure.is_none() && named(known).is_some();
            let good_for =
                if is_complete { self.fresh_for } else { self.fresh_for.min(AGAIN_AFTER) };
            now.since(known.since) >= good_for
        });
        if is_due {
            let read = (self.fetch)().await.and_then(|document| read(&document));
            let before = known.take().map(|known| known.keys).unwrap_or_default();
            let (keys, failure) = match read {
                Ok(keys) => (keys, None),
                // The keys that were there are better than none.
                Err(reason) => (before, Some(reason)),
            };
            if let Some(reason) = &failure {
                tracing::warn!(reason, "a set of keys cannot be read");
            }
            *known = Some(CachedSet { keys, since: now, failure });
        }
        let failure = known.as_ref().and_then(|known| known.failure.clone());
        match known.as_ref().and_then(named) {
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
    read.map_err(|error| format!("it is no JSON Web Key Set: {error}"))
}
