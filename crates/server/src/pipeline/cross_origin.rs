//! Cross-origin resource sharing (CORS): preflight responses and `Access-Control-*` headers.
//!
//! Without allowed origins no header is added, and browsers refuse. Headers that an app sets on its own responses stay as
//! they are.

use crate::reply::{Reply, empty};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts};

/// The response to a preflight request from an allowed origin. `None` for all other requests, which are routed as usual
/// and may reach an app.
pub(crate) fn preflight(allowed: &[String], parts: &Parts) -> Option<Reply> {
    if parts.method != Method::OPTIONS
        || !parts.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
    {
        return None;
    }
    allowed_origin(allowed, &parts.headers)?;
    let mut reply = empty();
    *reply.status_mut() = StatusCode::OK;

    let headers = reply.headers_mut();
    allow_origin(allowed, parts, headers);
    let methods = HeaderValue::from_static("HEAD, GET, POST, PUT, PATCH, DELETE");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    if let Some(requested) = parts.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    Some(reply)
}

/// Adds the headers that let a script of an allowed origin read the response, all of its headers included.
pub(crate) fn allow_origin(allowed: &[String], parts: &Parts, headers: &mut HeaderMap) {
    if allowed.is_empty() || headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
        return;
    }
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    if let Some(origin) = allowed_origin(allowed, &parts.headers) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let wildcard = HeaderValue::from_static("*");
        headers.entry(header::ACCESS_CONTROL_EXPOSE_HEADERS).or_insert(wildcard);
    }
}

fn allowed_origin(allowed: &[String], headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = headers.get(header::ORIGIN)?;
    if allowed.iter().any(|pattern| pattern == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let text = origin.to_str().ok()?.to_ascii_lowercase();
    allowed
        .iter()
        .any(|pattern| covers(&pattern.to_ascii_lowercase(), &text))
        .then(|| origin.clone())
}

/// Whether `allowed` is `origin`. One `*` in it stands for any text, as in `https://*.example.com`.
fn covers(allowed: &str, origin: &str) -> bool {
    match allowed.split_once('*') {
        Some((start, end)) => origin.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => allowed == origin,
    }
}

#[cfg(test)]
mod tests {
    use super::{allow_origin, covers};
    use http::{HeaderMap, Request, header};

    #[test]
    fn a_star_inside_an_origin_stands_for_any_text() {
        let covered = |origin| covers("https://*.a.example", origin);
        assert!(covered("https://shop.a.example"));
        for other in ["https://a.example", "http://shop.a.example", "https://x.a.example.b.example"]
        {
            assert!(!covered(other), "{other}");
        }
    }

    #[test]
    fn cors_headers_of_an_app_are_kept() {
        let request = Request::builder().header(header::ORIGIN, "https://a.example");
        let parts = request.body(()).unwrap().into_parts().0;
        let allowed = ["https://a.example".to_owned()];
        let mut own = HeaderMap::new();
        own.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, "null".parse().unwrap());
        let before = own.clone();
        allow_origin(&allowed, &parts, &mut own);
        assert_eq!(own, before);

        for (allowed, expected) in [(&allowed[..], true), (&[], false)] {
            let mut none = HeaderMap::new();
            allow_origin(allowed, &parts, &mut none);
            assert_eq!(none.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN), expected);
        }
    }
}
