//! `middleware.http.bearer`: lets requests through that carry a token (JWT, RFC 7519) of an issuer for an audience.

use super::{HandlerSettings, MiddlewareContext, keys::Keys};
use crate::errors::{Fault, catalogue};
use http::{HeaderValue, header, request::Parts};
use jsonwebtoken::{Validation, decode, decode_header};
use serde_json::Value;

/// The tolerated clock skew between issuer and runtime, in seconds; the same as in Dapr.
const CLOCK_SKEW_SECONDS: u64 = 5 * 60;

/// The claims of a request's token, stored in its extensions for later handlers.
#[derive(Clone, Debug)]
pub struct Claims(pub Value);

pub(super) struct Bearer {
    issuer: String,
    audience: String,
    keys: Keys,
}

impl Bearer {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, String> {
        let issuer = settings.required(&["issuer", "issuerURL"])?;
        let audience = settings.required(&["audience", "clientID"])?.to_owned();
        Ok(Self { issuer: issuer.to_owned(), audience, keys: Keys::new(issuer, settings)? })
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
        // As in Dapr, `exp` is not required.
        validation.set_required_spec_claims(&["iss", "aud"]);
        let mut reason = "none of its issuer's keys matches it".to_owned();
        for key in cached.of(&jwt_header) {
            match decode::<Value>(token, key, &validation) {
                Ok(verified) => {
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
