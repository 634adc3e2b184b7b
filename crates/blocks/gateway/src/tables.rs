//! The key space tables of this crate. It owns the table numbers `0x1000` to `0x10ff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1000` | namespace, name | [`StoredKey`] |

use outrigger_keyspace::Table;

pub(crate) const KEYS: Table<(String, String), StoredKey> = Table::new(0x1000);

/// An API key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct StoredKey {
    /// The SHA-256 of its secret.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) hash: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(crate) subject: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub(crate) created_ms: u64,
    #[prost(uint64, optional, tag = "5")]
    pub(crate) expires_ms: Option<u64>,
}
