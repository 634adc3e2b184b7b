//! What the head of a request says about its host and its protocol.

use crate::refusal::Refusal;
use http::{HeaderValue, Method, header, request::Parts, uri::Authority};
use outrigger_calls::header_value;
use outrigger_server::{RareHeaders, Upgrading};
use std::borrow::Cow;

/// A host name and a port are shorter than this.
const AUTHORITY_BYTES_LIMIT: usize = 300;

/// The host and port that the client has named, parsed and as they were sent.
pub(super) fn authority(head: &Parts) -> Result<(Authority, HeaderValue), Refusal> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let named = hosts.next();
    let is_single = hosts.next().is_none();
    let value = match head.uri.authority() {
        Some(authority) => header_value(authority.as_str()).ok(),
        None => named.cloned(),
    };
    let is_plain = |value: &HeaderValue| {
        value.len() < AUTHORITY_BYTES_LIMIT
            && value.as_bytes().iter().all(|byte| {
                byte.is_ascii_alphanumeric()
                    || matches!(byte, b'-' | b'.' | b'_' | b':' | b'[' | b']')
            })
    };

    if let Some(value) = value
        && is_single
        && is_plain(&value)
        && let Ok(authority) = Authority::try_from(value.as_bytes())
    {
        return Ok((authority, value));
    }
    Err(Refusal::malformed("the request must name one valid host"))
}

/// The host as routes name it: in lower case, and without a final dot.
pub(super) fn host_name(authority: &Authority) -> Cow<'_, str> {
    let text = authority.as_str();
    // Without a user or brackets, the host is what precedes the port. `Authority::host` takes several passes to find that.
    let host = match text.bytes().position(|byte| matches!(byte, b':' | b'[' | b'@')) {
        None => text,
        Some(end) if text.as_bytes()[end] == b':' && !text[end..].contains('@') => &text[..end],
        Some(_) => authority.host(),
    };
    let host = host.trim_end_matches('.');
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    }
}

/// The connection of a request that asks for a WebSocket. Other upgrades are ignored.
pub(super) fn websocket(head: &mut Parts) -> Option<Upgrading> {
    let protocol = head.headers.get_rare(&header::UPGRADE)?;
    if head.method != Method::GET {
        return None;
    }
    let upgrading = head.extensions.remove()?;
    protocol.as_bytes().eq_ignore_ascii_case(b"websocket").then_some(upgrading)
}

#[test]
fn the_name_of_a_host_is_that_of_its_authority() {
    for text in
        ["a", "A.b.:80", "a:", ":80", "[::1]", "[::1]:80", "a[::1]", "me@a:1", "me:secret@a"]
    {
        let Ok(authority) = text.parse::<Authority>() else { continue };
        let expected = authority.host().trim_end_matches('.').to_ascii_lowercase();
        assert_eq!(host_name(&authority), expected, "{text}");
    }
}
