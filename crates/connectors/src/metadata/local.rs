//! The keys of the types that need no other system.

use super::{Table, no_effect, refused, used};

pub(super) const TABLES: &[Table] = &[
    Table {
        title: "The embedded store",
        types: "state.outrigger state.in-memory pubsub.outrigger pubsub.in-memory lock.outrigger lock.in-memory \
                configuration.outrigger",
        keys: &[],
    },
    Table {
        title: "A cache of a state store",
        types: "state.cached",
        keys: &[
            used("store", "the name of the state store"),
            used("ttl", "how long an entry is used; `60s` by default"),
            used("maxSize", "the memory for entries in each runtime; `64Mi` by default"),
            used("writes", "`through` (the default) or `back`"),
            used("flushInterval", "with `back`, the pause between two flushes; `1s` by default"),
            used(
                "maxPending",
                "with `back`, how many writes may wait for the store; 1,000,000 by default",
            ),
            refused(
                "keyPrefix ttlInSeconds primaryEncryptionKey secondaryEncryptionKey allowUnencrypted outboxPublishPubsub outboxPublishTopic encryptOutbox durability",
                "a cache has these settings of its store, so write them there",
            ),
        ],
    },
    Table {
        title: "A sharded state store",
        types: "state.sharded",
        keys: &[
            used("shards", "the state stores that it may use, each as `NAME` or `NAME:WEIGHT`"),
            used("strategy", "for the first map: `hash` (the default) or `range`"),
            used("pins", "for the first map: `KEY=SHARD` or `PREFIX*=SHARD`, with commas between"),
            refused("encryptOutbox", "the events in its shards are encrypted anyway"),
            refused("durability", "each shard has its own"),
        ],
    },
    Table {
        title: "A state store at several sites",
        types: "state.replicated",
        keys: &[
            used("site", "the name of this site"),
            used(
                "peers",
                "the other sites, each as `NAME=HOST:PORT`, or as `NAME` if it connects to this one",
            ),
            used("listen", "the address at which they reach this one"),
            used(
                "secret previousSecret",
                "what all sites know, and what some still know while it changes",
            ),
            used("conflicts", "`last-write-wins` (the default) or `siblings`"),
            used("conflictTopic", "`BROKER/TOPIC`, where conflicts are announced"),
            used("writer", "`any` (the default), or the one site that takes writes at first"),
            used("keepLog", "how long writes are kept for a site that is away; `7d`"),
            used(
                "encryptedOnly",
                "whether an encrypted store refuses counters and sets, which it cannot encrypt",
            ),
            refused("durability", "another site must not have a write that this one loses"),
            refused(
                "outboxPublishPubsub outboxPublishTopic",
                "every site would publish the events",
            ),
        ],
    },
    Table {
        title: "SQLite",
        types: "state.sqlite state.sqlite3",
        keys: &[no_effect(
            "connectionString url timeout timeoutInSeconds busyTimeout disableWAL tableName metadataTableName \
             cleanupInterval cleanupIntervalInSeconds",
            "the state is kept in the embedded store, not in a file of SQLite",
        )],
    },
    Table {
        title: "The storage of workflows and sagas",
        types: "workflow.outrigger workflow.dapr",
        keys: &[
            used(
                "primaryEncryptionKey secondaryEncryptionKey",
                "the key that encrypts inputs and results, and one that only decrypts",
            ),
            used("allowUnencrypted", "`true` switches encryption off"),
            used("archiveStore", "the bucket or folder to which finished histories move"),
            used("archiveAfter", "how long after their end they move; `7d` by default, or `never`"),
            used(
                "archiveAccessKey archiveSecretKey archiveSessionToken archiveRegion",
                "the login for an archive in S3",
            ),
            used(
                "stores.*",
                "a PostgreSQL database for a part of the instances, as in `stores.a: postgres://shop@db-a/workflows`",
            ),
        ],
    },
    Table {
        title: "Cron",
        types: "bindings.cron",
        keys: &[used("schedule", "when the app is called")],
    },
    Table {
        title: "Local files",
        types: "bindings.localstorage",
        keys: &[
            used("rootPath", "the folder"),
            no_effect("fileName", "each request names its file"),
        ],
    },
    Table {
        title: "Secrets in the environment",
        types: "secretstores.local.env",
        keys: &[used("prefix", "what the names of the variables begin with")],
    },
    Table {
        title: "Secrets in a file",
        types: "secretstores.local.file",
        keys: &[
            used("secretsFile", "a JSON file"),
            used("nestedSeparator multiValued", "how nested objects become names and values"),
        ],
    },
    Table {
        title: "A JSON Web Key Set",
        types: "crypto.dapr.jwks",
        keys: &[
            used("jwks", "the set, its file or its URL"),
            used("requestTimeout minRefreshInterval", "how a URL is fetched"),
        ],
    },
    Table {
        title: "Keys in a folder",
        types: "crypto.dapr.localstorage",
        keys: &[used("path", "the folder")],
    },
    Table {
        title: "Bearer tokens",
        types: "middleware.http.bearer",
        keys: &[
            used("issuer issuerURL", "who issues the tokens"),
            used("audience clientID", "whom they must be for"),
            used("jwksURL", "the issuer's keys, if it does not announce them"),
            used("requireExpiry", "whether a token without `exp` is refused"),
        ],
    },
    Table {
        title: "OAuth 2 client credentials",
        types: "middleware.http.oauth2clientcredentials",
        keys: &[
            used("clientID clientSecret authStyle", "the login, and how it is sent"),
            used("tokenURL scopes endpointParamsQuery", "the request for a token"),
            used(
                "headerName pathFilter",
                "the header that carries the token, and the paths that get it",
            ),
        ],
    },
    Table {
        title: "Rate limit",
        types: "middleware.http.ratelimit",
        keys: &[used("maxRequestsPerSecond", "the limit")],
    },
    Table {
        title: "Aliases of routes",
        types: "middleware.http.routeralias",
        keys: &[
            used("routes", "a mapping of paths to paths"),
            used("/*", "one route, if there is no `routes`"),
        ],
    },
    Table {
        title: "Rules for requests",
        types: "middleware.http.routerchecker middleware.http.cel",
        keys: &[used("rule", "a regular expression for the path, or a CEL condition")],
    },
];
