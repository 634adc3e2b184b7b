//! The headers of a forwarded request: the forwarding headers and other edits.

use crate::{
    RareHeaders, header_value::header_value, http_client::Outgoing, identity, remove_headers,
    strip_hop_by_hop,
};
use http::{HeaderName, HeaderValue, header::FORWARDED};
use outrigger_resilience::header;
use std::net::IpAddr;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// This proxy's entries in `Forwarded`, `X-Forwarded-For` and `X-Forwarded-Host`.
///
/// An existing `X-Forwarded-Host` is kept: apps build links from it, and those need the name that the outermost caller
/// used.
#[derive(Clone, Debug)]
pub struct Forwarding {
    address: HeaderValue,
    host: Option<HeaderValue>,
    element: HeaderValue,
}

impl Forwarding {
    /// The entries for a proxy at `address` named `host`. A host name that is not valid in a header is left out.
    #[must_use]
    pub fn new(address: IpAddr, host: &str) -> Self {
        // RFC 7239: an IPv6 address is bracketed and quoted.
        let node = match address {
            IpAddr::V4(v4) => v4.to_string(),
            IpAddr::V6(v6) => format!("\"[{v6}]\""),
        };
        let host_plain = host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        let host = Some(host).filter(|host| host_plain && !host.is_empty());
        let named = host.map(|host| format!(";host={host}")).unwrap_or_default();
        let value = |text: String| {
            header_value(text).unwrap_or_else(|_| HeaderValue::from_static("unknown"))
        };
        Self {
            address: value(address.to_string()),
            host: host.map(|host| value(host.to_owned())),
            element: value(format!("for={node};by={node}{named}")),
        }
    }

    fn apply(&self, request: &mut Outgoing) {
        let has_host = request.head.headers.has_rare(&X_FORWARDED_HOST);
        request.added.push((X_FORWARDED_FOR, self.address.clone()));
        request.added.push((FORWARDED, self.element.clone()));
        if !has_host && let Some(host) = &self.host {
            request.added.push((X_FORWARDED_HOST.clone(), host.clone()));
        }
    }
}

/// The edits to a request's headers, besides the removal of hop-by-hop headers.
#[derive(Clone, Debug, Default)]
pub struct HeaderEdits<'a> {
    /// Headers to remove: those meant for this runtime, such as the caller's token.
    pub remove: &'a [HeaderName],
    /// Headers to set, each name once; they replace any values that the caller sent.
    pub set: Vec<(HeaderName, HeaderValue)>,
    /// The forwarding headers to add.
    pub forwarding: Option<&'a Forwarding>,
}

impl HeaderEdits<'_> {
    /// Applies the edits, in an order that leaves no value of the caller's under a name in `set`.
    pub(crate) fn apply(self, request: &mut Outgoing) {
        let headers = request.headers_mut();
        strip_hop_by_hop(headers);
        let is_set = |name: &HeaderName| self.set.iter().any(|(set, _)| set == name);
        remove_headers(headers, |name| self.remove.contains(name) || is_set(name));

        request.added = self.set;
        if request.added.iter().any(|(name, _)| steers_call(name)) {
            request.merge_added();
        }
        if let Some(forwarding) = self.forwarding {
            forwarding.apply(request);
        }
    }
}

/// Whether every call looks for this header in its head, to choose its way or to write the request.
fn steers_call(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with("outrigger-")
        || matches!(
            name,
            identity::KEY
                | header::GRPC_TIMEOUT
                | header::ENVOY_TIMEOUT_MS
                | header::REQUEST_TIMEOUT
                | "content-length"
                | "content-type"
                | "cookie"
                | "host"
                | "proxy-authorization"
                | "trailer"
                | "transfer-encoding"
                | "x-forwarded-host"
        )
}

#[cfg(test)]
mod tests {
    use super::{Forwarding, HeaderEdits};
    use crate::{body, http_client::Outgoing, tests::header_map};
    use http::{HeaderMap, HeaderName, HeaderValue, Request};

    fn edited(headers: HeaderMap, edits: HeaderEdits<'_>) -> Outgoing {
        let mut request = Outgoing::new(Request::new(body::empty()));
        request.head.headers = headers;
        edits.apply(&mut request);
        request
    }

    #[test]
    fn a_header_that_steers_the_call_is_in_the_head_at_once() {
        for (name, steers) in [
            ("x-caller", false),
            ("outrigger-session", true),
            (super::header::TIMEOUT_MS, true),
            ("idempotency-key", true),
            ("content-length", true),
        ] {
            let name = HeaderName::from_static(name);
            let forged = HeaderMap::from_iter([(name.clone(), HeaderValue::from(1))]);
            let set = vec![(name.clone(), HeaderValue::from(2))];
            let request = edited(forged, HeaderEdits { set, ..HeaderEdits::default() });
            assert_eq!(request.head.headers.contains_key(&name), steers, "{name}");
            assert_eq!(request.header(&name).unwrap(), "2", "{name}");
        }
    }

    #[test]
    fn a_header_of_the_channel_replaces_an_added_one() {
        let name = HeaderName::from_static("x-token");
        let set = vec![(name.clone(), HeaderValue::from(1))];
        let mut request = edited(HeaderMap::new(), HeaderEdits { set, ..HeaderEdits::default() });
        request.set_header(name, HeaderValue::from(2));
        assert_eq!(*request.headers_mut(), header_map(&[("x-token", "2")]));
    }

    #[test]
    fn edits_replace_the_callers_headers() {
        let forwarding = Forwarding::new([10, 0, 0, 7].into(), "node-1");
        let set = |n, v| (HeaderName::from_static(n), HeaderValue::from_static(v));
        let edits = HeaderEdits {
            remove: &[HeaderName::from_static("x-token")],
            set: vec![set("x-caller", "orders")],
            forwarding: Some(&forwarding),
        };
        let headers = header_map(&[
            ("x-token", "secret"),
            ("x-caller", "forged"),
            ("x-caller", "forged again"),
            ("x-forwarded-for", "1.2.3.4"),
            ("connection", "x-forwarded-for"),
        ]);
        let mut request = edited(headers, edits);
        let headers = request.headers_mut();
        assert_eq!(headers["x-caller"], "orders");
        assert_eq!(headers.get_all("x-caller").iter().count(), 1);
        assert!(!headers.contains_key("x-token"));
        assert_eq!(headers["x-forwarded-for"], "10.0.0.7", "what Connection names goes first");
        assert_eq!(headers["forwarded"], "for=10.0.0.7;by=10.0.0.7;host=node-1");
        assert_eq!(headers["x-forwarded-host"], "node-1");
    }

    #[test]
    fn forwarding_headers_accumulate_and_the_first_host_stays() {
        let headers =
            header_map(&[("x-forwarded-for", "1.2.3.4"), ("x-forwarded-host", "shop.eu")]);
        let v6 = Forwarding::new("::1".parse().unwrap(), "bad host\r\n");
        let edits = HeaderEdits { forwarding: Some(&v6), ..HeaderEdits::default() };
        let mut request = edited(headers, edits);
        let headers = request.headers_mut();
        let all: Vec<_> = headers.get_all("x-forwarded-for").iter().collect();
        assert_eq!(all, ["1.2.3.4", "::1"]);
        assert_eq!(headers["forwarded"], "for=\"[::1]\";by=\"[::1]\"");
        assert_eq!(headers["x-forwarded-host"], "shop.eu");
    }
}
