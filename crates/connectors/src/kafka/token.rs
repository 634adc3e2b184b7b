//! Tokens for SASL/OAUTHBEARER: from an OIDC provider (client credentials, RFC 6749 section 4.4), or signed for Amazon MSK.

use super::{
    certificates::{SYSTEM_AUTHORITIES, authorities},
    msk::{Msk, MskError},
};
use crate::{CONNECT_WITHIN, ConnectorContext, json_service::JsonService};
use futures_util::TryFutureExt;
use http::Uri;
use outrigger_calls::ClientTls;
use outrigger_kernel::{Deadline, Mono, Wall, World, within};
use outrigger_resources::{Issue, Settings};
use outrigger_server::oauth::{TokenClient, TokenError};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The shortest time between two renewals. After a failure, the [`TokenClient`] may pause for longer.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a client logs in with.
pub(super) struct Token {
    pub(super) value: String,
    pub(super) expires_at: Wall,
    pub(super) extensions: BTreeMap<String, String>,
}

/// The token that the clients of a component share. It is renewed after half of its lifetime.
pub(super) struct Tokens {
    source: Source,
    extensions: BTreeMap<String, String>,
    world: Arc<dyn World>,
    state: Mutex<State>,
}

enum Source {
    Oidc { service: Box<JsonService>, target: String, client: Box<TokenClient> },
    Aws(Msk),
}

/// Why no token was obtained.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Aws(#[from] MskError),
    #[error("oidcTokenEndpoint {0}: check oidcClientID, oidcClientSecret and oidcScopes")]
    Refused(TokenError),
    #[error("oidcTokenEndpoint {0}")]
    Endpoint(TokenError),
}

struct State {
    token: Option<Arc<Token>>,
    /// `None` during a renewal.
    renew_at: Option<Mono>,
    failure: Option<FetchError>,
}

impl Tokens {
    pub(super) fn oidc(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Arc<Self>, Issue> {
        let malformed = || settings.malformed("oidcTokenEndpoint", "an address with https://");
        let endpoint = settings.required("oidcTokenEndpoint")?.trim();
        let (origin, target) = split_endpoint(endpoint).ok_or_else(malformed)?;
        let tls = match authorities(settings)? {
            _ if settings.switch("skipVerify")? == Some(true) => Some(ClientTls::unchecked(None)),
            authorities => authorities.map(|authorities| {
                ClientTls::from_pem(
                    Some((authorities + &SYSTEM_AUTHORITIES).as_bytes()),
                    None,
                    None,
                )
            }),
        };

        let tls = tls.transpose().map_err(|why| settings.unusable("caCert", &why.to_string()))?;
        let service = JsonService::new(&origin, tls, &context.world);
        let service = Box::new(service.map_err(|_| malformed())?);
        let id = settings.required("oidcClientID")?;
        let secret = settings.required("oidcClientSecret")?;
        let scopes = settings.text("oidcScopes").unwrap_or("openid");
        let client = Box::new(TokenClient::new(id, secret, scopes));
        let extensions = serde_json::from_str(settings.text("oidcExtensions").unwrap_or("{}"))
            .map_err(|_| settings.malformed("oidcExtensions", "a JSON object of strings"))?;
        Ok(Self::new(Source::Oidc { service, target, client }, extensions, context))
    }

    pub(super) fn aws(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Arc<Self>, Issue> {
        let msk = Msk::read(settings, context)?;
        Ok(Self::new(Source::Aws(msk), BTreeMap::new(), context))
    }

    fn new(
        source: Source,
        extensions: BTreeMap<String, String>,
        context: &ConnectorContext,
    ) -> Arc<Self> {
        let state = State { token: None, renew_at: Some(context.world.mono()), failure: None };
        Arc::new(Self {
            source,
            extensions,
            world: Arc::clone(&context.world),
            state: state.into(),
        })
    }

    /// The newest token, unless it has expired. Starts a renewal in the background if one is due.
    pub(super) fn latest(self: &Arc<Self>) -> Option<Arc<Token>> {
        let mut state = self.state.lock();
        if state.renew_at.take_if(|at| *at <= self.world.mono()).is_some() {
            drop(self.world.spawn("kafka token", Box::pin(Arc::clone(self).renew())));
        }
        state.token.clone().filter(|token| token.expires_at > self.world.wall())
    }

    /// Why there is no valid token.
    pub(super) fn failure(&self) -> Option<String> {
        let state = self.state.lock();
        let is_valid =
            state.token.as_ref().is_some_and(|token| token.expires_at > self.world.wall());
        let pending = || "the provider has not answered: check oidcTokenEndpoint".to_owned();
        (!is_valid).then(|| state.failure.as_ref().map_or_else(pending, ToString::to_string))
    }

    async fn renew(self: Arc<Self>) {
        let world = &*self.world;
        let asked_at = self.world.wall();
        let fetched = within(world, Deadline::after(world, CONNECT_WITHIN * 2), self.fetch()).await;
        let mut state = self.state.lock();
        let mut delay = RETRY_DELAY;
        state.failure = match fetched {
            Ok(Ok((value, lifetime))) => {
                let expires_at = asked_at.plus(lifetime);
                let extensions = self.extensions.clone();
                state.token = Some(Arc::new(Token { value, expires_at, extensions }));
                delay = delay.max(lifetime / 2);
                None
            }
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        state.renew_at = Some(world.mono().plus(delay));
    }

    /// A new token and its lifetime.
    async fn fetch(&self) -> Result<(String, Duration), FetchError> {
        match &self.source {
            Source::Aws(msk) => Ok(msk.token(&*self.world).await?),
            Source::Oidc { service, target, client } => {
                let post = |headers, form| {
                    service.post(target, headers, form).map_err(|error| error.to_string())
                };
                match client.fetch(&*self.world, post).await {
                    Ok(token) => Ok((token.value, token.lifetime)),
                    Err(error @ TokenError::Refused(_)) => Err(FetchError::Refused(error)),
                    Err(error) => Err(FetchError::Endpoint(error)),
                }
            }
        }
    }
}

/// Origin and request target of a token endpoint, if a secret may be sent to it: over TLS, or on this machine.
fn split_endpoint(url: &str) -> Option<(String, String)> {
    let uri: Uri = url.parse().ok()?;
    let is_local = matches!(uri.host()?, "localhost" | "127.0.0.1" | "[::1]");
    let scheme =
        uri.scheme_str().filter(|scheme| *scheme == "https" || (*scheme == "http" && is_local))?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some((format!("{scheme}://{}", uri.authority()?), format!("{}{query}", uri.path())))
}

#[cfg(test)]
mod tests {
    use super::split_endpoint;

    #[test]
    fn a_secret_leaves_the_machine_only_over_tls() {
        let split = split_endpoint("https://id.example:8443/oauth/token?v=2").unwrap();
        assert_eq!((&*split.0, &*split.1), ("https://id.example:8443", "/oauth/token?v=2"));
        assert_eq!(split_endpoint("http://localhost:1").unwrap().1, "/");
        assert_eq!(split_endpoint("http://id.example/token"), None);
    }
}
