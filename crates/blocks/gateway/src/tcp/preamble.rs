//! The header of the PROXY protocol, which tells a backend who the client is.

use outrigger_resources::gateway::ProxyVersion;
use proxy_header::{ProxiedAddress, ProxyHeader};
use std::net::{IpAddr, SocketAddr};

/// For a connection from `source` to `destination`.
pub(super) fn of_client(
    version: ProxyVersion,
    source: SocketAddr,
    destination: SocketAddr,
) -> Vec<u8> {
    // A header has one address family.
    let addresses = if source.is_ipv4() == destination.is_ipv4() {
        ProxiedAddress::stream(source, destination)
    } else {
        ProxiedAddress::stream(as_ipv6(source), as_ipv6(destination))
    };
    encode(version, &ProxyHeader::with_address(addresses))
}

/// For a connection of the gateway's own.
pub(super) fn of_probe(version: ProxyVersion) -> Vec<u8> {
    encode(version, &ProxyHeader::with_local())
}

fn as_ipv6(mut address: SocketAddr) -> SocketAddr {
    if let IpAddr::V4(ip) = address.ip() {
        address.set_ip(ip.to_ipv6_mapped().into());
    }
    address
}

fn encode(version: ProxyVersion, header: &ProxyHeader<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let encoded = match version {
        ProxyVersion::V1 => header.encode_v1(&mut bytes),
        ProxyVersion::V2 => header.encode_v2(&mut bytes),
    };
    encoded.expect("the header has one address family and no extensions");
    bytes
}

#[test]
fn headers_have_the_form_of_the_specification() {
    let from = |version, source: &str| {
        of_client(version, source.parse().unwrap(), "10.0.0.2:443".parse().unwrap())
    };
    assert_eq!(from(ProxyVersion::V1, "10.0.0.1:7"), b"PROXY TCP4 10.0.0.1 10.0.0.2 7 443\r\n");
    assert_eq!(from(ProxyVersion::V1, "[::2]:7"), b"PROXY TCP6 ::2 ::ffff:10.0.0.2 7 443\r\n");
    assert_eq!(
        from(ProxyVersion::V2, "10.0.0.1:7"),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x01\x0a\0\0\x02\0\x07\x01\xbb"
    );
    assert_eq!(of_probe(ProxyVersion::V1), b"PROXY UNKNOWN\r\n");
    assert_eq!(of_probe(ProxyVersion::V2), b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0");
}
