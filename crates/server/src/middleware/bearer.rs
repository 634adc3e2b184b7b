//! `middleware.http.bearer`: lets requests through that carry a token (JWT, RFC 7519) of an issuer for an audience.

use super::{HandlerSettings, MiddlewareContext, keys::Keys};
use crate::{
    errors::{Fault, catalogue},
    problems::{ListedProblem, Severity},
};
use http::{HeaderValue, header, request::Parts};
use jsonwebtoken::{Validation, decode, decode_header};
use outrigger_calls::without_secrets;
use outrigger_kernel::Wall;
use serde_json::Value;
use std::sync::OnceLock;

/// The tolerated clock skew between issuer and runtime, in seconds; the same as in Dapr.
const CLOCK_SKEW_SECONDS: u64 = 5 * 60;
const EXPIRY_REMEDY: &str = "have the issuer set exp, and set requireExpiry: true";

/// The claims of a request's token, stored in its extensions for later handlers.
#[derive(Clone, Debug)]
pub struct Claims(pub Value);

pub(super) struct Bearer {
    issuer: String,
    audience: String,
    keys: Keys,
    /// Off by default, as Dapr accepts a token without `exp`.
    requires_expiry: bool,
    /// When the first token without `exp` was accepted.
    first_without_expiry: OnceLock<Wall>,
}

impl Bearer {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, String> {
        let issuer = settings.required(&["issuer", "issuerURL"])?;
        let audience = settings.required(&["audience", "clientID"])?.to_owned();
        Ok(Self {
            issuer: issuer.to_owned(),
            audience,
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
                audience = self.audience,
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
        let token = token.ok_or_else(|| refused("the request carries no bearer token"))?;
        let jwt_header =
            decode_header(token).map_err(|_| refused("the bearer token is not a JWT"))?;
        let cached = self.keys.keys_for(context, &jwt_header).await?;
        let mut validation = Validation::new(jwt_header.alg);
        validation.leeway = CLOCK_SKEW_SECONDS;
        validation.validate_nbf = true;
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(&[&self.audience]);
        validation.set_required_spec_claims(&["iss", "aud"]);
        let mut reason = "none of its issuer's keys matches it".to_owned();
        for key in cached.of(&jwt_header) {
            match decode::<Value>(token, key, &validation) {
                Ok(verified) => {
                    if !verified.claims["exp"].is_number() {
                        if self.requires_expiry {
                            return Err(refused("the bearer token has no expiry (exp)"));
                        }
                        self.note_missing_expiry(context.world.wall());
                    }
                    head.extensions.insert(Claims(verified.claims));
                    return Ok(());
                }
                Err(error) => reason = error.to_string(),
            }
        }
        Err(refused(&format!("the bearer token is not valid: {reason}")))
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
