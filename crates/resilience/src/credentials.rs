//! Which request headers say who the client is. A stored response is bound to their values.

use http::{HeaderMap, HeaderName};

/// Parts of the names under which clients send a login: `Authorization`, `X-Api-Key`, `X-User-Id` and the like.
const LOGIN_WORDS: [&str; 20] = [
    "account",
    "auth",
    "cert",
    "client-id",
    "cookie",
    "credential",
    "customer",
    "email",
    "identity",
    "jwt",
    "key",
    "login",
    "oidc",
    "password",
    "principal",
    "secret",
    "session",
    "tenant",
    "token",
    "user",
];

/// Parts of names that have one of those words and identify nobody. Most of them can differ between two attempts.
const OTHER_WORDS: [&str; 5] = ["idempotency", "user-agent", "csrf", "xsrf", "outrigger-"];

/// Whether the header `name` may carry a login. Applications invent their own headers, so this errs towards yes.
#[must_use]
pub fn is_credential(name: &HeaderName) -> bool {
    let has = |word: &&str| name.as_str().contains(word);
    LOGIN_WORDS.iter().any(has) && !OTHER_WORDS.iter().any(has)
}

/// The names of the credentials among `headers`, sorted.
#[must_use]
pub fn names(headers: &HeaderMap) -> Vec<&HeaderName> {
    let mut names: Vec<_> = headers.keys().filter(|name| is_credential(name)).collect();
    names.sort_unstable_by_key(|name| name.as_str());
    names
}
