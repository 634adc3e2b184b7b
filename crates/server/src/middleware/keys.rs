//! Cache of a token issuer's public keys (JWKS): fetched on first use, and again when they may have changed.

use super::{
    HandlerSettings, MiddlewareContext, SetupError,
    provider::{ProviderError, document},
    signing_key::SigningKey,
    token::{GOOGLE, GOOGLE_WITHOUT_SCHEME, Header, Invalid, TENANT, Token},
};
use crate::errors::{Fault, catalogue};
use arc_swap::ArcSwap;
use outrigger_calls::{ServiceUrl, without_secrets};
use outrigger_kernel::{Mono, Wall};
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
#[derive(Clone, Default)]
pub(super) struct CachedKeys {
    /// The issuer as it names itself.
    issuer: String,
    keys: Vec<SigningKey>,
    /// When the keys were last fetched, successfully or not.
    fetched_at: Option<Mono>,
    /// When they were last fetched because of an unknown key.
    unknown_key_at: Option<Mono>,
    /// Whether the last fetch failed.
    failed: bool,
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

/// Whether it is one of Entra ID's addresses for several tenants.
fn has_tenants(issuer: &str) -> bool {
    issuer.split('/').any(|segment| ["common", "organizations"].contains(&segment))
}

impl Keys {
    pub(super) fn new(issuer: &str, settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        let issuer = if issuer == GOOGLE_WITHOUT_SCHEME { GOOGLE } else { issuer };
        let discovery = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/').replace(TENANT, "common")
        );
        let jwks_url =
            settings.text("jwksURL").map(ServiceUrl::parse).transpose().map_err(SetupError::Url)?;

        // With `jwksURL`, the issuer need not be a URL.
        let discovery = match &jwks_url {
            Some(jwks_url) => jwks_url.clone(),
            None => ServiceUrl::parse(&discovery).map_err(SetupError::Url)?,
        };
        if jwks_url.is_some()
            && issuer.starts_with("https://login.microsoftonline.")
            && has_tenants(issuer)
        {
            return Err(SetupError::IssuerOfTenants(TENANT));
        }

        Ok(Self {
            issuer: issuer.to_owned(),
            url: jwks_url,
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
        let is_due = |cached: &CachedKeys| {
            let is_over = |since: Option<Mono>, time| {
                since.is_none_or(|since| context.world.mono().since(since) >= time)
            };
            if cached.failed {
                is_over(cached.fetched_at, REFETCH_AFTER)
            } else if cached.has_key_for(header) {
                is_over(cached.fetched_at, REFRESH_AFTER)
            } else {
                is_over(cached.unknown_key_at, REFETCH_AFTER)
            }
        };

        let mut cached = self.cached.load_full();
        if is_due(&cached) {
            // One request fetches. The others continue with a matching cached key, or wait if there is none.
            let fetching = match self.fetching.try_lock() {
                Err(_) if cached.has_key_for(header) => return Ok(cached),
                Err(_) => self.fetching.lock().await,
                Ok(fetching) => fetching,
            };

            // Another request may have fetched them while this one waited for the lock.
            cached = self.cached.load_full();
            if is_due(&cached) {
                let is_for_unknown_key = cached.fetched_at.is_some() && !cached.has_key_for(header);
                let fetched = self.fetch(context, &cached).await;
                let unknown_key_at = match fetched.fetched_at {
                    Some(fetched_at) if is_for_unknown_key => Some(fetched_at),
                    _ => cached.unknown_key_at,
                };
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
        let fetched = self.download(context).await;
        let fetched_at = Some(context.world.mono());
        match fetched {
            Ok(keys) => CachedKeys { fetched_at, ..keys },
            Err(reason) => {
                let issuer = without_secrets(&self.issuer);
                tracing::warn!(issuer, reason = reason.to_string(), "keys cannot be fetched");
                CachedKeys { fetched_at, unknown_key_at: None, failed: true, ..before.clone() }
            }
        }
    }

    async fn download(&self, context: &MiddlewareContext) -> Result<CachedKeys, ProviderError> {
        let mut issuer = self.issuer.clone();

        let keys_url = match &self.url {
            Some(url) => url.clone(),
            None => {
                let configuration: OpenIdConfiguration = document(context, &self.discovery).await?;
                if !self.may_be_called(&configuration.issuer) {
                    return Err(ProviderError::OtherIssuer(configuration.issuer));
                }
                issuer = configuration.issuer;
                ServiceUrl::parse(&configuration.jwks_uri).map_err(ProviderError::KeysUrl)?
            }
        };

        let set: JwkSetBody = document(context, &keys_url).await?;
        let keys = set.keys.iter().take(KEYS_MAX).filter_map(SigningKey::read).collect();
        Ok(CachedKeys { issuer, keys, ..CachedKeys::default() })
    }

    /// Whether the issuer's own document may give it this name. That of Auth0 ends in a slash, and Entra ID's for several tenants is a template.
    fn may_be_called(&self, name: &str) -> bool {
        name.trim_end_matches('/') == self.issuer.trim_end_matches('/')
            || has_tenants(&self.issuer) && name.contains(TENANT)
    }
}

impl CachedKeys {
    /// Checks the signature of `token`, and then its claims.
    pub(super) fn check(
        &self,
        token: &Token<'_>,
        audiences: &[String],
        now: Wall,
    ) -> Result<(), Invalid> {
        let key = self.keys.iter().find(|key| key.has_signed(token)).ok_or(Invalid::Signature)?;
        if self.issuer.contains(TENANT)
            && key.issuer.as_ref().is_some_and(|issuer| !token.is_of(issuer))
        {
            return Err(Invalid::Issuer);
        }
        token.check_claims(&self.issuer, audiences, now)
    }

    fn has_key_for(&self, header: &Header) -> bool {
        self.keys.iter().any(|key| key.fits(header))
    }
}
