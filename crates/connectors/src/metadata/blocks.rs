//! The keys that the runtime reads for every type of a block.

use super::{Table, no_effect, used};
use outrigger_resources::{MetadataKey, Support};

pub(super) const TABLES: &[Table] = &[
    Table {
        title: "Every store and broker",
        types: "state.* pubsub.* lock.* configuration.*",
        keys: &[used(
            "embedded",
            "`true` serves the component from the embedded store, whatever its type",
        )],
    },
    Table { title: "Every state store", types: "state.*", keys: STATE },
    Table { title: "Every broker", types: "pubsub.*", keys: PUBSUB },
    Table {
        title: "Every lock store",
        types: "lock.*",
        keys: &[
            KEY_PREFIX,
            used(
                "namespaceScoped",
                "whether `keyPrefix: namespace` stands for the namespace and the app, in an external system",
            ),
        ],
    },
    Table {
        title: "Every configuration store",
        types: "configuration.*",
        keys: &[used("flagStore", "the name under which the app's feature flags are stored")],
    },
    Table {
        title: "Every binding",
        types: "bindings.*",
        keys: &[
            used("direction", "`input`, `output` or both"),
            used("route", "the app's path for input; the component's name by default"),
        ],
    },
];

const KEY_PREFIX: MetadataKey = used(
    "keyPrefix",
    "what stands before each key: `appid` (the default), `name`, `none` or a text",
);

const STATE: &[MetadataKey] = &[
    KEY_PREFIX,
    used("ttlInSeconds", "the lifetime of values that are saved without one"),
    used(
        "primaryEncryptionKey secondaryEncryptionKey",
        "the key that encrypts values, and one that only decrypts",
    ),
    used(
        "allowUnencrypted",
        "whether a component without a primary key may write to an encrypted store",
    ),
    used(
        "indexes",
        "the fields that queries find through an index, such as `city, status+day`; only in the embedded store and PostgreSQL",
    ),
    used("outboxPublishPubsub outboxPublishTopic", "where transactions publish their events"),
    embedded(
        "encryptOutbox",
        "whether events are encrypted while they wait for another system's broker",
    ),
    used("adopts", "the former component whose outbox events or pending writes it passes on"),
    embedded("durability", "`flush` (the default) or `relaxed`"),
    used(
        "namespaceScoped",
        "whether the keys of actors in an external system have the namespace in front",
    ),
    used("actorStateStore", "whether actors keep their state here, and not in `statestore`"),
    no_effect(
        "outboxPubsub outboxDiscardWhenMissingState",
        "an event is stored by the same commit as its state",
    ),
    no_effect(
        "outboxTable",
        "a state store relays no table; give it to a component of type bindings.postgresql",
    ),
];

const PUBSUB: &[MetadataKey] = &[
    used("consumerID", "the consumer group; the app id by default"),
    used("allowedConsumerIDs", "the groups that subscriptions may name as their own `consumerID`"),
    used("publishingScopes subscriptionScopes", "which app may use which topics"),
    used("allowedTopics protectedTopics", "the only topics there are, and those that need a scope"),
    embedded(
        "storeProtections",
        "whether `protectedTopics` binds apps with other files too; true in an isolated namespace",
    ),
    used("namespaceScoped", "whether topics in an external system have the namespace in front"),
    used("maxInFlight", "how many events of a subscription the app handles at a time"),
    used("adopts", "the former broker whose delayed events it publishes"),
    used(
        "waitForSubscribers",
        "how long stored events wait after an external broker is loaded, so that other apps can subscribe first",
    ),
    used("deduplicationWindow", "how long message ids are remembered"),
    embedded(
        "keepHandled keepHandledCount keepHandledSize",
        "how much a topic keeps of what every group has handled",
    ),
    used(
        "keepDeadLetters",
        "how long dead letters stay that nobody subscribes to, by default for ever; with another system's broker their copies",
    ),
    embedded("streams", "topics that hold event streams, and keep their events for ever"),
    embedded("topicLimits", "how much each topic may hold, and what happens when it is full"),
    embedded("keepNewest", "topics that keep the newest event of each key"),
    embedded(
        "claimCheckStore claimCheckThreshold",
        "where large payloads are kept, and from which size",
    ),
    embedded(
        "claimCheckAccessKey claimCheckSecretKey claimCheckSessionToken claimCheckRegion",
        "the login for a claim check in S3",
    ),
];

const fn embedded(names: &'static str, meaning: &'static str) -> MetadataKey {
    MetadataKey::new(names, Support::Embedded, meaning)
}
