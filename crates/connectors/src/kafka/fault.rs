//! Kafka errors as messages with cause and remedy.

use super::offsets::PartitionId;
use outrigger_events::PublishError;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

const NO_SUCH_TOPIC: &str =
    "has no such topic: create it, or let the brokers do so (auto.create.topics.enable)";
const NO_ANSWER: &str =
    "did not answer in time: check that the brokers run, and have space in their log.dirs";
/// The code for a topic that has been deleted and created again.
pub(super) const RECREATED: Code = Code::UnknownTopicId;

/// A request that failed. Its text has the cause and the remedy, and no secret.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct KafkaFault {
    /// Worded to follow "Kafka at ADDRESS", until [`KafkaFault::at`] adds that.
    message: String,
    pub(super) code: Code,
    /// Whether a message may have been written despite the error.
    pub(super) is_uncertain: bool,
}

impl KafkaFault {
    /// The fault for an error of the client. `trouble` explains it if it only says that no broker has answered.
    pub(super) fn of(code: Code, trouble: Option<Trouble>) -> Self {
        let points_to_setting = trouble.as_ref().is_some_and(|trouble| trouble.points_to_setting);
        let message = if code == Code::MessageTimedOut && !points_to_setting {
            "has no working leader for the partition: a broker is down, overloaded or has a full disk, or too few \
             replicas are in sync; check its log, the space in its log.dirs and min.insync.replicas, or raise \
             deliveryTimeout"
                .to_owned()
        } else if is_silence(code) {
            match trouble {
                Some(trouble) => trouble.message,
                None => NO_ANSWER.to_owned(),
            }
        } else {
            describe(code).map_or_else(|| format!("answered: {code}"), str::to_owned)
        };
        Self { message, code, is_uncertain: false }
    }

    /// The fault for a client that could not be created.
    pub(super) fn not_created(error: &KafkaError) -> Self {
        let why = match error {
            // Without the value, which may be a secret.
            KafkaError::ClientConfig(_, _, name, _) => format!("{name} is out of range"),
            other => other.to_string(),
        };
        Self::local(format!("cannot be used with these settings: {why}"))
    }

    pub(super) fn no_thread(error: &std::io::Error) -> Self {
        Self::local(format!("cannot be used, since no thread can be started: {error}"))
    }

    pub(super) fn ended() -> Self {
        Self::local("is not connected: the client has ended".to_owned())
    }

    fn local(message: String) -> Self {
        Self { message, code: Code::Fail, is_uncertain: false }
    }

    /// Whether the record was not written, and the cause may be another one in its batch.
    pub(super) fn is_of_batch(&self) -> bool {
        use Code::{InvalidDifferentRecord, InvalidRecord, MessageSizeTooLarge};
        // An idempotent producer may give each record of the batch the error of the invalid one.
        !self.is_uncertain
            && [MessageSizeTooLarge, InvalidRecord, InvalidDifferentRecord].contains(&self.code)
    }

    /// The fault with the names of the brokers and of the component.
    pub(super) fn at(self, brokers: &str, origin: &str) -> Self {
        Self { message: format!("Kafka at {brokers} {} {origin}", self.message), ..self }
    }
}

impl From<KafkaFault> for PublishError {
    fn from(fault: KafkaFault) -> Self {
        match fault.code {
            _ if fault.is_uncertain => Self::Unknown(fault.message),
            // About this message: its size, or for example a missing key in a compacted topic.
            Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge
            | Code::InvalidRecord
            | Code::InvalidTimestamp
            | Code::InvalidTopic
            | Code::UnknownPartition => Self::External(fault.message),
            _ => Self::Unavailable(fault.message),
        }
    }
}

/// The code for a record that has failed. Unless its publisher has chosen it, a partition is missing only because the topic
/// had more when the client chose it.
pub(super) fn of_record(code: Code, chosen: Option<PartitionId>) -> Code {
    if code == Code::UnknownPartition && chosen.is_none() { RECREATED } else { code }
}

/// Whether an error only says that no answer has come.
fn is_silence(code: Code) -> bool {
    use Code::{AllBrokersDown, BrokerTransportFailure, MessageTimedOut, OperationTimedOut};
    [AllBrokersDown, BrokerTransportFailure, MessageTimedOut, OperationTimedOut].contains(&code)
        || [Code::TimedOutQueue, Code::WaitingForCoordinator].contains(&code)
}

