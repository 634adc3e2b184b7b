//! [`TokenClient`]: gets OAuth 2 tokens by the client credentials grant (RFC 6749, section 4.4). Callers bring the connection, and keep the token.

#[cfg(test)]
mod tests;

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use outrigger_calls::header_value;
use outrigger_kernel::{Mono, Wall, World};
use outrigger_resilience::Pushback;
use outrigger_work::LoopBackoff;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::{fmt, time::Duration};

/// The lifetime of a token that tells none.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(5 * 60);
/// No token is taken to last longer.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3_600);
/// How long the provider is left alone after a failure, unless it asks for more.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// The longest `Retry-After` that is obeyed.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10 * 60);
/// How much of a provider's reason is kept.
const REASON_CHARS_MAX: usize = 200;
/// All but the unreserved characters. Many providers do not decode a Basic login, so an id such as `my-app` must stay as it is.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// How a client sends its id and secret (RFC 6749, section 2.3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthStyle {
    /// By Basic authentication.
    Basic,
    /// In the form.
    Form,
}

/// A token that was granted.
#[non_exhaustive]
pub struct Token {
    /// The access token.
    pub value: String,
    /// The scheme by which it is sent, usually `Bearer`.
    pub scheme: String,
    /// How long it is valid, from the time of the request.
    pub lifetime: Duration,
}

/// Why no token was granted. The text follows the name of the endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// There was no response.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The provider is overloaded, or limits the rate of this client.
    #[error("is busy, and answered {0}")]
    Busy(StatusCode),
    /// The response has no token. This has the status and the reason of each attempt.
    #[error("answered {0}")]
    Refused(String),
}

/// One client of a provider.
pub struct TokenClient {
    id: String,
    secret: String,
    /// The form, without id and secret.
    form: String,
    state: Mutex<State>,
}

struct State {
    /// In the order in which they are tried. The last one that has worked is first.
    styles: Vec<AuthStyle>,
    backoff: LoopBackoff,
    /// The last failure, and until when no request is sent.
    failure: Option<(TokenError, Mono)>,
}

impl TokenClient {
    /// A client that asks for `scopes`, which are separated by commas or spaces. It tries both [`AuthStyle`]s.
    #[must_use]
    pub fn new(id: &str, secret: &str, scopes: &str) -> Self {
        let scopes = Vec::from_iter(scopes.split([',', ' ']).filter(|scope| !scope.is_empty()));
        let mut form = "grant_type=client_credentials".to_owned();
        if !scopes.is_empty() {
            form = format!("{form}&scope={}", escaped(&scopes.join(" ")));
        }
        let styles = vec![AuthStyle::Basic, AuthStyle::Form];
        let state = Mutex::new(State { styles, backoff: BACKOFF, failure: None });
        Self { id: id.to_owned(), secret: secret.to_owned(), form, state }
    }

    /// Uses only `style`.
    #[must_use]
    pub fn with_style(self, style: AuthStyle) -> Self {
        self.state.lock().styles = vec![style];
        self
    }

    /// Adds URL-encoded parameters to the form. They replace those of the same name, since a provider refuses a repeated one.
    #[must_use]
    pub fn with_parameters(mut self, query: &str) -> Self {
        let added = Vec::from_iter(query.split('&').filter(|pair| !pair.is_empty()));
        let is_replaced = |pair: &str| {
            added.iter().any(|other| other.split('=').next() == pair.split('=').next())
        };
        let mut pairs = Vec::from_iter(self.form.split('&').filter(|pair| !is_replaced(pair)));
        pairs.extend(&added);
        self.form = pairs.join("&");
        self
    }

