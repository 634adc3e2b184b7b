//! Who has sent a request, and the headers that tell the backend so. What a client says of that counts only if it is a trusted proxy.

use crate::api::RUNTIME_PREFIX;
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_calls::{header_value, remove_headers};
use outrigger_server::Client;
use std::{net::IpAddr, str::FromStr};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// That of RFC 9440. By its name it is a credential, so stored responses are bound to it.
pub(crate) const CLIENT_CERTIFICATE: HeaderName = HeaderName::from_static("client-cert");
/// About how many headers the gateway adds, so that the map grows only once.
const ADDED_HEADERS: usize = 8;
/// The beginnings of the headers that only runtimes and routes set. A client's timeout could make a backend look as if it failed.
const OF_RUNTIMES: [&str; 5] =
    [RUNTIME_PREFIX, "outrigger-", "x-envoy-", "request-timeout", "x-request-timeout"];
/// Those that only proxies set.
const OF_PROXIES: [&str; 3] = ["x-forwarded-", "forwarded", "x-real-ip"];
/// Those with which some servers take a request for one of another path.
const OF_NOBODY: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// A range of addresses, written as `10.0.0.0/8` or as one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    start: u128,
    /// The bits in which its addresses differ.
    rest: u32,
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// A text that is no [`Network`].
#[derive(Debug, thiserror::Error)]
#[error("{text:?} is neither an address nor a range such as 10.0.0.0/8")]
pub struct BadNetwork {
    text: String,
}

impl FromStr for Network {
    type Err = BadNetwork;

    fn from_str(text: &str) -> Result<Self, BadNetwork> {
        Self::read(text.trim()).ok_or_else(|| BadNetwork { text: text.to_owned() })
    }
}

impl Network {
    fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(2, '/');
        let address: IpAddr = parts.next()?.parse().ok()?;
        let all_bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = match parts.next() {
            Some(length) => length.parse().ok()?,
            None => all_bits,
        };
        Some(Self { start: bits(address), rest: all_bits.checked_sub(prefix_bits)? })
    }

    pub(crate) fn any_has(all: &[Self], address: IpAddr) -> bool {
        all.iter().any(|network| network.has(address))
    }

    fn has(self, address: IpAddr) -> bool {
        (self.start ^ bits(address)).checked_shr(self.rest).unwrap_or(0) == 0
    }
}

/// The sender of a request, behind all trusted proxies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) address: IpAddr,
    pub(crate) is_secure: bool,
    /// Whether the connection is that of a trusted proxy.
    pub(crate) is_proxied: bool,
}

impl Sender {
    /// What its requests are counted under. One client has a whole network of IPv6 addresses.
    pub(crate) fn limit_key(self) -> String {
        if self.address.is_ipv4() {
            self.address.to_string()
        } else {
            format!("{:x}", bits(self.address) >> 64)
        }
    }
}

/// Some servers do not tell `_` from `-`.
fn begins_with_any(name: &HeaderName, all: &[&str]) -> bool {
    let name = name.as_str().as_bytes();
    let is_same = |(wanted, given): (u8, &u8)| {
        wanted == *given || wanted == b'-' && !given.is_ascii_alphanumeric()
    };
    all.iter().any(|start| name.len() >= start.len() && start.bytes().zip(name).all(is_same))
}

/// Whether some server takes `given` for `name`.
pub(crate) fn is_spelling_of(given: &HeaderName, name: &HeaderName) -> bool {
    given.as_str().len() == name.as_str().len()
        && begins_with_any(given, &[&name.as_str().replace('_', "-")])
}

pub(crate) fn is_of_runtimes(name: &HeaderName) -> bool {
    begins_with_any(name, &OF_RUNTIMES)
}

/// Whether no client may set this header.
pub(crate) fn is_reserved(name: &HeaderName) -> bool {
    [&OF_RUNTIMES[..], &OF_PROXIES, &OF_NOBODY].iter().any(|all| begins_with_any(name, all))
}

