//! Cache of a token issuer's public keys (JWKS): fetched on first use, and again when they may have changed.

use super::{
    HandlerSettings, MiddlewareContext,
    provider::{document, url},
};
use crate::errors::{Fault, catalogue};
use arc_swap::ArcSwap;
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, Header,
    jwk::{Jwk, PublicKeyUse},
};
use outrigger_calls::{ServiceUrl, without_secrets};
use outrigger_kernel::Mono;
use serde::Deserialize;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long keys are used before they are fetched again.
const REFRESH_AFTER: Duration = Duration::from_secs(15 * 60);
/// The minimum time between fetches after a failure, and between fetches for an unknown key id: issuers rotate their
/// keys, but callers can also invent ids.
const REFETCH_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of keys of one issuer.
const KEYS_MAX: usize = 100;

/// The keys of an issuer.
pub(super) struct Keys {
    issuer: String,
    /// The JWKS URL; `None` if it comes from the issuer's OpenID configuration.
    url: Option<ServiceUrl>,
    discovery: ServiceUrl,
    cached: ArcSwap<CachedKeys>,
    /// Held by the one request that fetches the keys.
    fetching: Mutex<()>,
}

/// The cached keys, and the state of their last fetch.
#[derive(Default)]
pub(super) struct CachedKeys {
    keys: Vec<SigningKey>,
    /// When the keys were last fetched, successfully or not.
    fetched_at: Option<Mono>,
    /// When they were last fetched because of an unknown key.
    unknown_key_at: Option<Mono>,
    /// Whether the last fetch failed.
    failed: bool,
}

#[derive(Clone)]
struct SigningKey {
    id: Option<String>,
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

/// The fields of an issuer's OpenID configuration that are used.
#[derive(Deserialize)]
struct OpenIdConfiguration {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct JwkSetBody {
    keys: Vec<Value>,
}

impl Keys {
    pub(super) fn new(issuer: &str, settings: HandlerSettings<'_>) -> Result<Self, String> {
        let discovery =
            format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let named = settings.text("jwksURL").map(url).transpose()?;
        // With `jwksURL`, the issuer need not be a URL.
        let discovery = match &named {
            Some(named) => named.clone(),
            None => url(&discovery)?,
        };
        Ok(Self {
            issuer: issuer.to_owned(),
            url: named,
            discovery,
            cached: ArcSwap::default(),
            fetching: Mutex::default(),
        })
    }

    /// The issuer's keys, fetched again first if they are stale or none matches `header`.
    pub(super) async fn keys_for(
        &self,
        context: &MiddlewareContext,
        header: &Header,
    ) -> Result<Arc<CachedKeys>, Fault> {
        let due = |cached: &CachedKeys| {
            let is_over = |since: Option<Mono>, time| {
                since.is_none_or(|since| context.world.mono().since(since) >= time)
            };
            match cached.failed {
                true => is_over(cached.fetched_at, REFETCH_AFTER),
                false if cached.has_key_for(header) => is_over(cached.fetched_at, REFRESH_AFTER),
                false => is_over(cached.unknown_key_at, REFETCH_AFTER),
            }
        };
        let mut cached = self.cached.load_full();
        if due(&cached) {
            // One request fetches. The others continue with a matching cached key, or wait if there is none.
            let fetching = match self.fetching.try_lock() {
                Err(_) if cached.has_key_for(header) => return Ok(cached),
                Err(_) => self.fetching.lock().await,
                Ok(fetching) => fetching,
            };
            cached = self.cached.load_full();
            if due(&cached) {
                let unknown_key_at = cached.fetched_at.filter(|_| !cached.has_key_for(header));
                let fetched = self.fetch(context, &cached).await;
                let unknown_key_at =
                    unknown_key_at.and(fetched.fetched_at).or(cached.unknown_key_at);
                cached = Arc::new(CachedKeys { unknown_key_at, ..fetched });
                self.cached.store(Arc::clone(&cached));
            }
            drop(fetching);
        }
        if cached.failed && !cached.has_key_for(header) {
            let message = "the keys of the token's issuer cannot be fetched";
            return Err(Fault::new(&catalogue::MIDDLEWARE_PROVIDER, message));
        }
        Ok(cached)
    }

    async fn fetch(&self, context: &MiddlewareContext, before: &CachedKeys) -> CachedKeys {
        let fetched = self.fetched(context).await;
        let fetched_at = Some(context.world.mono());
        match fetched {
            Ok(keys) => CachedKeys { keys, fetched_at, unknown_key_at: None, failed: false },
            Err(reason) => {
                let issuer = without_secrets(&self.issuer);
                tracing::warn!(issuer, reason, "keys cannot be fetched");
                CachedKeys {
                    keys: before.keys.clone(),
                    fetched_at,
                    unknown_key_at: None,
                    failed: true,
                }
            }
        }
    }

    async fn fetched(&self, context: &MiddlewareContext) -> Result<Vec<SigningKey>, String> {
        let keys = match &self.url {
            Some(named) => named.clone(),
            None => {
                let found: OpenIdConfiguration = document(context, &self.discovery).await?;
                if found.issuer != self.issuer {
                    return Err(format!(
                        "the discovery document names another issuer: {}",
                        found.issuer
                    ));
                }
                url(&found.jwks_uri)?
            }
        };
        let set: JwkSetBody = document(context, &keys).await?;
        Ok(set.keys.into_iter().take(KEYS_MAX).filter_map(SigningKey::read).collect())
    }
}

impl CachedKeys {
    /// The keys that a token of this header may be signed with.
    pub(super) fn of<'a>(&'a self, header: &'a Header) -> impl Iterator<Item = &'a DecodingKey> {
        let fits = |key: &&SigningKey| {
            header.kid.as_ref().is_none_or(|id| key.id.as_ref() == Some(id))
                && key.algorithm.is_none_or(|algorithm| algorithm == header.alg)
                && key.key.family() == header.alg.family()
        };
        self.keys.iter().filter(fits).map(|key| &key.key)
    }

    fn has_key_for(&self, header: &Header) -> bool {
        self.of(header).next().is_some()
    }
}

impl SigningKey {
    /// Parses a signature key. `None` for keys with another use, and for types that this build cannot read.
    fn read(value: Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        // A published HMAC secret proves nothing.
        let signs = jwk.common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature);
        let is_usable = signs && key.family() != AlgorithmFamily::Hmac;
        let algorithm = jwk.common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        is_usable.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }
}
