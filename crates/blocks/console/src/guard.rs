//! What keeps other sites away from the console: the checks of `Host` and `Origin`, and the headers that confine the page.

use crate::{ConsoleOptions, api::codes};
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use outrigger_server::Fault;
use std::net::IpAddr;

/// The page loads nothing but the console's own files, cannot be framed, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The name in a host, an origin or a URL: in lower case, without scheme, port and path.
#[must_use]
pub fn host_name(url: &str) -> String {
    let rest = url.trim().split_once("://").map_or(url.trim(), |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or_default();
    let name = match authority.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None if authority.parse::<IpAddr>().is_ok() => Some(authority),
        None => authority.split(':').next(),
    };
    name.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// Refuses a request for another host, which is how DNS rebinding looks, and one that a page of another site has made.
pub(crate) fn check(options: &ConsoleOptions, head: &Parts) -> Result<(), Fault> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let authority = head
        .headers
        .get(header::HOST)
        .map(text)
        .or_else(|| head.uri.authority().map(ToString::to_string));
    let authority = authority.unwrap_or_default();
    let name = host_name(&authority);
    let is_loopback =
        name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if !is_loopback && !options.hosts.contains(&name) {
        return Err(Fault::new(
            &codes::CONSOLE_HOST,
            format!("the console is not served for the host {name:?}"),
        ));
    }

    let Some(origin) = head.headers.get(header::ORIGIN).map(text) else { return Ok(()) };
    let is_own =
        origin.split_once("://").is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(&authority));
    // A proxy may have replaced the host.
    if is_own || options.is_behind_proxy && options.hosts.contains(&host_name(&origin)) {
        return Ok(());
    }
    Err(Fault::new(&codes::CONSOLE_ORIGIN, format!("pages of {origin:?} may not use the console")))
}

/// Adds the headers that every response has.
pub(crate) fn confine(headers: &mut HeaderMap) {
    let security_headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    headers.extend(security_headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
}