/// Removes what `client` may not say, and adds the forwarding headers.
pub(crate) fn admit(
    headers: &mut HeaderMap,
    client: &Client,
    trusted: &[Network],
    authority: &HeaderValue,
) -> Sender {
    let is_trusted = |address| Network::any_has(trusted, address);
    let is_proxy = is_trusted(client.address);
    remove_headers(headers, |name| {
        is_of_runtimes(name)
            || begins_with_any(name, &OF_NOBODY)
            || begins_with_any(name, &OF_PROXIES) && (!is_proxy || name.as_str().contains('_'))
    });

    // The forwarding headers of any other client have just been removed.
    let (address, chain) = if is_proxy {
        follow_chain(headers, client, is_trusted)
    } else {
        (client.address, client.address_text.clone())
    };
    headers.reserve(ADDED_HEADERS);
    headers.insert(FOR, chain);
    headers.entry(HOST).or_insert_with(|| authority.clone());

    let own = HeaderValue::from_static(if client.tls_name.is_some() { "https" } else { "http" });
    Sender {
        address,
        is_proxied: is_proxy,
        is_secure: is_secure(headers.entry(PROTO).or_insert(own)),
    }
}

/// The address of the sender behind all trusted proxies, and the value of `X-Forwarded-For` for the backend.
fn follow_chain(
    headers: &HeaderMap,
    client: &Client,
    is_trusted: impl Fn(IpAddr) -> bool,
) -> (IpAddr, HeaderValue) {
    let mut address = client.address;
    let mut chain = String::new();
    for value in headers.get_all(FOR) {
        // A proxy appends to what its client has sent, so a strange byte must not cost the whole value.
        chain.extend(
            value
                .as_bytes()
                .iter()
                .map(|byte| if byte.is_ascii() { char::from(*byte) } else { '?' }),
        );
        chain.push_str(", ");
    }

    for hop in chain.rsplit(',').map(str::trim).filter(|hop| !hop.is_empty()) {
        let hop = hop
            .parse::<IpAddr>()
            .or_else(|_| hop.parse().map(|socket: std::net::SocketAddr| socket.ip()));
        match hop {
            Ok(hop) if is_trusted(address) => address = hop.to_canonical(),
            // A client that the proxy cannot name must not pass for the proxy.
            Err(_) if is_trusted(address) => {
                address = std::net::Ipv4Addr::UNSPECIFIED.into();
                break;
            }
            _ => break,
        }
    }

    let chain = if chain.is_empty() {
        client.address_text.clone()
    } else {
        header_value(format!("{chain}{}", client.address))
            .unwrap_or(HeaderValue::from_static("unknown"))
    };
    (address, chain)
}

/// Whether `X-Forwarded-Proto` says that the client has used TLS. Some proxies append their own scheme, or write that of a WebSocket.
fn is_secure(schemes: &HeaderValue) -> bool {
    let of_client = schemes.as_bytes().split(|byte| *byte == b',').next().unwrap_or_default();
    ["https", "wss"]
        .iter()
        .any(|scheme| of_client.trim_ascii().eq_ignore_ascii_case(scheme.as_bytes()))
}

#[test]
fn the_first_forwarded_scheme_is_that_of_the_client() {
    let schemes = ["https", "HTTPS, http", "wss", "http", "http,https"];
    let verdicts = schemes.map(|text| is_secure(&HeaderValue::from_static(text)));
    assert_eq!(verdicts, [true, true, true, false, false]);
}

#[test]
fn a_network_has_the_addresses_of_its_prefix() {
    let has = |network: &str, address: &str| {
        network.parse::<Network>().unwrap().has(address.parse().unwrap())
    };
    assert!(
        has("10.0.0.0/8", "10.255.0.1")
            && has("::1", "::1")
            && has("::/0", "fe80::1")
            && has("0.0.0.0/0", "1.2.3.4")
    );
    assert!(
        !has("10.0.0.0/8", "11.0.0.1") && !has("0.0.0.0/0", "::1") && !has("10.0.0.1", "10.0.0.2")
    );
    assert!(
        ["10.0.0.0/33", "host", "10.0.0.0/"].iter().all(|text| text.parse::<Network>().is_err())
    );
}
