//! Whose request a call is. A stored response goes only to the credentials that made the request.
//!
//! The owner is stored with the response, and is no part of the key's address. If it were, a retry with a renewed token
//! would find no entry, and the app would do the work twice.

use super::digest;
use crate::{
    middleware::{AddedToken, Claims},
    request::is_from_client,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header, request::Parts};
use outrigger_calls::marks;
use outrigger_resilience::credentials;
use outrigger_resources::Idempotency;
use serde_json::Value;

/// The starts of the names of cookies that analytics, frameworks and load balancers change between two attempts.
const VOLATILE_COOKIES: [&str; 11] = [
    "_ga=",
    "_ga_",
    "_gid=",
    "_gcl_",
    "_fbp=",
    "__cf_bm=",
    "_dd_s=",
    "AWSALB",
    "XSRF-TOKEN=",
    "csrftoken=",
    "outrigger-session=",
];

/// The claims in which issuers name the organisation that a subject acts for.
const TENANT_CLAIMS: [&str; 4] = ["tid", "org_id", "tenant", "tenant_id"];

/// The session cookie of oauth2-proxy, which applies unless the gateway's policy names another.
const DEFAULT_SESSION_COOKIE: &str = "_oauth2_proxy";

/// Who has been verified, which stays the same when a credential is renewed.
enum Login {
    /// The issuer, subject and tenant of a token.
    Token(String),
    /// The user whom the gateway's external authorisation has recognised by the cookie of this name.
    Session { user: String, cookie: String },
}

/// The credentials of a call.
pub(super) struct Owner {
    pub(super) hash: Bytes,
    /// The same with the user in place of the session cookie, if external authorisation has named one.
    /// It is stored beside `hash`.
    pub(super) session_hash: Option<Bytes>,
    /// Whether the call is from a client of the gateway that only the app can identify.
    is_unverified_client: bool,
}

impl Owner {
    pub(super) fn of(head: &Parts, settings: &Idempotency) -> Self {
        let has = |name: &str| head.headers.get(name).is_some_and(|value| !value.is_empty());
        let is_client = is_from_client(&head.headers);
        // An app that names its user vouches for that user. A client of the gateway can name anyone.
        let is_vouched_for = !is_client
            && !settings.scope_headers.is_empty()
            && settings.scope_headers.iter().all(|name| has(name));
        Self {
            hash: if is_vouched_for {
                digest([])
            } else {
                hash_of_credentials(head, verified_login(head).map(Login::Token).as_ref())
            },
            session_hash: session(head).map(|login| hash_of_credentials(head, Some(&login))),
            is_unverified_client: is_client && !has(marks::SUBJECT.as_str()),
        }
    }

    /// Whether it may have a response that was stored for the owner with the hash `stored`.
    pub(super) fn owns(&self, stored: Option<&Bytes>) -> bool {
        // 0.3 stored no owner. Its keys tell calling apps and the gateway's subjects apart, and nobody else.
        stored.map_or(!self.is_unverified_client, |stored| *stored == self.hash)
    }

    /// Whether it has renewed the session whose hash is `stored`.
    pub(super) fn continues(&self, stored: Option<&Bytes>) -> bool {
        stored.is_some() && stored == self.session_hash.as_ref()
    }
}

fn hash_of_credentials(head: &Parts, login: Option<&Login>) -> Bytes {
    let added = head.extensions.get::<AddedToken>().map(|token| &token.header);
    let mut parts = Vec::new();
    for name in credentials::names(&head.headers) {
        if added == Some(name) || name.as_str().starts_with("dapr-") {
            continue;
        }

        let values = match login {
            Some(Login::Token(login)) if name == header::AUTHORIZATION => vec![login.as_bytes()],
            Some(_)
                if name == header::COOKIE && head.headers.contains_key(header::AUTHORIZATION) =>
            {
                Vec::new()
            }
            // The token has come in a cookie.
            Some(Login::Token(login)) if name == header::COOKIE => vec![login.as_bytes()],
            // Another cookie may select among the user's accounts, so those still count.
            Some(Login::Session { user, cookie }) if name == header::COOKIE => {
                let mut values = lasting_cookies(&head.headers);
                values.retain(|pair| !is_part_of(pair, cookie));
                values.push(user.as_bytes());
                values
            }
            _ if name == header::COOKIE => lasting_cookies(&head.headers),
            _ => head.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect(),
        };
        parts.extend(values.into_iter().flat_map(|value| [name.as_str().as_bytes(), value]));
    }
    digest(parts)
}

