//! The key space tables and records of this crate. It owns the table numbers `0x0a00` to `0x0aff`; a number is never reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0a00` | SHA-256 of the token | [`Token`] |
//! | `0x0a01` | number | [`Action`] |
//!
//! Times are milliseconds since 1970.

use bytes::Bytes;
use outrigger_keyspace::Table;
use outrigger_server::http::route::Role;

pub(crate) const TOKENS: Table<(Bytes,), Token> = Table::new(0x0a00);
pub(crate) const AUDIT: Table<(u64,), Action> = Table::new(0x0a01);

/// A token, without its secret.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Token {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The index of its role in [`ROLES`].
    #[prost(uint32, tag = "2")]
    pub(crate) role_number: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) created_ms: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) expires_ms: u64,
}

const ROLES: [Role; 3] = [Role::Metrics, Role::Read, Role::Write];

impl Token {
    pub(crate) fn new(name: &str, role: Role, created_ms: u64, expires_ms: u64) -> Self {
        let role_number = ROLES
            .into_iter()
            .zip(0..)
            .find(|(listed, _)| *listed == role)
            .map_or(0, |(_, number)| number);
        Self { name: name.to_owned(), role_number, created_ms, expires_ms }
    }

    /// Its role; the least for one of a later release.
    pub(crate) fn role(&self) -> Role {
        ROLES.get(self.role_number as usize).copied().unwrap_or(Role::Metrics)
    }
}

/// Something that an operator has done.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Action {
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
    /// The name of the token.
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, tag = "3")]
    pub(crate) app: String,
    /// The name of the route.
    #[prost(string, tag = "4")]
    pub(crate) operation: String,
    /// Its method, path and query.
    #[prost(string, tag = "5")]
    pub(crate) request: String,
    /// The status of its response; 0 if that is not known.
    #[prost(uint32, tag = "6")]
    pub(crate) status: u32,
}
