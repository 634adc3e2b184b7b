//! [`AuthorityError`], of the authority and of the list of hosts.

use crate::Refused;
use outrigger_keyspace::TransactError;

/// Why an operation of the authority failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    /// The proof of identity is not accepted.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// This store has no authority.
    #[error("there is no certificate authority here")]
    Absent,
    /// The authority's private keys were sealed with a different key.
    #[error(
        "the keys of the certificate authority are sealed with another key than the one beside this store"
    )]
    Sealed,
    /// There are too many roots, no root has the fingerprint, or the signing root was to be retired.
    #[error("{0}")]
    Roots(&'static str),
    /// The list of host credentials has its maximum length.
    #[error(
        "the store lists {0} host tokens, which is the limit; each is removed a week after its expiry"
    )]
    TooManyHosts(usize),
    /// The store could not be read or written.
    #[error("the store failed: {0}")]
    Store(String),
}

impl From<TransactError<Self>> for AuthorityError {
    fn from(error: TransactError<Self>) -> Self {
        match error {
            TransactError::Refused(error) => error,
            other => Self::Store(other.to_string()),
        }
    }
}
