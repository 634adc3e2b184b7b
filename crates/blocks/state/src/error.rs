//! Errors of state keys, reads and writes. Each variant names its cause: the key, the limit, or the engine.

use crate::{
    IllegalKey, codes,
    limits::{ANSWER_BYTES_MAX, KEYS_PER_READ_MAX, OPERATIONS_MAX},
};
use outrigger_keyspace::{CommitError, StoreFault, limits};
use outrigger_server::errors::Entry;

/// An error of an external store that has statuses of its own.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StoreStatus {
    /// The gRPC code.
    pub grpc: u16,
    /// The HTTP status.
    pub http: u16,
    /// The store's message.
    pub message: String,
    /// Whether the operation certainly had no effect.
    pub may_retry: bool,
}

/// A request that a store does not carry out, with the code that the app gets. Nothing has changed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{1}")]
pub struct Refusal(pub &'static Entry, pub String);

impl Refusal {
    /// The token of a listing is no longer valid.
    #[must_use]
    pub fn interrupted(why: String) -> Self {
        Self(&codes::STATE_INTERRUPTED, why)
    }

    /// The refusal of what the store cannot promise.
    #[must_use]
    pub fn unsupported(why: impl Into<String>) -> Self {
        Self(&codes::STATE_UNSUPPORTED, why.into())
    }
}

impl PartialEq for Refusal {
    fn eq(&self, other: &Self) -> bool {
        (self.0.code, &self.1) == (other.0.code, &other.1)
    }
}

impl Eq for Refusal {}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// An invalid key.
    #[error(transparent)]
    Key(IllegalKey),
    /// Too many keys in one read.
    #[error("{count} keys in one read are more than {KEYS_PER_READ_MAX}")]
    TooManyKeys {
        /// The number of keys.
        count: usize,
    },
    /// The values together exceed the size limit of one response.
    #[error("the values of one read are larger than {ANSWER_BYTES_MAX} bytes together")]
    AnswerTooLarge,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
    /// An external store failed, and named the statuses to answer with.
    #[error(transparent)]
    Status(StoreStatus),
    /// The store refuses it.
    #[error(transparent)]
    Refused(Refusal),
}

impl GetError {
    /// The error of a write that has not begun, because this read before it has failed.
    #[must_use]
    pub fn before_write(self) -> ApplyError {
        match self {
            Self::Key(key) => ApplyError::Key(key),
            Self::Refused(refusal) => ApplyError::Refused(refusal),
            Self::Store(fault) if !fault.is_uncertain() => ApplyError::Store(fault),
            Self::Status(status) => ApplyError::Status(StoreStatus { may_retry: true, ..status }),
            other => StoreFault::Unavailable(other.to_string()).into(),
        }
    }
}

impl<T: Into<StoreFault>> From<T> for GetError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// Why a change set was not applied. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing
/// changed; but an external store without transactions keeps the changes before the one that failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// A condition did not hold: the key has another etag, is absent, or (first write) is present.
    #[error("the etag given for {key:?} does not match the stored one")]
    EtagMismatch {
        /// The first key of the request whose condition failed.
        key: String,
    },
    /// The changes are fenced by a lock or slot that has no owner any more, or another one.
    #[error("{what} is not held with the token {token} any more")]
    Fenced {
        /// A description of the lock or slot.
        what: String,
        /// The token or epoch given.
        token: u64,
    },
    /// The changes are fenced by a lock or slot in another store, so that no commit can cover both.
    #[error("{what} is kept in another store than this state")]
    FenceElsewhere {
        /// A description of the lock or slot.
        what: String,
    },
    /// A saga has marked one of the keys, or a request with the same idempotency key was first.
    #[error("a saga has just marked one of the keys as pending")]
    Overtaken,
    /// The etag does not have the form of this store's etags.
    #[error("the etag {etag:?} given for {key:?} is malformed: expected a decimal number")]
    EtagMalformed {
        /// The key.
        key: String,
        /// The malformed etag.
        etag: String,
    },
    /// As [`Self::EtagMismatch`], from an external store that does not name the key.
    #[error("possible etag mismatch for one of the keys; the store does not say which")]
    SomeEtagMismatch,
    /// A condition does not hold in one part of a bulk write whose parts are applied separately.
    #[error(
        "the etag given for {key:?} does not match, and other changes of the request may have been applied"
    )]
    MismatchInPart {
        /// The physical key.
        key: String,
    },
    /// As [`Self::EtagMalformed`], from an external store that does not name the key.
    #[error("invalid etag value for one of the keys; the store does not say which")]
    SomeEtagMalformed,
    /// An invalid key.
    #[error(transparent)]
    Key(IllegalKey),
    /// Too many changes in one request.
    #[error("{count} changes in one request are more than {OPERATIONS_MAX}")]
    TooManyOperations {
        /// The number of changes.
        count: usize,
    },
    /// A value is too large.
    #[error("the value of {key:?} takes {bytes} bytes, more than {max}", max = limits::VALUE_BYTES_MAX)]
    ValueTooLarge {
        /// Its key.
        key: String,
        /// Its size as stored, content type included.
        bytes: usize,
    },
    /// The request is too large as a whole.
    #[error("a request of {bytes} bytes is larger than {max}", max = limits::TRANSACTION_BYTES_MAX)]
    TooLarge {
        /// Its size as stored.
        bytes: usize,
    },
    /// The deadline had passed before the commit began.
    #[error("the deadline passed before the changes were committed; nothing was written")]
    TooLate,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
    /// An external store failed, and named the statuses to answer with.
    #[error(transparent)]
    Status(StoreStatus),
    /// The store refuses it.
    #[error(transparent)]
    Refused(Refusal),
}

impl ApplyError {
    /// This error of one part of a request whose other parts may have been applied.
    #[must_use]
    pub fn in_part(self) -> Self {
        match self {
            Self::EtagMismatch { key } => Self::MismatchInPart { key },
            Self::TooLate => StoreFault::Elapsed.into(),
            other if other.may_have_effect() => other,
            other => StoreFault::Unknown(other.to_string()).into(),
        }
    }

    /// Whether the changes may have been applied all the same.
    #[must_use]
    pub fn may_have_effect(&self) -> bool {
        match self {
            Self::Store(failure) => failure.is_uncertain(),
            Self::Status(status) => !status.may_retry && status.http >= 500,
            Self::MismatchInPart { .. } => true,
            _ => false,
        }
    }
}

impl<T: Into<StoreFault>> From<T> for ApplyError {
    fn from(fault: T) -> Self {
        match fault.into() {
            StoreFault::Refused(CommitError::TransactionTooLarge { bytes }) => {
                Self::TooLarge { bytes }
            }
            other => Self::Store(other),
        }
    }
}
