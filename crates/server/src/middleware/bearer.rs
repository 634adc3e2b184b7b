//! `middleware.http.bearer`: lets requests through that carry a token (JWT, RFC 7519) of an issuer for an audience.

use super::{HandlerSettings, MiddlewareContext, SetupError, keys::Keys, token::Token};
use crate::{
    errors::{Fault, catalogue},
    problem::{ListedProblem, Severity},
};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use outrigger_calls::without_secrets;
use outrigger_kernel::Wall;
use serde_json::Value;
use std::sync::OnceLock;

const EXPIRY_REMEDY: &str = "have the issuer set exp, and set requireExpiry: true";

/// The claims of a request's token, stored in its extensions for later handlers.
#[derive(Clone, Debug)]
pub struct Claims(pub Value);

pub(super) struct Bearer {
    issuer: String,
    audiences: Vec<String>,
    /// Where the token is if the header has none.
    cookie: Option<String>,
    keys: Keys,
    /// Off by default, as Dapr accepts a token without `exp`.
    requires_expiry: bool,
    /// When the first token without `exp` was accepted.
    first_without_expiry: OnceLock<Wall>,
}

impl Bearer {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        let issuer = settings.required(&["issuer", "issuerURL"])?;
        let audience = settings.required(&["audience", "clientID"])?;
        let more = settings
            .text("moreAudiences")
            .unwrap_or_default()
            .lines()
            .map(str::trim)
            .filter(|audience| !audience.is_empty());

        Ok(Self {
            issuer: issuer.to_owned(),
            audiences: more.chain([audience]).map(str::to_owned).collect(),
            cookie: settings.text("cookie").map(str::to_owned),
            keys: Keys::new(issuer, settings)?,
            requires_expiry: settings.switch("requireExpiry")?,
            first_without_expiry: OnceLock::new(),
        })
    }

    pub(super) fn problem(&self, app: &str, place: &str) -> Option<ListedProblem> {
        let since = *self.first_without_expiry.get()?;
        let what = format!("{place} has accepted a token that never expires");
        let cause = format!("a token of {} has no claim exp", without_secrets(&self.issuer));
        let problem = ListedProblem::new(Severity::Warning, "token-without-expiry", app, what);
        Some(problem.since(since).cause(cause).next(EXPIRY_REMEDY))
    }

    fn note_missing_expiry(&self, now: Wall) {
        if self.first_without_expiry.set(now).is_ok() {
            tracing::warn!(
                issuer = without_secrets(&self.issuer),
                audience = self.audiences.join(", "),
                "a token without exp was accepted, and is valid for ever: {EXPIRY_REMEDY}"
            );
        }
    }

    pub(super) async fn pass(
        &self,
        context: &MiddlewareContext,
        head: &mut Parts,
    ) -> Result<(), Fault> {
        let text = match (head.headers.get(header::AUTHORIZATION), &self.cookie) {
            (None, Some(name)) => {
                cookie_values(&head.headers, name).next().map(|value| value.trim_matches('"'))
            }
            (header, _) => header.and_then(token),
        };
        let text = text.ok_or_else(|| refused("the request carries no bearer token"))?.to_owned();
        if let Some(name) = &self.cookie {
            remove_other_tokens(&mut head.headers, name, &text);
        }

        let token = Token::parse(&text).ok_or_else(|| refused("the bearer token is not a JWT"))?;
        let keys = self.keys.keys_for(context, &token.header).await?;
        keys.check(&token, &self.audiences, context.world.host_wall())
            .map_err(|reason| refused(&format!("the bearer token is not valid: {reason}")))?;
        if !token.claims["exp"].is_number() {
            if self.requires_expiry {
                return Err(refused("the bearer token has no expiry (exp)"));
            }
            self.note_missing_expiry(context.world.wall());
        }
        head.extensions.insert(Claims(token.claims));
        Ok(())
    }
}

fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'))
        .map(<[u8]>::trim_ascii)
}

fn value_of<'a>(cookie: &'a [u8], name: &str) -> Option<&'a [u8]> {
    cookie.strip_prefix(name.as_bytes())?.trim_ascii_start().strip_prefix(b"=")
}

/// The values of the request's cookies with this name.
pub fn cookie_values<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> {
    cookies(headers).filter_map(move |cookie| str::from_utf8(value_of(cookie, name)?).ok())
}

/// Removes the cookies called `name` that do not hold the token that is `checked`, since the app might believe those.
fn remove_other_tokens(headers: &mut HeaderMap, name: &str, checked: &str) {
    let is_other = |cookie: &&[u8]| {
        value_of(cookie, name)
            .is_some_and(|value| String::from_utf8_lossy(value).trim_matches('"') != checked)
    };
    let (others, kept): (Vec<_>, Vec<_>) = cookies(headers).partition(is_other);
    if !others.is_empty() {
        let kept = HeaderValue::from_bytes(&kept.join(&b"; "[..]));
        headers.insert(header::COOKIE, kept.unwrap_or(HeaderValue::from_static("")));
    }
}

fn token(value: &HeaderValue) -> Option<&str> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn refused(message: &str) -> Fault {
    let challenge = (header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    Fault::new(&catalogue::MIDDLEWARE_TOKEN, message).headers(vec![challenge])
}
