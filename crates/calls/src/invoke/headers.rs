//! The headers of a forwarded request: the forwarding headers and other edits.

use crate::strip_hop_by_hop;
use http::{HeaderMap, HeaderName, HeaderValue, header::FORWARDED};
use std::net::IpAddr;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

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
            HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static("unknown"))
        };
        Self {
            address: value(address.to_string()),
            host: host.map(|host| value(host.to_owned())),
            element: value(format!("for={node};by={node}{named}")),
        }
    }

    fn apply(&self, headers: &mut HeaderMap) {
        headers.append(X_FORWARDED_FOR, self.address.clone());
        headers.append(FORWARDED, self.element.clone());
        if let Some(host) = &self.host {
            headers.entry(X_FORWARDED_HOST).or_insert_with(|| host.clone());
        }
    }
}

/// The edits to a request's headers, besides the removal of hop-by-hop headers.
#[derive(Clone, Debug, Default)]
pub struct HeaderEdits<'a> {
    /// Headers to remove: those meant for this runtime, such as the caller's token.
    pub remove: &'a [HeaderName],
    /// Headers to set; they replace any values that the caller sent.
    pub set: Vec<(HeaderName, HeaderValue)>,
    /// The forwarding headers to add.
    pub forwarding: Option<&'a Forwarding>,
}

impl HeaderEdits<'_> {
    /// Applies the edits, in an order that leaves no value of the caller's under a name in `set`.
    pub(crate) fn apply(self, headers: &mut HeaderMap) {
        strip_hop_by_hop(headers);
        crate::remove_headers(headers, |name| self.remove.contains(name));
        // Three more for `forwarding`, so that the map grows at most once.
        headers.reserve(self.set.len() + 3);
        for (name, value) in self.set {
            headers.insert(name, value);
        }
        if let Some(forwarding) = self.forwarding {
            forwarding.apply(headers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Forwarding, HeaderEdits};
    use crate::tests::header_map;
    use http::{HeaderName, HeaderValue};

    #[test]
    fn edits_replace_the_callers_headers() {
        let forwarding = Forwarding::new([10, 0, 0, 7].into(), "node-1");
        let set = |n, v| (HeaderName::from_static(n), HeaderValue::from_static(v));
        let edits = HeaderEdits {
            remove: &[HeaderName::from_static("x-token")],
            set: vec![set("x-caller", "orders")],
            forwarding: Some(&forwarding),
        };
        let mut headers = header_map(&[
            ("x-token", "secret"),
            ("x-caller", "forged"),
            ("x-caller", "forged again"),
            ("x-forwarded-for", "1.2.3.4"),
            ("connection", "x-forwarded-for"),
        ]);
        edits.apply(&mut headers);
        assert_eq!(headers["x-caller"], "orders");
        assert_eq!(headers.get_all("x-caller").iter().count(), 1);
        assert!(!headers.contains_key("x-token"));
        assert_eq!(headers["x-forwarded-for"], "10.0.0.7", "what Connection names goes first");
        assert_eq!(headers["forwarded"], "for=10.0.0.7;by=10.0.0.7;host=node-1");
        assert_eq!(headers["x-forwarded-host"], "node-1");
    }

    #[test]
    fn forwarding_headers_accumulate_and_the_first_host_stays() {
        let mut headers =
            header_map(&[("x-forwarded-for", "1.2.3.4"), ("x-forwarded-host", "shop.eu")]);
        let v6 = Forwarding::new("::1".parse().unwrap(), "bad host\r\n");
        HeaderEdits { forwarding: Some(&v6), ..HeaderEdits::default() }.apply(&mut headers);
        let all: Vec<_> = headers.get_all("x-forwarded-for").iter().collect();
        assert_eq!(all, ["1.2.3.4", "::1"]);
        assert_eq!(headers["forwarded"], "for=\"[::1]\";by=\"[::1]\"");
        assert_eq!(headers["x-forwarded-host"], "shop.eu");
    }
}
