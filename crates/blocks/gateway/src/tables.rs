//! The key space tables of this crate. It owns the table numbers `0x1000` to `0x10ff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1000` | namespace, name | [`StoredKey`] |
//! | `0x1001` | the gateway's storage name, policy, hash of the limit and the client | [`Usage`] |
//! | `0x1002` | the gateway's storage name, ACME directory, host name | [`Issuance`] |
//! | `0x1003` | the gateway's storage name, ACME directory, email | [`StoredAccount`] |

use outrigger_kernel::StorageName;
use outrigger_keyspace::{Space, Table};
use outrigger_server::Host;

pub(crate) const KEYS: Table<(String, String), StoredKey> = Table::new(0x1000);
pub(crate) const USAGE: Table<(StorageName, String, String), Usage> = Table::new(0x1001);
pub(crate) const ISSUANCES: Table<(StorageName, String, String), Issuance> = Table::new(0x1002);
pub(crate) const ACCOUNTS: Table<(StorageName, String, String), StoredAccount> = Table::new(0x1003);

/// The key space of a host, once it is open.
pub(crate) struct Store(pub(crate) Space);

impl Store {
    pub(crate) fn of(host: &Host) -> Option<&Space> {
        host.part().get().map(|Self(space)| space)
    }
}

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

/// What one client has used of a shared rate limit. The row expires when that is nothing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Usage {
    /// When the client has its whole limit again: the theoretical arrival time of GCRA.
    #[prost(uint64, tag = "1")]
    pub(crate) restored_at_ns: u64,
}

/// The certificate of one host name, and the state of the order for its next one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Issuance {
    /// The chain and the private key in PEM; empty before the first.
    #[prost(string, tag = "1")]
    pub(crate) pem: String,
    /// Until then no process begins an order, since one is in progress or has failed. At most a quarter of an hour away: release 0.4
    /// takes a later time for that of a wrong clock.
    #[prost(uint64, tag = "2")]
    pub(crate) next_order_ms: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) failures: u32,
    #[prost(string, optional, tag = "4")]
    pub(crate) last_failure: Option<String>,
    /// The response to the current challenge: its token, a dot and the account's thumbprint.
    #[prost(string, tag = "5")]
    pub(crate) key_authorization: String,
    /// The orders since the last certificate that the authority has accepted or refused. These count against its limits.
    #[prost(uint32, tag = "6")]
    pub(crate) counted_orders: u32,
    /// Until then no order begins either, so as to stay within those limits.
    #[prost(uint64, tag = "7")]
    pub(crate) paused_until_ms: u64,
    /// The email of the account to which that pause applies.
    #[prost(string, tag = "8")]
    pub(crate) paused_account: String,
}

/// An account with a certificate authority.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct StoredAccount {
    /// Its URL and key, as JSON.
    #[prost(string, tag = "1")]
    pub(crate) credentials: String,
}