/// Cause and remedy.
fn describe(code: Code) -> Option<&'static str> {
    Some(match code {
        // The cluster-level code: a user that may write to no topic gets no producer id.
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            "does not let this user use the topic: grant it with kafka-acls --topic"
        }
        Code::GroupAuthorizationFailed => {
            "does not let this user read as this group: grant it with kafka-acls --group"
        }
        Code::UnknownTopicOrPartition | Code::UnknownTopic => NO_SUCH_TOPIC,
        Code::UnknownPartition => "has no such partition in the topic: check partitionNumber",
        RECREATED => {
            "has deleted the topic and created it again: the next attempt uses the new one"
        }
        Code::InvalidTopic => {
            "takes no topic of that name: use up to 249 letters, digits, dots, hyphens and underscores"
        }
        Code::MessageSizeTooLarge => {
            "takes no message of that size: see max.message.bytes of the topic"
        }
        Code::KafkaStorageError => {
            "cannot write to its disk: free space in its log.dirs, and restart it"
        }
        Code::NotEnoughReplicas | Code::NotEnoughReplicasAfterAppend => {
            "takes no writes while too few replicas are in sync: bring the missing brokers back, or lower min.insync.replicas"
        }
        Code::InconsistentGroupProtocol => {
            "has members in this group with another rebalance strategy: give all the same consumerGroupRebalanceStrategy, \
             or stop them first; a group that is shared with Dapr needs range or roundrobin, since Dapr's sticky is \
             another protocol than the cooperative one that is used here"
        }
        Code::InvalidSessionTimeout => {
            "refuses this sessionTimeout: keep it between group.min.session.timeout.ms and group.max.session.timeout.ms"
        }
        Code::QueueFull => "takes messages more slowly than they are published: try again later",
        Code::InvalidRecord => {
            "refuses the record, as a compacted topic does with one that has no key: set the metadata partitionKey"
        }
        Code::BadMessage => {
            "has a damaged message in the topic: move the group past it with kafka-consumer-groups --reset-offsets"
        }
        Code::BadCompression => {
            "has a batch in the topic that cannot be decompressed, since it is zstd of more than 110 MB or is damaged; its \
             partition waits, as kafka-consumer-groups --describe shows: lower the batch.size of its producer, and read \
             it with another client before you move the group past it"
        }
        _ => return None,
    })
}

/// Why a connection has failed.
#[derive(Clone, Debug)]
pub(super) struct Trouble {
    message: String,
    /// If not, the cause may be just a broker that is down.
    pub(super) points_to_setting: bool,
}

impl Trouble {
    /// Reads a line of the client's log, the only place where it gives the reason.
    pub(super) fn of(line: &str) -> Self {
        let has = |part: &str| line.contains(part);
        if has("SASL OAUTHBEARER") || has("invalid_token") {
            Self::of_setting(
                "refuses the token: check the settings of authType, and what the brokers accept",
            )
        } else if has("SASL") && !has("security.protocol") {
            Self::of_setting(
                "refuses the login: check saslUsername, saslPassword and saslMechanism",
            )
        } else if has("certificate verify failed") {
            Self::of_setting(
                "shows a certificate that is not trusted, has expired or is for another name: set caCert to the \
                 certificate of its root authority, and brokers to names that it has",
            )
        } else if has("alert") && (has("certificate") || has("unknown ca")) {
            Self::of_setting("refuses the client's certificate: check clientCert and clientKey")
        } else if has("PLAINTEXT broker") || has("wrong version number") {
            Self::of_setting(
                "speaks no TLS at that address: set disableTls: true, or use its TLS port",
            )
        } else if has("security.protocol") {
            Self::of_setting(
                "closes the connection: it may need TLS or a login; check authType and disableTls",
            )
        } else if has("Failed to resolve") {
            Self::of_outage("is not found: there is no host of that name; check brokers")
        } else if has("Connection refused") {
            Self::of_outage(
                "is not there: nothing listens at that address; start it, or check brokers",
            )
        } else {
            Self::of_outage(format!("failed: {line}"))
        }
    }

    fn of_setting(message: impl Into<String>) -> Self {
        Self { message: message.into(), points_to_setting: true }
    }

    fn of_outage(message: impl Into<String>) -> Self {
        Self { message: message.into(), points_to_setting: false }
    }

    pub(super) fn no_token(why: &str) -> Self {
        Self::of_setting(format!("needs a token for the login, but {why}"))
    }

    pub(super) fn malformed_token() -> Self {
        Self::no_token("the token or oidcExtensions have characters that SASL does not allow")
    }
}

#[cfg(test)]
mod tests {
    use super::{Code, KafkaFault, PublishError, Trouble, of_record};

    #[test]
    fn a_message_that_its_topic_does_not_take_is_a_refusal() {
        let is_refusal = |code| PublishError::from(KafkaFault::of(code, None)).is_refusal();
        assert!(is_refusal(Code::MessageSizeTooLarge) && is_refusal(Code::InvalidRecord));
        // The second is for the other messages in the batch of an invalid one.
        assert!(!is_refusal(Code::NotEnoughReplicas) && !is_refusal(Code::InvalidDifferentRecord));
        let earlier =
            KafkaFault { is_uncertain: true, ..KafkaFault::of(Code::InvalidRecord, None) };
        assert!(matches!(earlier.into(), PublishError::Unknown(_)));
    }

    #[test]
    fn a_missing_partition_is_a_refusal_only_if_the_publisher_chose_it() {
        for chosen in [None, Some(2)] {
            let error =
                PublishError::from(KafkaFault::of(of_record(Code::UnknownPartition, chosen), None));
            assert_eq!(error.is_refusal(), chosen.is_some());
            assert_eq!(error.to_string().contains("partitionNumber"), chosen.is_some());
        }
    }

    #[test]
    fn a_timeout_names_the_remedy_for_the_last_failure_of_a_connection() {
        let refused = "Connect to ipv4#127.0.0.1:1 failed: Connection refused";
        let login = "SASL authentication error: Authentication failed";
        for (code, line, remedy) in [
            (Code::MessageTimedOut, refused, "full disk"),
            (Code::MessageTimedOut, login, "check saslUsername"),
            (Code::BrokerTransportFailure, refused, "nothing listens"),
            (Code::InvalidRecord, login, "partitionKey"),
            (Code::KafkaStorageError, login, "free space in its log.dirs"),
        ] {
            let text = KafkaFault::of(code, Some(Trouble::of(line))).to_string();
            assert!(text.contains(remedy), "{text}");
        }
    }
}
