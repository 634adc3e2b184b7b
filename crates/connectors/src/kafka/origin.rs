//! Which topic an offset belongs to. A topic that is deleted and created again has the same name, and another id.
//!
//! Kafka accepts an offset for whichever topic has the name, and the client goes on at its old position in the new one. So a
//! member asks for the id before it reads anything, and commits it as the metadata of each offset. The id may be older than
//! the messages that an offset counts, but never newer. Whoever finds an offset with another id reads that partition from its
//! beginning, and a member that finds that the topic has another id is replaced.

use super::{client::code_of, native};
use rdkafka::{ClientContext, client::Client, error::RDKafkaErrorCode as Code};
use std::time::Duration;

/// Timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The id of a topic.
#[derive(Default)]
pub(super) struct Origin {
    /// The start of a label. It names the cluster, since a mirror has its own topic ids and translates offsets to fit them.
    prefix: String,
    /// `None` if the brokers have no topic ids.
    id: Option<String>,
}

impl Origin {
    pub(super) fn ask(client: &Client<impl ClientContext>, topic: &str) -> Result<Self, Code> {
        let id = ask_id(client, topic)?;
        let cluster = id.as_ref().and_then(|_| client.fetch_cluster_id(TIMEOUT));
        Ok(Self { prefix: format!("cluster={} topic=", cluster.unwrap_or_default()), id })
    }

    /// Whether the brokers say that the name belongs to another topic.
    pub(super) fn is_replaced(&self, client: &Client<impl ClientContext>, topic: &str) -> bool {
        self.id.is_some() && ask_id(client, topic).is_ok_and(|id| id.is_some() && id != self.id)
    }

    /// The metadata of an offset.
    pub(super) fn label(&self) -> Option<String> {
        self.id.as_ref().map(|id| format!("{}{id}", self.prefix))
    }

    /// Whether an offset with this metadata belongs to another topic. Those of other clients and of operators are trusted.
    pub(super) fn disowns(&self, label: &[u8]) -> bool {
        let other = label.strip_prefix(self.prefix.as_bytes());
        self.id.as_ref().zip(other).is_some_and(|(id, other)| id.as_bytes() != other)
    }
}

fn ask_id(client: &Client<impl ClientContext>, topic: &str) -> Result<Option<String>, Code> {
    native::topic_id(client, leader_of(client, topic, TIMEOUT)?, topic, TIMEOUT)
}

/// The leader of a partition, to ask about `topic`: the controller, which the client would ask, is not reachable on all services.
pub(super) fn leader_of(
    client: &Client<impl ClientContext>,
    topic: &str,
    timeout: Duration,
) -> Result<i32, Code> {
    let metadata = client.fetch_metadata(Some(topic), timeout).map_err(|error| code_of(&error))?;
    let partitions = metadata.topics().iter().flat_map(|entry| entry.partitions());
    partitions
        .map(|partition| partition.leader())
        .find(|leader| *leader >= 0)
        .ok_or(Code::LeaderNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::Origin;

    #[test]
    fn only_an_offset_of_another_topic_in_the_same_cluster_is_disowned() {
        let origin = Origin { prefix: "cluster=a topic=".to_owned(), id: Some("new".to_owned()) };
        assert!(origin.disowns(b"cluster=a topic=old"));
        for trusted in [&origin.label().unwrap(), "", "a host", "cluster=mirrored topic=old"] {
            assert!(!origin.disowns(trusted.as_bytes()), "{trusted}");
        }
        assert!(!Origin::default().disowns(b"cluster=a topic=old"));
    }
}
