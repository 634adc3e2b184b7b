//! Errors of this crate, one type per operation. Every limit has its own variant, which names it.

use crate::{TopicLog, limits};
use outrigger_keyspace::{CommitError, Corrupt, ReadError, StoreFault, TransactError};

/// Why a publish failed. Nothing was published, except with [`PublishError::Partly`], and possibly with
/// [`PublishError::Unknown`] and [`PublishError::Status`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The topic name is invalid.
    #[error(transparent)]
    Topic(#[from] IllegalName),
    /// The key or the id of a message is too long.
    #[error("the {what} of message {index} has {bytes} bytes, more than {max}", max = limits::NAME_BYTES_MAX)]
    TooLong {
        /// `key` or `id`.
        what: &'static str,
        /// The message's index in the bulk.
        index: usize,
        /// Its length.
        bytes: usize,
    },
    /// A message is too large.
    #[error("message {index} takes {bytes} bytes, more than {max}", max = limits::MESSAGE_BYTES_MAX)]
    MessageTooLarge {
        /// The message's index in the bulk.
        index: usize,
        /// Its stored size, with content type and metadata.
        bytes: usize,
    },
    /// Too many messages at once.
    #[error("{count} messages in one bulk are more than {max}", max = limits::BULK_MESSAGES_MAX)]
    BulkTooMany {
        /// The number of messages.
        count: usize,
    },
    /// The messages are too large together.
    #[error("a bulk of {bytes} bytes is larger than {max}", max = limits::BULK_BYTES_MAX)]
    BulkTooLarge {
        /// Their stored size.
        bytes: usize,
    },
    /// An external broker's connector cannot encode the message, or a grant of the topic forbids it.
    #[error("{0}")]
    Invalid(String),
    /// The store is full.
    #[error("the store is full: {0}")]
    Full(String),
    /// The topic is at its limit. Trying again helps once its consumers have gone on.
    #[error("{0}")]
    TopicFull(String),
    /// Trying again may help.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The external broker refused; a retry does not help.
    #[error("{0}")]
    External(String),
    /// The external broker failed with a gRPC status, by which a policy may decide on a retry.
    #[error("{why}")]
    Status {
        /// The gRPC code.
        code: u16,
        /// The broker's message.
        why: String,
    },
    /// The messages fared differently: this has the result of each, in their order. See [`PublishError::of_each`].
    #[error("{} of {} events failed: {}", .0.iter().filter(|result| result.is_err()).count(), .0.len(), gravest(.0).map(ToString::to_string).unwrap_or_default())]
    Partly(Vec<Result<(), PublishError>>),
    /// The deadline passed, or the store failed, during the commit: the messages may or may not be published.
    #[error("the outcome of the publish is unknown: {0}")]
    Unknown(String),
}

impl PublishError {
    /// The result of a publish whose messages have these `results`. If all have failed in one way, it is the first error.
    ///
    /// # Errors
    /// If any of them has failed.
    pub fn of_each(mut results: Vec<Result<(), Self>>) -> Result<(), Self> {
        let kind = |result: &Result<(), Self>| result.as_ref().err().map(std::mem::discriminant);
        if results.windows(2).any(|pair| kind(&pair[0]) != kind(&pair[1])) {
            return Err(Self::Partly(results));
        }
        results.truncate(1);
        results.pop().unwrap_or(Ok(()))
    }

    /// The result of each of the `count` messages of a publish.
    #[must_use]
    pub fn each(result: Result<(), Self>, count: usize) -> Vec<Result<(), Self>> {
        match result {
            Err(Self::Partly(results)) if results.len() == count => results,
            Err(error @ Self::Partly(_)) => vec![Err(Self::Unknown(error.to_string())); count],
            result => vec![result; count],
        }
    }

    /// This error or, of several, the one that decides what follows: an unknown outcome first, and a refusal last.
    #[must_use]
    pub fn gravest(&self) -> &Self {
        let Self::Partly(results) = self else { return self };
        gravest(results).unwrap_or(self)
    }

