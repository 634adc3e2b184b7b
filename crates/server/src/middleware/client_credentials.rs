//! `middleware.http.oauth2clientcredentials`: adds an OAuth 2 token from the client credentials grant (RFC 6749, section
//! 4.4).

use super::{
    HandlerSettings, MiddlewareContext, decoded_path,
    provider::{self, send},
};
use crate::errors::{Fault, catalogue};
use arc_swap::ArcSwapOption;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use outrigger_calls::ServiceUrl;
use outrigger_kernel::Mono;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long before it expires a token is replaced.
const REFRESH_MARGIN: Duration = Duration::from_secs(10);
/// The lifetime of a token whose response has no `expires_in`.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(5 * 60);

pub(super) struct ClientCredentials {
    url: ServiceUrl,
    header: HeaderName,
    /// The form-encoded body of the token request.
    form: String,
    id: String,
    secret: String,
    /// The ways to send id and secret, tried in this order until one is accepted.
    styles: &'static [AuthStyle],
    /// The paths that get a token; `None` for all.
    paths: Option<Regex>,
    token: ArcSwapOption<Token>,
    /// Held by the one request that fetches a token.
    fetching: Mutex<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AuthStyle {
    /// In the form.
    Form,
    /// By Basic authentication.
    Basic,
}

struct Token {
    value: HeaderValue,
    until: Mono,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    token_type: Option<String>,
    /// Some providers send the number as a string.
    expires_in: Option<Value>,
}

/// An extension of a request that has got the runtime's own token, which says nothing about the caller.
#[derive(Clone)]
pub(crate) struct AddedToken {
    pub(crate) header: HeaderName,
}

impl ClientCredentials {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, String> {
        let header = settings.required(&["headerName"])?;
        let scopes: Vec<&str> = settings
            .required(&["scopes"])?
            .split([',', ' '])
            .filter(|scope| !scope.is_empty())
            .collect();
        let form = [("grant_type", "client_credentials"), ("scope", &scopes.join(" "))].map(pair);
        let more = settings.text("endpointParamsQuery").map(ToOwned::to_owned);
        let styles: &[AuthStyle] = match settings.text("authStyle") {
            None | Some("0") => &[AuthStyle::Basic, AuthStyle::Form],
            Some("1") => &[AuthStyle::Form],
            Some("2") => &[AuthStyle::Basic],
            Some(other) => return Err(format!("authStyle must be 0, 1 or 2, not {other}")),
        };
        Ok(Self {
            url: provider::url(settings.required(&["tokenURL"])?)?,
            header: header.parse().map_err(|_| format!("{header} is not a valid header name"))?,
            form: form.into_iter().chain(more).collect::<Vec<_>>().join("&"),
            id: settings.required(&["clientID"])?.to_owned(),
            secret: settings.required(&["clientSecret"])?.to_owned(),
            styles,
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
        let token = match self.cached_token(context) {
            Some(token) => token,
            None => {
                let _fetching = self.fetching.lock().await;
                match self.cached_token(context) {
                    Some(token) => token,
                    None => self.fetch_token(context).await.map_err(|reason| {
                        tracing::warn!(client = self.id, reason, "no token was granted");
                        let message = "the runtime got no token for the request";
                        Fault::new(&catalogue::MIDDLEWARE_PROVIDER, message)
                    })?,
                }
            }
        };
        head.headers.insert(self.header.clone(), token.value.clone());
        head.extensions.insert(AddedToken { header: self.header.clone() });
        Ok(())
    }

    fn cached_token(&self, context: &MiddlewareContext) -> Option<Arc<Token>> {
        self.token.load_full().filter(|token| context.world.mono() < token.until)
    }

    async fn fetch_token(&self, context: &MiddlewareContext) -> Result<Arc<Token>, String> {
        let mut refusal = String::new();
        for style in self.styles {
            let (headers, form) = self.request(*style);
            let response = send(context, &self.url, Method::POST, headers, form.into()).await?;
            if response.status() == StatusCode::OK {
                let granted: TokenResponse = serde_json::from_slice(response.body())
                    .map_err(|error| format!("the answer holds no token: {error}"))?;
                let token = Arc::new(granted.into_token(context.world.mono())?);
                self.token.store(Some(Arc::clone(&token)));
                return Ok(token);
            }
            let received: String =
                String::from_utf8_lossy(response.body()).chars().take(200).collect();
            refusal = format!("the provider answered {}: {received}", response.status());
        }
        Err(refusal)
    }

    fn request(&self, style: AuthStyle) -> (HeaderMap, String) {
        let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
        let credentials = [("client_id", &*self.id), ("client_secret", &*self.secret)];
        if style == AuthStyle::Form {
            return (
                headers,
                [&self.form, &credentials.map(pair).join("&")].map(|s| &**s).join("&"),
            );
        }
        let credentials = credentials.map(|(_, text)| encoded(text)).join(":");
        let basic = format!("Basic {}", STANDARD.encode(credentials));
        // Cannot fail: Base64 is a valid header value.
        headers.extend(HeaderValue::try_from(basic).map(|basic| (header::AUTHORIZATION, basic)));
        (headers, self.form.clone())
    }
}

impl TokenResponse {
    fn into_token(self, now: Mono) -> Result<Token, String> {
        let kind = self.token_type.unwrap_or_default();
        let bearer = kind.is_empty() || kind.eq_ignore_ascii_case("bearer");
        let kind = if bearer { "Bearer" } else { &kind };
        let value = HeaderValue::try_from(format!("{kind} {}", self.access_token));
        let mut value = value.map_err(|_| "the token is not a valid header value".to_owned())?;
        value.set_sensitive(true);
        let seconds = self.expires_in.and_then(|received| match received {
            Value::String(text) => text.parse().ok(),
            number => number.as_u64(),
        });
        let used =
            seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).saturating_sub(REFRESH_MARGIN);
        Ok(Token { value, until: now.plus(used) })
    }
}

fn pair((name, text): (&str, &str)) -> String {
    format!("{name}={}", encoded(text))
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
