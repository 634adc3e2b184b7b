//! The error of the registry's operations.

use crate::{compatibility::Compatibility, tables::SUBJECT_BYTES_MAX};
use outrigger_keyspace::StoreFault;

/// The error of an operation on a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The text is not a valid schema.
    #[error("the schema is not valid: {0}")]
    Invalid(String),
    /// The subject's name is empty or too long.
    #[error("the name of a subject has 1 to {SUBJECT_BYTES_MAX} bytes, not {0}")]
    Subject(usize),
    /// Data would become unreadable.
    #[error("the schema is not compatible with the versions of {subject}, which are {level}: {}", .why.join("; "))]
    Incompatible {
        /// The subject.
        subject: String,
        /// Its compatibility level.
        level: Compatibility,
        /// The incompatibilities.
        why: Vec<String>,
    },
    /// There is no such subject.
    #[error("there is no subject called {0:?}")]
    NoSubject(String),
    /// The subject has no such version.
    #[error("the subject has no such version")]
    NoVersion,
    /// The text does not name a version.
    #[error("a version is a number from 1 to 2147483647, or latest")]
    InvalidVersion,
    /// The subject or version is deleted already.
    #[error("it is deleted already; permanent=true deletes it permanently")]
    Deleted {
        /// The version; `None` for the subject.
        version: Option<u32>,
    },
    /// Only what is deleted can be deleted permanently.
    #[error("it is not deleted yet: delete it without permanent=true first")]
    NotDeleted {
        /// The version; `None` for the subject.
        version: Option<u32>,
    },
    /// There is no such schema.
    #[error("there is no such schema")]
    NoSchema,
    /// A version that another schema needs cannot be deleted.
    #[error(
        "version {version} of {subject} refers to it: delete that first, and permanently before a permanent delete"
    )]
    Referenced {
        /// The subject of a schema that refers to it.
        subject: String,
        /// The version of that schema.
        version: u32,
    },
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl SchemaError {
    pub(crate) fn invalid(cause: impl std::error::Error) -> Self {
        Self::Invalid(cause.to_string())
    }
}

impl<T: Into<StoreFault>> From<T> for SchemaError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
