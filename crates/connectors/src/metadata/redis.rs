//! The keys of the Redis components.

use super::{AZURE_LOGIN, Table, no_effect, refused, used};
use outrigger_resources::MetadataKey;

pub(super) const TABLES: &[Table] = &[
    Table { title: "Redis Streams", types: "pubsub.redis", keys: STREAMS },
    Table {
        title: "Redis",
        types: "state.redis pubsub.redis lock.redis configuration.redis bindings.redis",
        keys: CONNECTION,
    },
    Table {
        title: "Redis, other than Streams",
        types: "state.redis lock.redis configuration.redis bindings.redis",
        keys: &[
            no_effect("redeliverInterval processingTimeout", "only pubsub.redis delivers events"),
            no_effect("queryIndexes", "queries of Redis use no index"),
        ],
    },
];

const STREAMS: &[MetadataKey] = &[
    used(
        "processingTimeout",
        "after which time an event that another consumer has read is taken over; 60s, also for 0",
    ),
    used("redeliverInterval", "how often such events are looked for; 15s, also for 0"),
    used("queueDepth", "how many events are read at a time; 100"),
    used("concurrency", "how many events the app handles at a time; 10"),
    used("maxLenApprox streamTTL", "the length or the age at which a stream is trimmed"),
];

const CONNECTION: &[MetadataKey] = &[
    used("redisHost redisPort", "the server, the sentinels or some nodes of a cluster"),
    used("redisType", "`node` (the default) or `cluster`"),
    used("redisDB", "the number of the database"),
    used("redisUsername redisPassword", "the login"),
    used("failover sentinelMasterName", "the hosts are sentinels, and the name of their primary"),
    used("sentinelUsername sentinelPassword", "the login at the sentinels"),
    used("enableTLS insecureSkipTLSVerify", "TLS, and whether any certificate is accepted"),
    used("clientCert clientKey", "the client's certificate and key, as PEM text"),
    used("dialTimeout", "the time to connect; 5s"),
    used("readTimeout writeTimeout", "the time for an answer, the longer of the two; 3s"),
    used(
        "redisMaxRetries redisMinRetryInterval redisMaxRetryInterval",
        "how connecting is repeated",
    ),
    no_effect(
        "poolSize poolTimeout minIdleConns maxConnAge idleTimeout idleCheckFrequency",
        "commands share one connection, so there is no pool",
    ),
    no_effect("maxRetries maxRetryBackoff", "a resiliency policy repeats operations"),
    refused(
        "useEntraID useAzureAD useOIDC",
        "this build signs in with redisUsername and redisPassword",
    ),
    AZURE_LOGIN,
    no_effect(
        "oidcTokenEndpoint oidcClientID oidcClientAssertionCert oidcClientAssertionKey oidcResource oidcAudience \
         oidcScopes oidcKid oidcCACert",
        "this build does not sign in with OpenID Connect",
    ),
];