/// The issuer, subject and tenant of a bearer token that the gateway or the app's middleware has verified. They outlast a renewal.
fn verified_login(head: &Parts) -> Option<String> {
    let login = |claims: &Value| {
        let tenants = TENANT_CLAIMS.map(|name| claims[name].to_string()).join(" ");
        Some(format!("{} {} {tenants}", claims.get("iss")?, claims.get("sub")?))
    };
    if let Some(Claims(claims)) = head.extensions.get() {
        return login(claims);
    }
    login(&gateway_claims(head)?)
}

fn session(head: &Parts) -> Option<Login> {
    // The service may have checked a password that many share, while the app tells its users apart by their cookies.
    if head.headers.contains_key(header::AUTHORIZATION) {
        return None;
    }
    let claims = gateway_claims(head)?;
    // Tokens, API keys and certificates all have further claims.
    let is_session =
        claims.as_object()?.keys().all(|name| name == "sub" || name == marks::SESSION_COOKIE_CLAIM);
    let user = claims["sub"].as_str().filter(|user| is_session && !user.is_empty())?;
    let cookie = claims[marks::SESSION_COOKIE_CLAIM].as_str().unwrap_or(DEFAULT_SESSION_COOKIE);
    Some(Login::Session { user: user.to_owned(), cookie: cookie.to_owned() })
}

/// Whether `cookie` has this `name`, or is a numbered part of it. Large sessions are split into `NAME_0`, `NAME_1`, or `NAME.0`.
fn is_part_of(cookie: &[u8], name: &str) -> bool {
    let cookie_name = cookie.split(|byte| *byte == b'=').next().unwrap_or_default();
    match cookie_name.strip_prefix(name.as_bytes()) {
        Some([]) => true,
        Some([b'_' | b'.', number @ ..]) => number.iter().all(u8::is_ascii_digit),
        _ => false,
    }
}

fn gateway_claims(head: &Parts) -> Option<Value> {
    let json = URL_SAFE_NO_PAD.decode(head.headers.get(marks::CLAIMS)?).ok()?;
    serde_json::from_slice(&json).ok()
}

/// The cookies that may hold a login, sorted. HTTP/1.1 and HTTP/2 spread them over header fields differently.
fn lasting_cookies(headers: &HeaderMap) -> Vec<&[u8]> {
    let is_volatile =
        |cookie: &[u8]| VOLATILE_COOKIES.iter().any(|start| cookie.starts_with(start.as_bytes()));
    let fields = headers.get_all(header::COOKIE).iter();
    let mut cookies: Vec<_> = fields
        .flat_map(|field| field.as_bytes().split(|byte| *byte == b';'))
        .map(<[u8]>::trim_ascii)
        .filter(|cookie| !cookie.is_empty() && !is_volatile(cookie))
        .collect();
    cookies.sort_unstable();
    cookies
}

#[cfg(test)]
mod tests {
    use super::{Engine, Idempotency, Owner, URL_SAFE_NO_PAD};

    const CLIENT: (&str, &str) = ("outrigger-gateway", "shop.example.com");

    fn owner(headers: &[(&str, &str)]) -> Owner {
        let request = headers
            .iter()
            .fold(http::Request::builder(), |it, (name, value)| it.header(*name, *value));
        let settings =
            Idempotency { scope_headers: vec!["x-customer".to_owned()], ..Idempotency::DEFAULT };
        Owner::of(&request.body(()).unwrap().into_parts().0, &settings)
    }

