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
use outrigger_calls::ServiceUrl;
use outrigger_kernel::Mono;
use serde::Deserialize;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long keys are used before they are fetched again.
const REFRESHED_AFTER: Duration = Duration::from_secs(15 * 60);
/// How long after that failed they are asked for again. The same after they were fetched for a token of an unknown key: issuers
/// have new keys now and then, and callers invent some.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Most keys of one issuer.
const KEYS_MAX: usize = 100;

/// The keys of an issuer.
pub(super) struct Keys {
    issuer: String,
    /// Where they are; `None` where the issuer's OpenID configuration says it.
    url: Option<ServiceUrl>,
    discovery: ServiceUrl,
    known: ArcSwap<CachedKeys>,
    /// Held by the one request that asks for them.
    asking: Mutex<()>,
}

/// The cached keys, and the state of their last fetch.
#[derive(Default)]
pub(super) struct CachedKeys {
    keys: Vec<SigningKey>,
    /// When they were last asked for.
    asked: Option<Mono>,
    /// When that was last because of an unknown key.
    sought: Option<Mono>,
    /// Whether nothing came when they were last asked for.
    failed: bool,
}

#[derive(Clone)]
struct SigningKey {
    id: Option<String>,
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

/// What counts of an issuer's OpenID configuration.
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
        // An issuer need not be a URL where its keys are named.
        let discovery = match &named {
            Some(named) => named.clone(),
            None => url(&discovery)?,
        };
        Ok(Self {
            issuer: issuer.to_owned(),
            url: named,
            discovery,
            known: ArcSwap::default(),
            asking: Mutex::default(),
        })
    }

    /// The keys, with one for a token of this header if the issuer has any.
    pub(super) async fn present(
        &self,
        context: &MiddlewareContext,
        header: &Header,
    ) -> Result<Arc<CachedKeys>, Fault> {
        let due = |known: &CachedKeys| {
            let is_over = |since: Option<Mono>, time| {
                since.is_none_or(|since| context.world.mono().since(since) >= time)
            };
            match known.failed {
                true => is_over(known.asked, AGAIN_AFTER),
                false if known.fit(header) => is_over(known.asked, REFRESHED_AFTER),
                false => is_over(known.sought, AGAIN_AFTER),
            }
        };
        let mut known = self.known.load_full();
        if due(&known) {
            // One request asks. The others go on with what they have, or wait where they have nothing.
            let asking = match self.asking.try_lock() {
                Err(_) if known.fit(header) => return Ok(known),
                Err(_) => self.asking.lock().await,
                Ok(asking) => asking,
            };
            known = self.known.load_full();
            if due(&known) {
                let sought = known.asked.filter(|_| !known.fit(header));
                let fetched = self.fetch(context, &known).await;
                let sought = sought.and(fetched.asked).or(known.sought);
                known = Arc::new(CachedKeys { sought, ..fetched });
                self.known.store(Arc::clone(&known));
            }
            drop(asking);
        }
        if known.failed && !known.fit(header) {
            let message = "the keys of the token's issuer cannot be had";
            return Err(Fault::new(&catalogue::MIDDLEWARE_PROVIDER, message));
        }
        Ok(known)
    }

    async fn fetch(&self, context: &MiddlewareContext, before: &CachedKeys) -> CachedKeys {
        let fetched = self.fetched(context).await;
        let asked = Some(context.world.mono());
        match fetched {
            Ok(keys) => CachedKeys { keys, asked, sought: None, failed: false },
            Err(reason) => {
                tracing::warn!(issuer = self.issuer, reason, "keys cannot be fetched");
                CachedKeys { keys: before.keys.clone(), asked, sought: None, failed: true }
            }
        }
    }

    async fn fetched(&self, context: &MiddlewareContext) -> Result<Vec<SigningKey>, String> {
        let keys = match &self.url {
            Some(named) => named.clone(),
            None => {
                let found: OpenIdConfiguration = document(context, &self.discovery).await?;
                if found.issuer != self.issuer {
                    return Err(format!("the issuer calls itself {}", found.issuer));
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

    fn fit(&self, header: &Header) -> bool {
        self.of(header).next().is_some()
    }
}

impl SigningKey {
    /// A key for signatures; others in the set are of no concern, nor is one that this build cannot read.
    fn read(value: Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        // A secret that is published proves nothing.
        let signs = jwk.common.public_key_use.is_none_or(|what| what == PublicKeyUse::Signature);
        let proves = signs && key.family() != AlgorithmFamily::Hmac;
        let algorithm = jwk.common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        proves.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }
}