    /// Whether the messages themselves were refused, so that others may succeed and a retry of these will not.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        !matches!(
            self.gravest(),
            Self::Full(_)
                | Self::TopicFull(_)
                | Self::Unavailable(_)
                | Self::Unknown(_)
                | Self::Status { .. }
        )
    }
}

fn gravest(results: &[Result<(), PublishError>]) -> Option<&PublishError> {
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    errors.min_by_key(|error| (!matches!(error, PublishError::Unknown(_)), error.is_refusal()))
}

impl From<CommitError> for PublishError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Full(why) => Self::Full(why),
            CommitError::Unknown(why) => Self::Unknown(why),
            CommitError::Unavailable(why) => StoreFault::Unavailable(why).into(),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<StoreFault> for PublishError {
    fn from(fault: StoreFault) -> Self {
        if let Some(why) = TopicLog::refusal_in(&fault) {
            return Self::Invalid(why.to_owned());
        }
        match fault {
            StoreFault::Full(why) => Self::Full(why),
            StoreFault::Unknown(why) => Self::Unknown(why),
            StoreFault::Elapsed => Self::Unknown(fault.to_string()),
            StoreFault::Unavailable(why) => Self::Unavailable(why),
            _ => Self::Unavailable(fault.to_string()),
        }
    }
}

/// Why a consumer was not subscribed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// A topic or group name is invalid.
    #[error(transparent)]
    Name(#[from] IllegalName),
    /// Messages of the topic would be dead-lettered into the topic itself, for ever.
    #[error("the dead-letter topic {0:?} is the topic itself")]
    DeadLetterLoop(String),
    /// The broker is closed.
    #[error("the broker is closed")]
    Closed,
    /// The external broker refused.
    #[error("{0}")]
    External(String),
    /// The group could not be registered or its cursor not be read; trying again may help.
    #[error("the group cannot be used: {0}")]
    Store(#[from] StoreError),
}

/// An invalid name of a topic, group or broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IllegalName {
    /// Empty.
    #[error("the name of a {what} is empty")]
    Empty {
        /// `topic`, `group` or `broker`.
        what: &'static str,
    },
    /// Too long.
    #[error("the name of a {what} has {bytes} bytes, more than {max}", max = limits::NAME_BYTES_MAX)]
    TooLong {
        /// `topic`, `group` or `broker`.
        what: &'static str,
        /// The length of the name.
        bytes: usize,
    },
    /// Contains a control character.
    #[error("the name of a {what} contains a control character: {name:?}")]
    Control {
        /// `topic`, `group` or `broker`.
        what: &'static str,
        /// The name.
        name: String,
    },
}

/// The store could not be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A commit failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// A stored record cannot be decoded.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// A scan failed.
    #[error(transparent)]
    Scan(#[from] StoreFault),
    /// Conflicting writers, or a store too slow to answer.
    #[error("the store did not answer in time")]
    Elapsed,
    /// Another process dispatches to the group, and could not be joined.
    #[error("another process dispatches to this group, and cannot be joined: {0}")]
    Held(String),
}

impl From<TransactError<Self>> for StoreError {
    fn from(error: TransactError<Self>) -> Self {
        match error {
            TransactError::Refused(error) => error,
            TransactError::Read(error) => Self::Read(error),
            TransactError::Corrupt(error) => Self::Corrupt(error),
            TransactError::Commit(error) => Self::Commit(error),
            TransactError::Contended | TransactError::Elapsed => Self::Elapsed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CommitError, PublishError, StoreFault};

    #[test]
    fn a_failed_commit_keeps_the_cause_by_which_a_lost_majority_is_known() {
        let failed = CommitError::Unavailable(StoreFault::NO_MAJORITY.to_owned());
        let error = PublishError::from(failed);
        assert!(matches!(error, PublishError::Unavailable(why) if why == StoreFault::NO_MAJORITY));
    }
}
