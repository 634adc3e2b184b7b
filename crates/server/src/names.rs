//! Constants of the wire protocol: header names, metadata keys, media types, event types.
//!
//! The crates below this one never spell these names; they get them as values from here.

/// Header (and gRPC metadata) that carries the token a caller must know.
pub const API_TOKEN: &str = "dapr-api-token";
/// Header that carries the token for operators' routes.
pub const ADMIN_TOKEN: &str = "outrigger-admin-token";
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
/// gRPC response metadata: the status that an HTTP app returned.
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

/// The prefix of request metadata in a query, and of component metadata in response headers.
pub const METADATA_PREFIX: &str = "metadata.";
/// Request metadata: seconds until the written item expires.
pub const TTL_IN_SECONDS: &str = "ttlInSeconds";
/// Response metadata: when the item expires.
pub const TTL_EXPIRE_TIME: &str = "ttlExpireTime";
/// Request metadata: events with the same key are handled in order. The first of these names takes precedence.
pub const PARTITION_KEYS: [&str; 2] = ["partitionKey", "__key"];
/// The event attribute with the same meaning.
pub const PARTITION_KEY_ATTRIBUTE: &str = "partitionkey";
/// Request metadata: the id by which a repeated publish is deduplicated.
pub const MESSAGE_ID: &str = "messageId";
/// Request metadata: the earliest delivery time of an event.
pub const DELIVER_AT: &str = "deliverAt";
/// Request metadata: the minimum delay before an event is delivered.
pub const DELIVER_AFTER: &str = "deliverAfter";
/// Metadata of a publish: whether the event overtakes others.
pub const PRIORITY: &str = "priority";
/// Request metadata: the payload is not to be wrapped (publishing) or was not wrapped (subscribing).
pub const RAW_PAYLOAD: &str = "rawPayload";
/// Subscription metadata (our extension): drop an event that matches no route, even if there is a dead-letter topic.
pub const DROP_UNMATCHED: &str = "dropUnmatched";
/// Metadata of a listed subscription (our extension): why it is not served.
pub const NOT_SERVED: &str = "notServed";
/// Metadata of an operation in a state transaction: its value is not saved, but published in place of the value of the
/// other operation on that key.
pub const OUTBOX_PROJECTION: &str = "outbox.projection";
/// Request metadata of a state transaction: the id by which a repeated transaction is deduplicated.
pub const INBOX_ID: &str = "inboxId";
/// Metadata of a publish, and attribute of an event: the version of the topic's schema that its payload has.
pub const SCHEMA_VERSION: &str = "outriggerschema";
/// Metadata of a publish: the encoding into which the broker's connector converts the payload.
pub const VALUE_SCHEMA_TYPE: &str = "valueSchemaType";
/// Request metadata of a state transaction: for how many seconds its id is remembered.
pub const INBOX_TTL: &str = "inboxTtlInSeconds";
/// In a transaction with an [`INBOX_ID`] and a receipt: the token of the attempt of a workflow's step whose effect it is.
pub const WORKFLOW_STEP: &str = "workflowStep";
/// Header and gRPC metadata of the response to a repeated state transaction.
pub const ALREADY_DONE: &str = "outrigger-already-done";
/// Request metadata of a state item over gRPC: the content type of its value.
pub const CONTENT_TYPE: &str = "contentType";

/// Header and gRPC metadata of a change of state: the lock or slot that must still be held; see `locks/fence.rs`.
pub const IF_FENCE: &str = "if-fence";
/// Header and gRPC metadata of state. In a response: the store revision that was read or written. In a read request:
/// the oldest acceptable revision.
pub const REVISION: &str = "outrigger-revision";
/// Header of a response with a value: its write time by the hybrid clock. A causally earlier write has a smaller stamp.
pub const STAMP: &str = "outrigger-stamp";
/// Header of an app's response: the feature flag variants that produced it, as `flag=variant, flag=variant`. The app's
/// runtime reads and removes it.
pub const FLAGS: &str = "outrigger-flags";
/// Header: the key under which a request is handled once.
pub const IDEMPOTENCY_KEY: &str = outrigger_calls::identity::KEY;
/// Header of a response that was stored for an earlier request with the same key.
pub const IDEMPOTENT_REPLAYED: &str = "idempotent-replayed";
/// Header of a response: why a request was refused for its key.
pub const IDEMPOTENCY: &str = outrigger_calls::IDEMPOTENCY;
/// Header: the key of the request that this one undoes.
pub const COMPENSATES: &str = outrigger_calls::identity::COMPENSATES;
/// The header with the phase of a two-phase commit, in a call of a participant.
pub const PHASE: &str = outrigger_calls::marks::TRANSACTION_PHASE;
/// The request header with the id of the saga instance that makes a call.
pub const SAGA_ID: &str = outrigger_calls::identity::SAGA;
/// In a call with an idempotency key: the [`INBOX_ID`] with which its handler commits its effect once.
pub const INBOX_ID_HEADER: &str = "outrigger-inbox-id";
/// The response header with the saga instance for which a state key is pending.
pub const PENDING: &str = "outrigger-pending";
/// The metadata with which a state request chooses what happens if a key is pending.
pub const ON_PENDING: &str = "onPending";
/// The metadata with which a state request names the saga instance that it belongs to.
pub const OWN_SAGA: &str = "sagaId";
/// The attribute that all events of one process share.
pub const CORRELATION_ID: &str = "correlationid";
/// The attribute with the id of the event that has caused this one.
pub const CAUSATION_ID: &str = "causationid";
/// Header of a response that a fallback has given in place of the callee.
pub const DEGRADED: &str = "outrigger-degraded";
/// gRPC metadata of a response that grants a lock: its fencing token.
pub const FENCING_TOKEN: &str = "outrigger-fencing-token";

/// Media type of a structured event.
pub const CLOUD_EVENT_JSON: &str = "application/cloudevents+json";
/// Media type of several structured events.
pub const CLOUD_EVENTS_BATCH: &str = "application/cloudevents-batch+json";
/// The prefix of headers that carry event attributes in binary mode.
pub const CLOUD_EVENT_HEADER: &str = "ce-";
/// The prefix of request metadata that sets an event attribute.
pub const CLOUD_EVENT_METADATA: &str = "cloudevent.";
/// Media type of JSON.
pub const JSON: &str = "application/json";
/// Media type of untyped bytes.
pub const OCTET_STREAM: &str = "application/octet-stream";
/// `type` of an event whose publisher gave none.
pub const EVENT_TYPE: &str = "com.dapr.event.sent";
/// `type` of a bulk delivery.
pub const BULK_EVENT_TYPE: &str = "com.dapr.event.sent.bulk";

/// The domain that error reasons belong to.
pub const ERROR_DOMAIN: &str = "dapr.io";
/// The API release whose behaviour is served; what clients read as the runtime's version.
pub const API_RELEASE: &str = "1.19.0";
/// The app's route that lists its subscriptions.
pub const SUBSCRIBE_PATH: &str = "/dapr/subscribe";
/// The format of encrypted documents.
pub const ENCRYPTED_DOCUMENT: &str = "dapr.io/enc/v1";
