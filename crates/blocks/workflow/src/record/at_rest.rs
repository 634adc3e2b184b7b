//! What stands in a record or a message for data that the [vault](crate::vault) has encrypted or archived.

use bytes::Bytes;

/// Encrypted data.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Sealed {
    /// The first bytes of the public key, which tell keys apart whatever their names are.
    #[prost(fixed64, tag = "1")]
    pub(crate) key_id: u64,
    /// The name of the key, for messages.
    #[prost(string, tag = "2")]
    pub(crate) key_name: String,
    /// Whether the writer had only the public key.
    #[prost(bool, tag = "3")]
    pub(crate) is_from_public_key: bool,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) ciphertext: Bytes,
    /// For a record: the hashes under which the search index has its payload.
    #[prost(fixed64, repeated, tag = "5")]
    pub(crate) terms: Vec<u64>,
}

/// That the history of an instance has moved to the archive.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Archived {
    #[prost(string, tag = "1")]
    pub(crate) object: String,
    /// Whether the record lacks its output and its stack trace, which have moved too.
    #[prost(bool, tag = "2")]
    pub(crate) has_details: bool,
}
