//! A JSON Web Token (RFC 7519), and the checks of its claims, with what large issuers do differently.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm;
use outrigger_kernel::Wall;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

/// The tolerated clock skew between issuer and runtime, in seconds; the same as in Dapr.
const CLOCK_SKEW_SECONDS: f64 = 300.0;
/// The one supported algorithm that `jsonwebtoken` lacks.
pub(super) const ES512: &str = "ES512";
/// Stands for the claim `tid` in the issuer of an Entra ID app that has several tenants.
pub(super) const TENANT: &str = "{tenantid}";
/// Google names itself in both ways.
pub(super) const GOOGLE: &str = "https://accounts.google.com";
pub(super) const GOOGLE_WITHOUT_SCHEME: &str = "accounts.google.com";

/// A token whose signature has yet to be checked.
pub(super) struct Token<'a> {
    pub(super) header: Header,
    pub(super) claims: Value,
    pub(super) signed: &'a [u8],
    pub(super) signature: &'a str,
}

#[derive(Deserialize)]
pub(super) struct Header {
    pub(super) alg: String,
    pub(super) kid: Option<String>,
    /// The extensions that must be understood.
    #[serde(default)]
    crit: Vec<String>,
    b64: Option<bool>,
}

impl Header {
    /// Whether its algorithm and extensions are known. If not, no key can match, and fetching keys for it would only delay
    /// the fetch for a rotated key.
    fn is_supported(&self) -> bool {
        let is_known_algorithm = self.alg == ES512 || self.alg.parse::<Algorithm>().is_ok();
        is_known_algorithm
            && self.b64 != Some(false)
            && self.crit.iter().all(|extension| extension == "b64")
    }
}

/// Why a token is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Invalid {
    #[error("none of its issuer's keys matches it")]
    Signature,
    #[error("it is of another issuer (iss)")]
    Issuer,
    #[error("it is for another audience (aud)")]
    Audience,
    #[error("it has expired (exp)")]
    Expired,
    #[error("its time has not begun (nbf)")]
    Early,
}

fn decoded<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// The strings of a claim that is one or a list.
fn strings(claim: &Value) -> impl Iterator<Item = &str> {
    claim
        .as_array()
        .map_or(std::slice::from_ref(claim), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header = decoded(header).filter(Header::is_supported)?;
        Some(Self { header, claims: decoded(claims)?, signed: signed.as_bytes(), signature })
    }

    pub(super) fn is_of(&self, issuer: &str) -> bool {
        let is_guid = |id: &&str| uuid::Uuid::try_parse(id).is_ok();
        let expected = match self.claims["tid"].as_str().filter(is_guid) {
            Some(tenant) => issuer.replace(TENANT, tenant),
            None if issuer.contains(TENANT) => return false,
            None => issuer.to_owned(),
        };
        strings(&self.claims["iss"]).any(|claimed| {
            claimed == expected || issuer == GOOGLE && claimed == GOOGLE_WITHOUT_SCHEME
        })
    }

    pub(super) fn check_claims(
        &self,
        issuer: &str,
        audiences: &[String],
        now: Wall,
    ) -> Result<(), Invalid> {
        let claims = &self.claims;
        // An access token of Cognito names its app in another claim.
        let is_of_cognito = claims.get("aud").is_none() && claims["token_use"] == "access";
        let audience = &claims[if is_of_cognito { "client_id" } else { "aud" }];
        let now = now.0 as f64 / 1_000.0;
        let holds = |name: &str, test: &dyn Fn(f64) -> bool| {
            claims[name].is_null() || claims[name].as_f64().is_some_and(test)
        };
        if !self.is_of(issuer) {
            Err(Invalid::Issuer)
        } else if !strings(audience)
            .any(|claimed| audiences.iter().any(|audience| audience == claimed))
        {
            Err(Invalid::Audience)
        } else if !holds("exp", &|end| now <= end + CLOCK_SKEW_SECONDS) {
            Err(Invalid::Expired)
        } else if !holds("nbf", &|start| start <= now + CLOCK_SKEW_SECONDS) {
            Err(Invalid::Early)
        } else {
            Ok(())
        }
    }
}

#[test]
fn claims_are_checked_as_their_issuers_say() {
    use serde_json::json;

    let tenant = "11111111-2222-3333-4444-555555555555";
    let other = tenant.replace('1', "9");
    for (issuer, claims, expected) in [
        ("i", json!({"iss": "i", "aud": ["account", "b"], "exp": 700.5, "nbf": 1_300}), Ok(())),
        ("i", json!({"iss": "i", "aud": "account", "azp": "a"}), Err(Invalid::Audience)),
        ("i", json!({"iss": "i", "token_use": "access", "client_id": "a"}), Ok(())),
        (
            "i",
            json!({"iss": "i", "token_use": "access", "client_id": "a", "aud": "c"}),
            Err(Invalid::Audience),
        ),
        ("i", json!({"iss": "i", "client_id": "a"}), Err(Invalid::Audience)),
        ("i", json!({"aud": "a"}), Err(Invalid::Issuer)),
        ("i", json!({"iss": "i", "aud": "a", "exp": 699}), Err(Invalid::Expired)),
        ("i", json!({"iss": "i", "aud": "a", "exp": "2000"}), Err(Invalid::Expired)),
        ("i", json!({"iss": "i", "aud": "a", "nbf": 1_301}), Err(Invalid::Early)),
        (GOOGLE, json!({"iss": GOOGLE_WITHOUT_SCHEME, "aud": "a"}), Ok(())),
        ("i/{tenantid}", json!({"iss": format!("i/{tenant}"), "tid": tenant, "aud": "a"}), Ok(())),
        (
            "i/{tenantid}",
            json!({"iss": format!("i/{tenant}"), "tid": other, "aud": "a"}),
            Err(Invalid::Issuer),
        ),
        ("i/{tenantid}", json!({"iss": "i/{tenantid}", "aud": "a"}), Err(Invalid::Issuer)),
    ] {
        let text = [json!({"alg": "RS256"}), claims.clone()]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".")
            + ".";
        let checked = Token::parse(&text).unwrap().check_claims(
            issuer,
            &["a".to_owned(), "b".to_owned()],
            Wall(1_000_000),
        );
        assert_eq!(checked, expected, "{claims}");
    }
}
