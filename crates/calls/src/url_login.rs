//! The login in `http://user:password@host`. It is taken out of a URL when that is read, so that no later message can quote it.

use crate::header_value::header_value;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::HeaderValue;
use percent_encoding::percent_decode_str;

/// `url` without its login, and the login as the value of `Authorization` for Basic authentication (RFC 7617).
#[must_use]
pub fn split_login(url: &str) -> (String, Option<HeaderValue>) {
    let Some((scheme, rest)) = url.split_once("://") else { return (url.to_owned(), None) };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let Some((login, host)) = authority.rsplit_once('@') else { return (url.to_owned(), None) };
    (format!("{scheme}://{host}{path}"), basic(login))
}

/// `target` without the login and the query, if it is a URL. Errors are logged and stored.
///
/// It is meant for URLs that may be malformed, as by a slash in the password, and so hides all up to the last `@`.
#[must_use]
pub fn without_secrets(target: &str) -> String {
    let decoded = percent_decode_str(target).decode_utf8_lossy();
    let Some((scheme, rest)) = decoded.split_once(":/") else {
        return match decoded.rsplit_once('@') {
            Some((login, host)) if login.contains(':') => format!("***@{host}"),
            _ => target.to_owned(),
        };
    };
    let (login, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("/***@", rest));
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?***"));
    format!("{scheme}:/{login}{rest}{query}")
}

fn basic(login: &str) -> Option<HeaderValue> {
    let mut credentials: Vec<u8> = percent_decode_str(login).collect();
    if !login.contains(':') {
        credentials.push(b':');
    }
    let mut value = header_value(format!("Basic {}", BASE64_STANDARD.encode(&credentials))).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::split_login;

    #[test]
    fn a_login_becomes_a_header() {
        for (given, url, header) in [
            (
                "http://Aladdin:open%20sesame@h/a",
                "http://h/a",
                Some("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="),
            ),
            ("https://a:p@ss@[::1]:8?q", "https://[::1]:8?q", Some("Basic YTpwQHNz")),
            ("http://a@h", "http://h", Some("Basic YTo=")),
            ("http://h/ann@shop", "http://h/ann@shop", None),
            ("http://h?to=ann@shop", "http://h?to=ann@shop", None),
        ] {
            let (rest, login) = split_login(given);
            assert_eq!(rest, url);
            assert_eq!(login.as_ref().map(|it| it.to_str().unwrap()), header);
            assert!(!format!("{login:?}").contains("Basic"));
        }
    }
}
