//! The keys of `pubsub.jetstream`.

use super::{Table, no_effect, used};
use outrigger_resources::MetadataKey;

pub(super) const TABLES: &[Table] =
    &[Table { title: "NATS JetStream", types: "pubsub.jetstream", keys: KEYS }];

const KEYS: &[MetadataKey] = &[
    used("natsURL", "the servers, with a user and a password if they need one"),
    used("jwt seedKey token", "other logins"),
    used("tls_client_cert tls_client_key", "the files with the client's certificate and key"),
    used("name", "the name of the connection"),
    used("domain apiPrefix", "where the API of JetStream is"),
    used("streamName", "the stream; by default the one that keeps the topic"),
    used("durableName", "the consumer's name; `TOPIC@GROUP` by default"),
    used("deliverPolicy startSequence startTime", "where a new consumer starts"),
    used(
        "ackWait backOff",
        "after which time an event that failed or was not acknowledged is delivered again",
    ),
    used("maxDeliver", "the most failed attempts at an event"),
    used("maxAckPending", "how many events of a consumer may be unacknowledged"),
    used("replicas memoryStorage", "how the server keeps the consumer"),
    used("rateLimit", "the bits a second that each instance reads at most"),
    used("concurrency", "`single`, which keeps the order during retries, or `parallel`"),
    no_effect(
        "ackPolicy",
        "a new consumer acknowledges each event by itself, after it was handled",
    )
    .unless("explicit"),
    no_effect(
        "queueGroupName",
        "the instances of an app share a pull consumer, which needs no queue group",
    ),
    no_effect(
        "flowControl heartbeat",
        "it concerns push consumers, and Outrigger creates pull consumers",
    ),
];
