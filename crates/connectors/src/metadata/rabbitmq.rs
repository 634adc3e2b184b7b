//! The keys of `pubsub.rabbitmq` and `bindings.rabbitmq`.

use super::{Table, no_effect, used};
use outrigger_resources::MetadataKey;

pub(super) const TABLES: &[Table] = &[
    Table { title: "RabbitMQ", types: "pubsub.rabbitmq bindings.rabbitmq", keys: COMMON },
    Table { title: "RabbitMQ topics", types: "pubsub.rabbitmq", keys: PUBSUB },
    Table { title: "RabbitMQ binding", types: "bindings.rabbitmq", keys: BINDING },
];

const COMMON: &[MetadataKey] = &[
    used(
        "connectionString host",
        "the server's URL, or the URLs of several nodes with commas between them",
    ),
    used("protocol hostname username password", "the parts of the URL, if there is none"),
    used("caCert", "the authority of the server's certificate, as PEM text"),
    used("clientCert clientKey", "the client's certificate and key, as PEM text"),
    used("saslExternal externalSasl", "whether the client's certificate is its login"),
    used("clientName", "the name of the connections"),
    used("heartBeat", "a connection counts as lost after twice this silence; 10s by default"),
    used("consumerTimeout", "the server's `consumer_timeout`, if that is not 30m"),
    used("ttl ttlInSeconds", "after which time a waiting message expires"),
    used(
        "renewAfterDeliveries",
        "after how many deliveries a message moves to the end of its quorum queue; 15 by default, 0 for never",
    ),
    no_effect(
        "reconnectWait reconnectWaitSeconds reconnectWaitInSeconds",
        "a lost connection is tried again within a second",
    ),
];

const PUBSUB: &[MetadataKey] = &[
    used("exchangeKind", "`fanout` (the default), `topic`, `direct` or `headers`"),
    used(
        "durable",
        "whether exchanges and queues survive a restart of the server; true by default",
    ),
    used(
        "deletedWhenUnused",
        "whether a queue is deleted with its last subscriber; true by default for the app's classic queues",
    ),
    used(
        "queueType",
        "`classic` (the default) or `quorum`, for sagas, triggers and subscriptions that name none",
    ),
    used("maxLen maxLenBytes", "the size beyond which a queue drops its oldest events"),
    used(
        "deliveryMode",
        "1 for events that a restart of the server may lose; otherwise they are persistent",
    ),
    used(
        "concurrencyMode concurrency",
        "`single`, which keeps the order during retries, or `parallel`",
    ),
    used(
        "prefetchCount",
        "how many events an instance takes at a time; by default twice `maxInFlight`",
    ),
    used("enableDeadLetter", "whether an event that is given up goes to the queue `dlq-QUEUE`"),
    used(
        "requeueInFailure",
        "whether a failing event is retried for ever, whatever the policy says",
    ),
    used(
        "publishMessagePropertiesToMetadata",
        "whether the app gets the properties and headers of a message as `metadata.NAME`",
    ),
    no_effect("autoAck", "an event is always acknowledged after it was handled").unless("false"),
    no_effect("publisherConfirm", "a publish always waits for its confirmation").unless("true"),
];

const BINDING: &[MetadataKey] = &[
    used("queueName", "the queue"),
    used("durable", "whether the queue survives a restart of the server; false by default"),
    used("quorum", "whether it is a quorum queue, which is replicated and always durable"),
    no_effect("queueType", "for a quorum queue, set `quorum` to true").unless("classic"),
    used("deleteWhenUnused", "whether the queue is deleted with its last consumer"),
    used("exclusive", "whether the queue belongs to one connection, and ends with it"),
    used("maxPriority", "the highest priority of the queue"),
    used("prefetchCount", "how many messages an instance takes at a time; 16 by default"),
    no_effect("contentType", "as in Dapr, the metadata of each request sets the content type")
        .unless("text/plain"),
];
