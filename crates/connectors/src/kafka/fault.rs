//! Kafka errors as messages with cause and remedy.

use krafka::{KrafkaError, error::ErrorCode};
use outrigger_events::PublishError;

/// A request that failed. Its text names the brokers, the cause and the remedy, and no secret.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Fault {
    message: String,
    /// Whether the client has to be replaced.
    pub(super) is_fatal: bool,
    /// Whether a message may have been written all the same.
    is_uncertain: bool,
}

impl Fault {
    /// What `error` means at `brokers`.
    pub(super) fn of(brokers: &str, origin: &str, error: &KrafkaError) -> Self {
        let is_uncertain = matches!(
            error,
            KrafkaError::DeliveryTimeout { possibly_written: true, .. }
                | KrafkaError::OutOfOrderSequence { .. }
                | KrafkaError::Closed { .. }
        );
        Self {
            message: format!("Kafka at {brokers} {} {origin}", describe(error)),
            is_fatal: error.is_fatal(),
            is_uncertain,
        }
    }

    /// The brokers did not answer in time.
    pub(super) fn timeout(brokers: &str, origin: &str) -> Self {
        let message = format!("Kafka at {brokers} did not answer in time {origin}");
        Self { message, is_fatal: false, is_uncertain: false }
    }
}

impl From<Fault> for PublishError {
    fn from(fault: Fault) -> Self {
        if fault.is_uncertain {
            Self::Unknown(fault.message)
        } else {
            Self::Unavailable(fault.message)
        }
    }
}

/// The rest of a sentence that begins with the brokers.
fn describe(error: &KrafkaError) -> String {
    let text = error.to_string();
    let has = |part: &str| text.contains(part);
    let known = match error {
        KrafkaError::Broker { code, .. } => match code {
            ErrorCode::SaslAuthenticationFailed => LOGIN,
            ErrorCode::TopicAuthorizationFailed => {
                "does not let this user use the topic: grant it with kafka-acls --topic"
            }
            ErrorCode::GroupAuthorizationFailed => {
                "does not let this user read as this group: grant it with kafka-acls --group"
            }
            ErrorCode::UnknownTopicOrPartition => TOPIC,
            ErrorCode::KafkaStorageException => {
                "cannot write to its disk: free space in its log.dirs"
            }
            ErrorCode::MessageTooLarge => {
                "takes no message of that size: see max.message.bytes of the topic"
            }
            _ => return format!("answered: {text}"),
        },
        KrafkaError::UnknownTopic { .. } => TOPIC,
        _ if has("NotValidForName") || has("not valid for name") => {
            return format!(
                "shows a certificate for another name: {text}; set brokers to names that it has"
            );
        }
        _ if has("UnknownIssuer") || has("BadSignature") => {
            "shows a certificate from an authority that is not trusted: set caCert"
        }
        _ if has("InvalidContentType") || has("corrupt message") || has("tls handshake eof") => {
            "speaks no TLS at that address: set disableTls: true, or use its TLS port"
        }
        KrafkaError::Auth { .. } if has("SASL") || has("uthentication failed") => LOGIN,
        _ if has("failed to lookup") || has("resolve") => {
            "is not found: there is no host of that name; check brokers"
        }
        _ if has("refused") => "is not there: nothing listens at that address",
        KrafkaError::Timeout { .. } => "did not answer in time",
        _ => return format!("failed: {text}"),
    };
    known.to_owned()
}

const LOGIN: &str = "refuses the login: check saslUsername, saslPassword and saslMechanism";
const TOPIC: &str =
    "has no such topic: create it, or let the brokers do so (auto.create.topics.enable)";
