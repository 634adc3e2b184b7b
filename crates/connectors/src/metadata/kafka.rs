//! The keys of `pubsub.kafka` and `bindings.kafka`.

use super::{Table, no_effect, used};
use outrigger_resources::{MetadataKey, Support};

pub(super) const TABLES: &[Table] = &[
    Table { title: "Kafka", types: "pubsub.kafka bindings.kafka", keys: KEYS },
    Table { title: "Kafka for events", types: "pubsub.kafka", keys: PUBSUB },
    Table { title: "Kafka as a binding", types: "bindings.kafka", keys: BINDING },
];

const KEYS: &[MetadataKey] = &[
    used("brokers", "some of the brokers, separated by commas"),
    used("clientID", "the name of the client in the brokers' logs and quotas"),
    used("authType authRequired", "`none`, `password`, `certificate`, `mtls`, `oidc` or `awsiam`"),
    used("saslUsername saslPassword saslMechanism", "the login for `password`"),
    used("caCert clientCert clientKey", "certificates and key as PEM text"),
    used("disableTls skipVerify", "a login without TLS; TLS with any certificate"),
    used(
        "oidcTokenEndpoint oidcClientID oidcClientSecret oidcScopes oidcExtensions",
        "the login for `oidc`",
    ),
    used(
        "region accessKey secretKey sessionToken awsRegion awsAccessKey awsSecretKey awsSessionToken",
        "the login for `awsiam`",
    ),
    used("consumerGroup", "the consumer group"),
    used("initialOffset", "where a new group begins: `newest` or `oldest`"),
    used("isolationLevel", "`read_committed` leaves out the messages of aborted transactions"),
    used("consumerGroupRebalanceStrategy", "`range`, `roundrobin` or `sticky`"),
    used("sessionTimeout heartbeatInterval", "how soon a group notices that a member is gone"),
    used(
        "consumerFetchMin consumerFetchDefault",
        "the least bytes of a fetch; the most for a partition",
    ),
    used("clientConnectionTopicMetadataRefreshInterval", "how soon new partitions are noticed"),
    used("maxMessageBytes", "the largest message that is sent"),
    used("compression", "`none`, `gzip`, `snappy`, `lz4` or `zstd`"),
    used("deliveryTimeout", "how long a message is retried before its publish fails"),
    used(
        "escapeHeaders excludeHeaderMetaRegex",
        "URL-escaping of headers; headers that are left out",
    ),
    used("schemaRegistryURL schemaRegistryAPIKey schemaRegistryAPISecret", "the schema registry"),
    used(
        "schemaCachingEnabled schemaLatestVersionCacheTTL",
        "how long the latest schema is cached",
    ),
    used("avroDecimals", "how apps see a decimal: `number`, `string` or `bytes`"),
    used("useAvroJSON", "unions name their branch"),
    MetadataKey::new("version", Support::Needless, "the version is negotiated with each broker"),
    no_effect("producerRequiredAcks", "a publish always waits for all in-sync replicas")
        .unless("all"),
    no_effect("producerRetryMax", "a message is retried until deliveryTimeout has passed"),
    no_effect(
        "dialTimeout readTimeout writeTimeout metadataTimeout",
        "a connection or a request may take 10 s, and a publish deliveryTimeout",
    ),
    no_effect("channelBufferSize", "what is fetched ahead is limited by its bytes"),
    no_effect(
        "clientConnectionKeepAliveInterval",
        "TCP keepalive is on, with the system's interval",
    ),
    no_effect(
        "oidcClientAssertionCert oidcClientAssertionKey oidcResource oidcAudience oidcKid",
        "it is for the authType oidc_private_key_jwt, which this build does not have",
    ),
    no_effect(
        "assumeRoleArn awsIamRoleArn sessionName awsStsSessionName trustAnchorArn trustProfileArn",
        "this build assumes no AWS roles",
    ),
];

const PUBSUB: &[MetadataKey] = &[no_effect(
    "consumeRetryEnabled consumeRetryInterval",
    "a failed event is retried as the component's resiliency policy says",
)];

const BINDING: &[MetadataKey] = &[
    used("topics", "the topics that are read, separated by commas"),
    used("publishTopic", "the topic that the operation `create` writes to"),
    used("consumerID", "the consumer group, without `consumerGroup`; the app id by default"),
    used(
        "consumeRetryEnabled consumeRetryInterval",
        "whether and when a failed message is redelivered",
    ),
    used("valueSchemaType", "`Avro` decodes the values that are read"),
];
