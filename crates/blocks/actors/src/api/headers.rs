//! The headers of a call and its result, between HTTP and the messages of actors.

use super::CHAIN_HEADER;
use crate::Header;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_calls::{is_hop_by_hop, strip_hop_by_hop};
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

/// The value of the first header with this lower-case name. Among a few headers, comparing is cheaper than parsing and hashing the name.
pub(super) fn find_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.iter().find(|(found, _)| found.as_str() == name).map(|(_, value)| value)
}

fn header(name: &HeaderName, value: &HeaderValue) -> Header {
    Header { name: name.as_str().to_owned(), value: Bytes::copy_from_slice(value.as_bytes()) }
}

/// The headers that are not among [`OWN_HEADERS`], in a list with room for one more.
fn foreign(headers: &HeaderMap) -> Vec<Header> {
    let mut list = Vec::with_capacity(headers.len() + 1);
    let passed = headers.iter().filter(|(name, _)| !OWN_HEADERS.contains(&name.as_str()));
    list.extend(passed.map(|(name, value)| header(name, value)));
    list
}

pub(super) fn from_headers(mut headers: HeaderMap) -> Vec<Header> {
    strip_hop_by_hop(&mut headers);
    foreign(&headers)
}

/// The headers of a usual call, followed by those of its `trace`, without a copy of the map. `None` if one of them has to be replaced or
/// removed first, or the call has an idempotency key.
pub(super) fn with_trace<I: Iterator<Item = (HeaderName, HeaderValue)>>(
    headers: &HeaderMap,
    trace: impl FnOnce() -> I,
) -> Option<Vec<Header>> {
    let is_special = |name: &HeaderName| {
        is_hop_by_hop(name)
            || matches!(
                name.as_str(),
                "te" | "traceparent" | "tracestate" | "baggage" | names::IDEMPOTENCY_KEY
            )
    };
    if headers.keys().any(is_special) {
        return None;
    }
    let mut list = foreign(headers);
    list.extend(trace().map(|(name, value)| header(&name, &value)));
    Some(list)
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

#[cfg(test)]
#[test]
fn a_usual_call_has_the_headers_that_any_call_would() {
    let added = ["traceparent", "tracestate", "baggage"];
    let trace = || {
        added
            .into_iter()
            .map(|name| (HeaderName::from_static(name), HeaderValue::from_static("new")))
    };
    let odd = ["te", "connection", "upgrade", "expect", "host", CHAIN_HEADER, "accept", "x-b"];
    let mut usual = 0;
    for name in odd.into_iter().chain(added) {
        let mut headers = HeaderMap::new();
        for (name, value) in [("accept", "a"), (name, "x-a"), ("x-a", "b"), ("accept", "c")] {
            headers.append(name, HeaderValue::from_static(value));
        }
        assert_eq!(find_header(&headers, name), headers.get(name));
        let Some(passed) = with_trace(&headers, trace) else { continue };
        usual += 1;
        trace().for_each(|(name, value)| drop(headers.insert(name, value)));
        assert_eq!(passed, from_headers(headers), "{name}");
    }
    assert_eq!(usual, 4);
}
