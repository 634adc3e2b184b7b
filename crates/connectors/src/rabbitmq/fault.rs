//! What can go wrong with RabbitMQ, and what that means for a publisher.

use lapin::{
    ErrorKind,
    protocol::{AMQPErrorKind, AMQPSoftError},
};
use outrigger_events::PublishError;

/// A failure. Its text contains no password.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Fault {
    /// Something that AMQP cannot express.
    #[error("{0}")]
    Invalid(String),
    #[error("RabbitMQ at {endpoint} {why}")]
    Unreachable { endpoint: String, why: String },
    #[error("RabbitMQ did not respond in time")]
    Timeout,
    #[error("RabbitMQ blocks publishers, because it has a memory or disk alarm")]
    Blocked,
    #[error(
        "RabbitMQ has another definition ({0}): change the metadata to match it, or delete it once it is empty"
    )]
    Conflict(String),
    #[error("RabbitMQ refuses: {0}")]
    Refused(String),
    #[error("RabbitMQ has no queue for the message")]
    Unrouted,
    /// The message was sent, and some queues may have it.
    #[error("RabbitMQ has not confirmed the message: {0}")]
    Unconfirmed(String),
    #[error("RabbitMQ has ended the consumer: its queue was deleted, or its node is down")]
    Cancelled,
    #[error("RabbitMQ: {0}")]
    Client(#[from] lapin::Error),
}

impl Fault {
    /// `origin` names the component.
    pub(super) fn into_publish_error(self, origin: &str) -> PublishError {
        let text = format!("{self} {origin}");
        match self {
            Self::Invalid(_) => PublishError::Invalid(text),
            Self::Conflict(_) | Self::Refused(_) => PublishError::External(text),
            Self::Unconfirmed(_) => PublishError::Unknown(text),
            Self::Unreachable { .. }
            | Self::Timeout
            | Self::Blocked
            | Self::Unrouted
            | Self::Cancelled
            | Self::Client(_) => PublishError::Unavailable(text),
        }
    }
}

/// A fault with the component that it is about.
#[derive(Debug, thiserror::Error)]
#[error("{fault} {origin}")]
pub(super) struct LocatedFault {
    pub(super) fault: Fault,
    pub(super) origin: String,
}

/// The code and the text with which the server has refused a request.
pub(super) fn refusal(error: &lapin::Error) -> Option<(&AMQPSoftError, &str)> {
    let ErrorKind::ProtocolError(reply) = error.kind() else { return None };
    let AMQPErrorKind::Soft(code) = reply.kind() else { return None };
    Some((code, reply.get_message().as_str()))
}