    fn is_replayed(first: &[(&str, &str)], second: &[(&str, &str)]) -> bool {
        let first = owner(first);
        let second = owner(second);
        second.owns(Some(&first.hash)) || second.continues(first.session_hash.as_ref())
    }

    #[test]
    fn only_the_user_of_external_authorisation_may_renew_a_cookie() {
        let renews = |claims: [&str; 2], more: [(&str, &str); 2]| {
            let claims = claims.map(|it| URL_SAFE_NO_PAD.encode(it));
            is_replayed(
                &[("outrigger-claims", &claims[0]), ("cookie", "_oauth2_proxy=old"), more[0]],
                &[
                    ("outrigger-claims", &claims[1]),
                    ("cookie", "_oauth2_proxy_0=new; _oauth2_proxy_1=rest"),
                    more[1],
                ],
            )
        };

        let ann = r#"{"sub": "ann"}"#;
        assert!(renews([ann; 2], [CLIENT; 2]));
        assert!(!renews([ann, r#"{"sub": "bob"}"#], [CLIENT; 2]));
        assert!(renews([ann; 2], [("cookie", "account=1"); 2]));
        assert!(!renews([ann; 2], [("cookie", "account=1"), ("cookie", "account=2")]));
        assert!(!renews([ann; 2], [("x-tenant", "1"), ("x-tenant", "2")]));
        assert!(!renews([ann; 2], [("authorization", "shared"); 2]));

        for claims in ["{}", r#"{"sub": ""}"#, r#"{"sub": "acme", "key": "acme"}"#] {
            assert!(!renews([claims; 2], [CLIENT; 2]), "{claims}");
        }
    }

    #[test]
    fn other_credentials_get_no_response() {
        for name in ["authorization", "cookie", "x-api-key", "x-auth-token", "x-user-id"] {
            assert!(is_replayed(&[(name, "a")], &[(name, "a")]), "{name}");
            assert!(!is_replayed(&[(name, "a")], &[(name, "b")]), "{name}");
            assert!(!is_replayed(&[(name, "a")], &[]), "{name}");
        }

        let [one, other] = [1, 2].map(|tenant| {
            URL_SAFE_NO_PAD.encode(format!(r#"{{"iss": "i", "sub": "ann", "tid": {tenant}}}"#))
        });
        assert!(!is_replayed(
            &[("cookie", "t=a"), ("outrigger-claims", &one)],
            &[("cookie", "t=b"), ("outrigger-claims", &other)]
        ));
        let named = ("x-customer", "7");
        assert!(!is_replayed(&[CLIENT, named, ("cookie", "sid=a")], &[CLIENT, named]));
    }

    #[test]
    fn the_gateway_does_not_vouch_for_the_client_of_a_grpc_app() {
        let via = ("outrigger-via-gateway", "edge");
        let named = ("x-customer", "7");
        for (caller, vouches) in [("edge", false), ("shop", true)] {
            let caller = ("dapr-caller-app-id", caller);
            let first = [via, caller, named, ("cookie", "sid=a")];
            assert_eq!(is_replayed(&first, &[via, caller, named]), vouches);
        }
    }

    #[test]
    fn honest_retries_get_their_response() {
        assert!(is_replayed(
            &[("cookie", "sid=a; _ga=1; theme=dark"), ("user-agent", "a")],
            &[("cookie", "theme=dark"), ("cookie", "sid=a"), ("x-csrf-token", "2")]
        ));
        let claims = URL_SAFE_NO_PAD.encode(r#"{"iss": "i", "sub": "ann"}"#);
        for user in [("x-customer", "7"), ("outrigger-claims", &claims)] {
            assert!(is_replayed(
                &[user, ("authorization", "old")],
                &[user, ("authorization", "new")]
            ));
        }
    }

    #[test]
    fn a_response_without_an_owner_goes_to_no_unverified_client() {
        assert!(owner(&[]).owns(None));
        assert!(owner(&[CLIENT, ("outrigger-subject", "ann")]).owns(None));
        assert!(!owner(&[CLIENT]).owns(None));
    }
}
