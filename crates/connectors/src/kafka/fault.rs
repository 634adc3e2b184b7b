//! Kafka errors as messages with cause and remedy.

use krafka::{KrafkaError, error::ErrorCode};
use outrigger_events::PublishError;

/// The errors that are about a message: its size, or for example a missing key in a compacted topic.
const REFUSALS: [ErrorCode; 4] = [
    ErrorCode::MessageTooLarge,
    ErrorCode::RecordListTooLarge,
    ErrorCode::InvalidRecord,
    ErrorCode::InvalidTimestamp,
];

/// A request that failed. Its text names the brokers, the cause and the remedy, and no secret.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct KafkaFault {
    message: String,
    /// Whether the client has to be replaced.
    pub(super) is_fatal: bool,
    /// Whether a message may have been written despite the error.
    is_uncertain: bool,
    /// Whether the topic does not take this message, but may take others.
    is_refusal: bool,
}

impl KafkaFault {
    /// Converts a client error into a message about `brokers`.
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
            is_refusal: match error {
                KrafkaError::Broker { code, .. } => REFUSALS.contains(code),
                other => other.to_string().contains("invalid partition given with record"),
            },
        }
    }

    /// The error for brokers that did not respond in time.
    pub(super) fn timeout(brokers: &str, origin: &str) -> Self {
        let message = format!("Kafka at {brokers} did not answer in time {origin}");
        Self { message, is_fatal: false, is_uncertain: false, is_refusal: false }
    }
}

impl From<KafkaFault> for PublishError {
    fn from(fault: KafkaFault) -> Self {
        if fault.is_uncertain {
            Self::Unknown(fault.message)
        } else if fault.is_refusal {
            Self::External(fault.message)
        } else {
            Self::Unavailable(fault.message)
        }
    }
}

/// Cause and remedy, to follow "Kafka at ADDRESS".
fn describe(error: &KrafkaError) -> String {
    let text = error.to_string();
    let has = |part: &str| text.contains(part);
    let known = match error {
        KrafkaError::Broker { code, .. } => match code {
            ErrorCode::SaslAuthenticationFailed => LOGIN,
            // The cluster-level code: a user that may write to no topic gets no producer id.
            ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed => {
                "does not let this user use the topic: grant it with kafka-acls --topic"
            }
            ErrorCode::GroupAuthorizationFailed => {
                "does not let this user read as this group: grant it with kafka-acls --group"
            }
            ErrorCode::UnknownTopicOrPartition => TOPIC,
            ErrorCode::MessageTooLarge => {
                "takes no message of that size: see max.message.bytes of the topic"
            }
            _ => return format!("answered: {text}"),
        },
        KrafkaError::UnknownTopic { .. } => TOPIC,
        // The client retries these, and has the last error as text only.
        KrafkaError::DeliveryTimeout { .. } if has("KafkaStorageException") => {
            "cannot write to its disk: free space in its log.dirs, and restart it"
        }
        KrafkaError::DeliveryTimeout { .. } if has("NotEnoughReplicas") => {
            "takes no writes while too few replicas are in sync: bring the missing brokers back, or lower min.insync.replicas"
        }
        KrafkaError::DeliveryTimeout { .. } => {
            return format!(
                "has no working leader for the partition ({text}): a broker is down, overloaded, or has a full disk; check \
                 its log and the space in its log.dirs, or raise deliveryTimeout"
            );
        }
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
        _ if has("refused") => {
            "is not there: nothing listens at that address; start it, or check brokers"
        }
        KrafkaError::Timeout { .. } => {
            "did not answer in time: check that the brokers run, and have space in their log.dirs"
        }
        _ => return format!("failed: {text}"),
    };
    known.to_owned()
}

const LOGIN: &str = "refuses the login: check saslUsername, saslPassword and saslMechanism";
const TOPIC: &str =
    "has no such topic: create it, or let the brokers do so (auto.create.topics.enable)";

#[cfg(test)]
mod tests {
    use super::{KafkaFault, PublishError, describe};
    use krafka::{KrafkaError, error::ErrorCode};

    #[test]
    fn a_message_that_its_topic_does_not_take_is_a_refusal() {
        let is_refusal = |code| {
            PublishError::from(KafkaFault::of("", "", &KrafkaError::broker(code, ""))).is_refusal()
        };
        assert!(is_refusal(ErrorCode::MessageTooLarge) && is_refusal(ErrorCode::InvalidRecord));
        assert!(!is_refusal(ErrorCode::NotEnoughReplicas));
    }

    #[test]
    fn a_delivery_timeout_names_the_remedy_for_its_last_error() {
        for (code, remedy) in [
            (ErrorCode::KafkaStorageException, "free space in its log.dirs"),
            (ErrorCode::NotEnoughReplicas, "min.insync.replicas"),
            (ErrorCode::NotEnoughReplicasAfterAppend, "min.insync.replicas"),
            (ErrorCode::LeaderNotAvailable, "full disk"),
        ] {
            let last = KrafkaError::Broker { code, message: String::new() };
            let message = format!("not acknowledged; last error: {last}");
            let text = describe(&KrafkaError::DeliveryTimeout { possibly_written: false, message });
            assert!(text.contains(remedy), "{text}");
        }
    }
}
