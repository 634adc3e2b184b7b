//! Constants of the wire protocol: header names, metadata keys, media types, event types.
//!
//! The crates below this one never spell these names; they get them as values from here.

/// Header (and gRPC metadata) that carries the token a caller must know.
pub const API_TOKEN: &str = "dapr-api-token";
/// Header that names the app to call, where the path does not.
pub const APP_ID: &str = "dapr-app-id";
/// Header with the id of the called app; an older name for [`APP_ID`] in gRPC metadata.
pub const CALLEE_APP_ID: &str = "dapr-callee-app-id";
/// Header with the id of the calling app.
pub const CALLER_APP_ID: &str = "dapr-caller-app-id";
/// Header that tells the callee the caller's namespace.
pub const CALLER_NAMESPACE: &str = "dapr-caller-namespace";
/// gRPC metadata by which older clients announce a stream. Streams need no announcement here.
pub const STREAM: &str = "dapr-stream";
/// gRPC metadata of an answer: the status that an app which speaks HTTP gave.
pub const HTTP_STATUS: &str = "dapr-http-status";
/// Header that makes `shutdown` not wait.
pub const FORCE_SHUTDOWN: &str = "dapr-force-shutdown";

/// W3C trace context.
pub const TRACEPARENT: &str = "traceparent";
/// W3C trace state, passed on as it is.
pub const TRACESTATE: &str = "tracestate";
/// W3C baggage, passed on as it is.
pub const BAGGAGE: &str = "baggage";
/// The binary trace context of older gRPC clients.
pub const GRPC_TRACE_BIN: &str = "grpc-trace-bin";

/// What request metadata in a query, and component metadata in response headers, begins with.
pub const METADATA_PREFIX: &str = "metadata.";
/// Request metadata: seconds until the thing written expires.
pub const TTL_IN_SECONDS: &str = "ttlInSeconds";
/// Answer metadata: when the thing read expires.
pub const TTL_EXPIRE_TIME: &str = "ttlExpireTime";
/// Request metadata: events of one key are handled one after the other. The first one counts.
pub const PARTITION_KEYS: [&str; 2] = ["partitionKey", "__key"];
/// The attribute of an event that says the same.
pub const PARTITION_KEY_ATTRIBUTE: &str = "partitionkey";
/// Request metadata: by which id an event is recognised that is published again.
pub const MESSAGE_ID: &str = "messageId";
/// Request metadata: when an event is to be delivered, at the earliest.
pub const DELIVER_AT: &str = "deliverAt";
/// Request metadata: after how long an event is to be delivered, at the earliest.
pub const DELIVER_AFTER: &str = "deliverAfter";
/// Metadata of a publish: whether the event overtakes others.
pub const PRIORITY: &str = "priority";
/// Request metadata: the payload is not to be wrapped (publishing) or was not wrapped (subscribing).
pub const RAW_PAYLOAD: &str = "rawPayload";
/// Metadata of a subscription, of ours: an event that no route takes is dropped, though there is a dead-letter topic.
pub const DROP_UNMATCHED: &str = "dropUnmatched";
/// Metadata of a listed subscription, of ours: what keeps it from being served.
pub const NOT_SERVED: &str = "notServed";
/// Metadata of an operation of a state transaction: its value is not saved but published, instead of that of the other
/// operation on the key.
pub const OUTBOX_PROJECTION: &str = "outbox.projection";
/// Request metadata of a state transaction: by which id it is recognised that it was made before.
pub const INBOX_ID: &str = "inboxId";
/// Metadata of a publish, and attribute of an event: the version of the topic's schema that its payload has.
pub const SCHEMA_VERSION: &str = "outriggerschema";
/// Request metadata of a state transaction: for how many seconds its id is remembered.
pub const INBOX_TTL: &str = "inboxTtlInSeconds";
/// Header and gRPC metadata of the answer to a state transaction that was made before.
pub const ALREADY_DONE: &str = "outrigger-already-done";
/// Request metadata of a state item over gRPC: what the bytes are.
pub const CONTENT_TYPE: &str = "contentType";

/// Header and gRPC metadata of a change of state: the lock or slot that must still be held; see `locks/fence.rs`.
pub const IF_FENCE: &str = "if-fence";
/// Header and gRPC metadata of state. In an answer: the revision of the store that was read or written. In a read: the oldest
/// revision that will do.
pub const REVISION: &str = "outrigger-revision";
/// Header of an answer that gives a value: when it was written, by the hybrid clock. What happened before has the smaller one.
pub const STAMP: &str = "outrigger-stamp";
/// Header of an app's answer: the variants of feature flags that it was made under, `flag=variant, flag=variant`. Read by the
/// app's runtime, and removed.
pub const FLAGS: &str = "outrigger-flags";
/// gRPC metadata of an answer that gives a lock: its fencing token.
pub const FENCING_TOKEN: &str = "outrigger-fencing-token";

/// Media type of a structured event.
pub const CLOUD_EVENT_JSON: &str = "application/cloudevents+json";
/// Media type of several structured events.
pub const CLOUD_EVENTS_BATCH: &str = "application/cloudevents-batch+json";
/// What headers with the attributes of an event in binary mode begin with.
pub const CLOUD_EVENT_HEADER: &str = "ce-";
/// What request metadata with an attribute of an event begins with.
pub const CLOUD_EVENT_METADATA: &str = "cloudevent.";
/// Media type of nearly everything else.
pub const JSON: &str = "application/json";
/// Media type of bytes without a description.
pub const OCTET_STREAM: &str = "application/octet-stream";
/// `type` of an event whose publisher gave none.
pub const EVENT_TYPE: &str = "com.dapr.event.sent";
/// `type` of a bulk delivery.
pub const BULK_EVENT_TYPE: &str = "com.dapr.event.sent.bulk";

/// The domain that error reasons belong to.
pub const ERROR_DOMAIN: &str = "dapr.io";
/// The API release whose behaviour is served; what clients read as the runtime's version.
pub const API_RELEASE: &str = "1.19.0";
/// Where the app is asked for its subscriptions.
pub const SUBSCRIBE_PATH: &str = "/dapr/subscribe";
/// The format of encrypted documents.
pub const ENCRYPTED_DOCUMENT: &str = "dapr.io/enc/v1";
