//! `middleware.http.bearer`: lets requests through that carry a token (JWT, RFC 7519) of an issuer for an audience.

use super::{HandlerSettings, MiddlewareContext, keys::Keys, token::Token};
use crate::{
    errors::{Fault, catalogue},
    problems::{ListedProblem, Severity},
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
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, String> {
        let issuer = settings.required(&["issuer", "issuerURL"])?;
        let audience = settings.required(&["audience", "clientID"])?;
        let more = settings
            .text("moreAudiences")
            .unwrap_or_default()
            .lines()
            .map(str::trim)
            .filter(|it| !it.is_empty());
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
        let token = head.headers.get(header::AUTHORIZATION).and_then(token);
        let token = token.or_else(|| self.token_in_cookie(&head.headers));
        let token = token.ok_or_else(|| refused("the request carries no bearer token"))?;
        let token = Token::parse(token).ok_or_else(|| refused("the bearer token is not a JWT"))?;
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

    /// `None` if two cookies of that name differ: the app might read the one that was not checked.
    fn token_in_cookie<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let mut values = cookie_values(headers, self.cookie.as_ref()?);
        let first = values.next()?;
        values.all(|it| it == first).then(|| first.trim_matches('"'))
    }
}

/// The values of the request's cookies with this name.
pub fn cookie_values<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> {
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    cookies
        .filter_map(move |it| str::from_utf8(it).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}

fn token(value: &HeaderValue) -> Option<&str> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn refused(message: &str) -> Fault {
    let challenge = (header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    Fault::new(&catalogue::MIDDLEWARE_TOKEN, message).headers(vec![challenge])
}
