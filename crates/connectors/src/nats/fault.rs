//! What can go wrong with NATS.

use super::permissions::Violation;
use std::error::Error;

/// A failure. Its text has the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NatsError {
    /// The [text](error_text) of an error of the client library.
    #[error("{0}")]
    Client(String),
    #[error("NATS at {endpoints} {why}")]
    Unreachable { endpoints: String, why: String },
    #[error("NATS at {endpoints} did not answer in time")]
    Timeout { endpoints: String },
    #[error(transparent)]
    Denied(#[from] Violation),
    #[error("{}", no_stream(.topic))]
    NoStream { topic: String },
    #[error("there is no stream {stream} (streamName); {}", no_stream(.topic))]
    NoNamedStream { stream: String, topic: String },
    /// A request about a consumer has failed.
    #[error("{consumer}: {error}")]
    OfConsumer { consumer: ConsumerName, error: Box<Self> },
    /// A consumer exists, with settings that cannot be used.
    #[error("{consumer} {mismatch}")]
    Unsuitable { consumer: ConsumerName, mismatch: Mismatch },
    #[error("it is a push consumer, which Dapr may share")]
    PushConsumer,
    #[error("a message has no reply subject, so it is not from a JetStream consumer")]
    NoReplySubject,
    #[error("the reader has left")]
    Left,
    #[error("the connection was lost")]
    ConnectionLost,
    #[error("the subject has moved to the stream {0}")]
    Moved(String),
    /// Another error, with the component that it is about.
    #[error("{error} {origin}")]
    Located { error: Box<Self>, origin: String },
}

impl NatsError {
    pub(super) fn client(error: &(dyn Error + 'static)) -> Self {
        Self::Client(error_text(error))
    }

    /// Whether no stream keeps the topic.
    pub(super) fn lacks_stream(&self) -> bool {
        match self {
            Self::NoStream { .. } | Self::NoNamedStream { .. } => true,
            Self::Located { error, .. } => error.lacks_stream(),
            _ => false,
        }
    }
}

/// A consumer, as messages name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsumerName {
    pub(super) name: String,
    pub(super) stream: String,
}

impl std::fmt::Display for ConsumerName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the consumer {} of the stream {}", self.name, self.stream)
    }
}

/// Why a topic cannot be read from a consumer that exists, worded to follow its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("must have the one filter subject {0:?}: set that, or choose another durableName")]
    NoFilter(String),
    #[error(
        "reads the subject {0:?}: one durableName serves one topic; leave it out to have a consumer for each"
    )]
    OtherSubject(String),
    #[error("does not acknowledge each event by itself: delete it, or choose another durableName")]
    AckPolicy,
    #[error("delivers headers without payloads: change it, or choose another durableName")]
    HeadersOnly,
    #[error(
        "has priority groups, which are not supported: change it, or choose another durableName"
    )]
    PriorityGroups,
}

/// An error with its causes.
pub(super) fn error_text(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let next_text = next.to_string();
        if !text.contains(&next_text) {
            text = format!("{text}: {next_text}");
        }
        cause = next.source();
    }

    // The client prints the description of a status as an `Option`.
    if let Some((before, rest)) = text.split_once("Some(\"") {
        text = format!("{before}{}", rest.replacen("\")", "", 1));
    }
    format!("NATS: {text}")
}

pub(super) fn no_stream(topic: &str) -> String {
    format!(
        "no stream keeps the subject {topic}: make one, for example with `nats stream add NAME --subjects {topic}`"
    )
}