    /// Asks for a new token. `post` sends headers and a body to the token endpoint.
    ///
    /// # Errors
    /// See [`TokenError`]. For a while after a failure, the same error is returned without a request.
    pub async fn fetch<F: Future<Output = Result<Response<Bytes>, E>>, E: fmt::Display>(
        &self,
        world: &dyn World,
        post: impl Fn(HeaderMap, Bytes) -> F,
    ) -> Result<Token, TokenError> {
        let styles = {
            let state = self.state.lock();
            match &state.failure {
                Some((error, until)) if world.mono() < *until => return Err(error.clone()),
                _ => state.styles.clone(),
            }
        };

        let mut reasons = Vec::new();
        for style in styles {
            let (headers, form) = self.request(style);
            let response = match post(headers, form).await {
                Ok(response) => response,
                Err(why) => {
                    return Err(self.fail(world, TokenError::Unreachable(why.to_string()), None));
                }
            };
            let status = response.status();
            if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
                let provider_pause = retry_after(response.headers(), world.wall());
                return Err(self.fail(world, TokenError::Busy(status), provider_pause));
            }

            let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            if status.is_success()
                && let Some(token) = token_in(&body, world.wall())
            {
                let mut state = self.state.lock();
                state.styles.sort_by_key(|other| *other != style);
                state.backoff.reset();
                return Ok(token);
            }
            // Providers refuse the wrong style with all kinds of statuses.
            reasons.push(reason(status, &body));
        }
        reasons.dedup();
        Err(self.fail(world, TokenError::Refused(reasons.join(", and then ")), None))
    }

    fn fail(
        &self,
        world: &dyn World,
        error: TokenError,
        provider_pause: Option<Duration>,
    ) -> TokenError {
        let mut state = self.state.lock();
        let pause =
            state.backoff.fail().max(provider_pause.unwrap_or_default().min(RETRY_AFTER_MAX));
        state.failure = Some((error.clone(), world.mono().plus(pause)));
        error
    }

    fn request(&self, style: AuthStyle) -> (HeaderMap, Bytes) {
        let mut headers = HeaderMap::from_iter([
            (header::CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded")),
            // Without it, some providers respond with a form.
            (header::ACCEPT, HeaderValue::from_static("application/json")),
        ]);
        let id = escaped(&self.id);
        let secret = escaped(&self.secret);
        if style == AuthStyle::Form {
            let form = format!("{}&client_id={id}&client_secret={secret}", self.form);
            return (headers, form.into());
        }

        let login = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
        // Cannot fail: Base64 is a valid header value.
        if let Ok(mut login) = header_value(login) {
            login.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, login);
        }
        (headers, self.form.clone().into())
    }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn retry_after(headers: &HeaderMap, now: Wall) -> Option<Duration> {
    match Pushback::read(|name| headers.get(name)?.to_str().ok(), now) {
        Pushback::After(pause) => Some(pause),
        _ => None,
    }
}

/// The token of a successful response (RFC 6749, section 5.1).
fn token_in(body: &Value, now: Wall) -> Option<Token> {
    let value = body["access_token"].as_str().filter(|value| !value.is_empty())?;
    let scheme = match body["token_type"].as_str() {
        Some(kind) if !kind.is_empty() && !kind.eq_ignore_ascii_case("bearer") => kind,
        _ => "Bearer",
    };
    // `expires_in` is optional.
    let lifetime = seconds(&body["expires_in"]).or_else(|| time_until_expiry(value, now));
    Some(Token {
        value: value.to_owned(),
        scheme: scheme.to_owned(),
        lifetime: lifetime.unwrap_or(LIFETIME_DEFAULT).min(LIFETIME_MAX),
    })
}

/// A positive number of seconds. Some providers send it as a string, or with a fraction.
fn seconds(number: &Value) -> Option<Duration> {
    let number = number.as_f64().or_else(|| number.as_str()?.trim().parse().ok())?;
    Duration::try_from_secs_f64(number).ok().filter(|time| !time.is_zero())
}

/// The time until the claim `exp`, if `token` is a JWT that has not expired by this clock.
fn time_until_expiry(token: &str, now: Wall) -> Option<Duration> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    let expires_at = Wall(0).plus(seconds(&claims["exp"])?);
    Some(expires_at.since(now)).filter(|time| !time.is_zero())
}

/// The status of a response without a token, and its error (RFC 6749, section 5.2).
fn reason(status: StatusCode, body: &Value) -> String {
    let parts = ["error", "error_description"].map(|name| body[name].as_str());
    let text = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    if text.is_empty() {
        return format!("{status} without a token");
    }
    let line = text.lines().next().unwrap_or_default();
    format!("{status} ({})", String::from_iter(line.chars().take(REASON_CHARS_MAX)))
}
