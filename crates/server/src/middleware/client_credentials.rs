//! `middleware.http.oauth2clientcredentials`: adds an OAuth 2 token from the client credentials grant (RFC 6749, section
//! 4.4).

use super::{
    HandlerSettings, MiddlewareContext, SetupError, decoded_path,
    provider::{ProviderError, send},
};
use crate::{
    errors::{Fault, catalogue},
    oauth::{AuthStyle, TokenClient},
};
use arc_swap::ArcSwapOption;
use http::{HeaderName, HeaderValue, Method, request::Parts};
use outrigger_calls::{ServiceUrl, header_value};
use outrigger_kernel::Mono;
use regex::Regex;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long before it expires a token is replaced, unless that is more than half of its lifetime.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);
/// If that fails, the token is used until this much of its lifetime is left, or a quarter of a short one.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

pub(super) struct ClientCredentials {
    url: ServiceUrl,
    header: HeaderName,
    id: String,
    client: TokenClient,
    /// The paths that get a token; `None` for all.
    paths: Option<Regex>,
    token: ArcSwapOption<Token>,
    /// Held by the one request that fetches a token.
    fetching: Mutex<()>,
}

struct Token {
    value: HeaderValue,
    renew_at: Mono,
    usable_until: Mono,
}

/// An extension of a request that has got the runtime's own token, which says nothing about the caller.
#[derive(Clone)]
pub(crate) struct AddedToken {
    pub(crate) header: HeaderName,
}

impl ClientCredentials {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        let header = settings.required(&["headerName"])?;
        let scopes = settings.required(&["scopes"])?;
        let url = ServiceUrl::parse(settings.required(&["tokenURL"])?).map_err(SetupError::Url)?;
        let id = settings.required(&["clientID"])?;
        let client = TokenClient::new(id, settings.required(&["clientSecret"])?, scopes)
            .with_parameters(settings.text("endpointParamsQuery").unwrap_or_default());
        let client = match settings.text("authStyle") {
            None | Some("0") => client,
            Some("1") => client.with_style(AuthStyle::Form),
            Some("2") => client.with_style(AuthStyle::Basic),
            Some(other) => return Err(SetupError::AuthStyle(other.to_owned())),
        };

        Ok(Self {
            url,
            header: header.parse().map_err(|_| SetupError::HeaderName(header.to_owned()))?,
            id: id.to_owned(),
            client,
            paths: settings.pattern("pathFilter")?,
            token: ArcSwapOption::empty(),
            fetching: Mutex::default(),
        })
    }

    pub(super) async fn pass(
        &self,
        context: &MiddlewareContext,
        head: &mut Parts,
    ) -> Result<(), Fault> {
        if self.paths.as_ref().is_some_and(|paths| !paths.is_match(&decoded_path(head))) {
            return Ok(());
        }
        let token = self.current_token(context).await.ok_or_else(|| {
            Fault::new(&catalogue::MIDDLEWARE_PROVIDER, "the runtime got no token for the request")
        })?;
        head.headers.insert(self.header.clone(), token.value.clone());
        head.extensions.insert(AddedToken { header: self.header.clone() });
        Ok(())
    }

    async fn current_token(&self, context: &MiddlewareContext) -> Option<Arc<Token>> {
        let fresh = || self.token.load_full().filter(|token| context.world.mono() < token.renew_at);
        let usable =
            || self.token.load_full().filter(|token| context.world.mono() < token.usable_until);
        if let Some(token) = fresh() {
            return Some(token);
        }

        let _fetching = match self.fetching.try_lock() {
            Ok(fetching) => fetching,
            Err(_) => match usable() {
                // Only one request waits for the provider.
                Some(token) => return Some(token),
                None => self.fetching.lock().await,
            },
        };
        if let Some(token) = fresh() {
            return Some(token);
        }

        match self.fetch_token(context).await {
            Ok(token) => {
                let token = Arc::new(token);
                self.token.store(Some(Arc::clone(&token)));
                Some(token)
            }
            Err(reason) => {
                tracing::warn!(
                    client = self.id,
                    reason = reason.to_string(),
                    "no token was granted"
                );
                usable()
            }
        }
    }

    async fn fetch_token(&self, context: &MiddlewareContext) -> Result<Token, ProviderError> {
        let asked_at = context.world.mono();
        let post = |headers, form| send(context, &self.url, Method::POST, headers, form);
        let granted = self.client.fetch(&*context.world, post).await;
        let granted = granted.map_err(ProviderError::NoToken)?;
        let value = header_value(format!("{} {}", granted.scheme, granted.value));
        let mut value = value.map_err(|_| ProviderError::UnusableToken)?;
        value.set_sensitive(true);

        let lifetime = granted.lifetime;
        Ok(Token {
            value,
            renew_at: asked_at.plus(lifetime - RENEWAL_MARGIN.min(lifetime / 2)),
            usable_until: asked_at.plus(lifetime - EXPIRY_MARGIN.min(lifetime / 4)),
        })
    }
}
