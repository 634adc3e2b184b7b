//! The headers of a call and its result, between HTTP and the messages of actors.

use super::CHAIN_HEADER;
use crate::Header;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_calls::strip_hop_by_hop;
use outrigger_server::names;

/// The headers that are not passed on between a caller and an actor.
const OWN_HEADERS: [&str; 8] = [
    "host",
    "content-length",
    "date",
    "expect",
    "outrigger-gateway",
    CHAIN_HEADER,
    names::API_TOKEN,
    names::ADMIN_TOKEN,
];

pub(super) fn from_headers(mut headers: HeaderMap) -> Vec<Header> {
    strip_hop_by_hop(&mut headers);
    let passed = headers.iter().filter(|(name, _)| !OWN_HEADERS.contains(&name.as_str()));
    passed
        .map(|(name, value)| Header {
            name: name.as_str().to_owned(),
            value: Bytes::copy_from_slice(value.as_bytes()),
        })
        .collect()
}

pub(super) fn to_headers(headers: &[Header]) -> HeaderMap {
    let mut map = HeaderMap::new();
    for Header { name, value } in headers {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::from_maybe_shared(value.clone()))
        {
            drop(map.try_append(name, value));
        }
    }
    map
}
