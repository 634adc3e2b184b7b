//! The tables of this crate. It owns the table numbers `0x0400` to `0x04ff`; a number is never reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0400` | number | [`RootRow`]: a root of the authority; the highest number signs |
//! | `0x0401` | hash of the secret | [`TokenRow`]: a join token, kept for some time after its use |
//! | `0x0402` | namespace, app | [`EnrolledRow`]: the credentials of an app of this host, from a remote authority |
//! | `0x0403` | host, id | [`HostRow`]: a credential of a named host, kept for some time after its expiry |
//! | `0x0404` | the same | the same for a host that is bound to a namespace |
//!
//! Rows are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use outrigger_keyspace::{KeyRange, Table};

pub(crate) const ROOTS: Table<(u32,), RootRow> = Table::new(0x0400);
pub(crate) const TOKENS: Table<(String,), TokenRow> = Table::new(0x0401);
pub(crate) const ENROLLED: Table<(String, String), EnrolledRow> = Table::new(0x0402);
pub(crate) const HOSTS: Table<(String, u64), HostRow> = Table::new(0x0403);
/// A table of its own, so that releases before 0.4, which cannot confine such a host, do not know it, and refuse it.
pub(crate) const BOUND_HOSTS: Table<(String, u64), HostRow> = Table::new(0x0404);

/// The rows of both tables of hosts.
pub(crate) fn all_hosts() -> KeyRange {
    KeyRange { start: HOSTS.range(&()).start, end: BOUND_HOSTS.range(&()).end }
}

/// A root of the authority.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RootRow {
    /// The trust domain it is for.
    #[prost(string, tag = "1")]
    pub(crate) trust_domain: String,
    /// Its certificate.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) certificate: Vec<u8>,
    /// Its key, sealed together with the fingerprint of the certificate.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) sealed_key: Vec<u8>,
    /// This root cross-signed by the previous one; empty for the first root.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) crossed: Vec<u8>,
    /// When the root stops being trusted; 0 while it signs.
    #[prost(uint64, tag = "5")]
    pub(crate) retires_ms: u64,
    /// The longest lifetime of any leaf that this root has signed.
    #[prost(uint64, tag = "6")]
    pub(crate) longest_leaf_ms: u64,
}

/// A join token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TokenRow {
    /// The namespace of the app it is for.
    #[prost(string, tag = "1")]
    pub(crate) namespace: String,
    /// The app it is for.
    #[prost(string, tag = "2")]
    pub(crate) app_id: String,
    /// When the token expires.
    #[prost(uint64, tag = "3")]
    pub(crate) expires_ms: u64,
    /// When it was used; 0 when it was not.
    #[prost(uint64, tag = "4")]
    pub(crate) used_ms: u64,
    /// The hash of the signing request that used the token. That request may be repeated.
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) used_for: Vec<u8>,
    /// The subject of the host credential that it grants; empty if it grants none.
    #[prost(string, tag = "6")]
    pub(crate) host: String,
}

/// A credential of a named host.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct HostRow {
    /// When it was issued.
    #[prost(uint64, tag = "1")]
    pub(crate) issued_ms: u64,
    /// When it expires.
    #[prost(uint64, tag = "2")]
    pub(crate) expires_ms: u64,
    /// When it was revoked; 0 when it was not.
    #[prost(uint64, tag = "3")]
    pub(crate) revoked_ms: u64,
}

/// An app's credentials from a remote authority.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct EnrolledRow {
    /// The address of the authority.
    #[prost(string, tag = "1")]
    pub(crate) authority: String,
    /// The app's certificate and its intermediates.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub(crate) chain: Vec<Vec<u8>>,
    /// The roots.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub(crate) bundle: Vec<Vec<u8>>,
    /// The key, sealed together with the fingerprint of the certificate.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) sealed_key: Vec<u8>,
    /// The tolerated clock skew.
    #[prost(uint64, tag = "5")]
    pub(crate) skew_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::{ENROLLED, HOSTS, ROOTS, TOKENS};

    #[test]
    fn table_prefixes_are_stable() {
        assert_eq!(&ROOTS.key(&(1,))[..2], [4, 0]);
        assert!(ROOTS.key(&(2,)) > ROOTS.key(&(1,)));
        assert_eq!(&TOKENS.key(&("a".to_owned(),))[..2], [4, 1]);
        assert_eq!(&ENROLLED.key(&("default".to_owned(), "shop".to_owned()))[..2], [4, 2]);
        assert_eq!(&HOSTS.key(&("south".to_owned(), 1))[..2], [4, 3]);
    }
}
