//! The one table of error codes: code, reason, status over HTTP, status over gRPC.
//!
//! Codes and statuses are those that the SDKs know; they are never reused for another meaning. An entry with a reason
//! is one of the standardised errors, whose responses carry details.

use tonic::Code;

/// One entry of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `errorCode` over HTTP.
    pub code: &'static str,
    /// `reason` of the `ErrorInfo` detail; empty for errors without details over HTTP.
    pub reason: &'static str,
    /// Status over HTTP.
    pub http: u16,
    /// Status over gRPC.
    pub grpc: Code,
    /// The remedy; empty if it depends on the message.
    pub remedy: &'static str,
}

/// Declares the constants and the list of them together, so that none can be left out of the list.
macro_rules! catalogue {
    ($($name:ident = $code:literal, $reason:literal, $http:literal, $grpc:ident, $remedy:literal;)*) => {
        $(#[doc = concat!("`", $code, "`. ", $remedy)]
        pub const $name: Entry = Entry {
            code: $code, reason: $reason, http: $http, grpc: Code::$grpc, remedy: $remedy,
        };)*
        /// Every entry, in the order of the table.
        pub const ALL: &[&Entry] = &[$(&$name),*];
    };
}

catalogue! {
    MALFORMED_REQUEST = "ERR_MALFORMED_REQUEST", "", 400, InvalidArgument,
        "Send what the documentation of the call describes.";
    MALFORMED_RESPONSE = "ERR_MALFORMED_RESPONSE", "", 500, Internal,
        "Check the response of the called service; it cannot be forwarded.";
    HEAD_TOO_LARGE = "ERR_HEAD_TOO_LARGE", "", 431, InvalidArgument,
        "Send at most 100 headers and 64 KiB of path and headers, or raise --read-buffer-size.";
    BODY_READ = "ERR_BODY_READ", "", 400, InvalidArgument,
        "Send the whole body, without long pauses.";
    BODY_TOO_LARGE = "ERR_BODY_READ", "", 413, ResourceExhausted,
        "Send less, or raise --max-body-size.";
    BODY_MEMORY = "ERR_BODY_MEMORY", "", 503, ResourceExhausted,
        "Send it again in a moment, send less at once, or raise --max-body-memory.";
    ADMIN_TOKEN = "ERR_ADMIN_TOKEN_REQUIRED", "", 403, PermissionDenied,
        "Send the runtime's admin token in the header outrigger-admin-token; commands take it from OUTRIGGER_ADMIN_TOKEN.";
    UNIMPLEMENTED = "ERR_API_UNIMPLEMENTED", "", 501, Unimplemented,
        "This part of the API is not implemented yet.";
    INTERNAL = "ERR_INTERNAL", "", 500, Internal,
        "Our fault: report it with the log line of the same trace.";
    TIMEOUT = "ERR_INTERNAL", "", 504, DeadlineExceeded,
        "Give the call more time, or find out why it is slow.";
    HEALTH_NOT_READY = "ERR_HEALTH_NOT_READY", "", 500, Internal,
        "Wait until the runtime and the app are up.";
    OUTBOUND_HEALTH_NOT_READY = "ERR_OUTBOUND_HEALTH_NOT_READY", "", 500, Internal,
        "Wait until the components are up.";
    HEALTH_COMPONENT_UNREACHABLE = "ERR_HEALTH_COMPONENT_UNREACHABLE", "", 503, Unavailable,
        "See whether these systems are running, can be reached and have room; `outrigger doctor` tells more.";
    HEALTH_APP_ID_MISMATCH = "ERR_HEALTH_APPID_NOT_MATCH", "", 500, Internal,
        "Send the request to the runtime of the intended app.";
    DIRECT_INVOKE = "ERR_DIRECT_INVOKE", "", 500, Internal,
        "See whether the called app runs, listens and is healthy.";
    DIRECT_INVOKE_UNKNOWN = "ERR_DIRECT_INVOKE", "", 500, Internal,
        "Check the app's id, and whether the app was started.";
    DIRECT_INVOKE_FORBIDDEN = "ERR_DIRECT_INVOKE", "", 403, PermissionDenied,
        "Allow the call in the accessControl of the called app's configuration.";
    DIRECT_INVOKE_INVALID = "ERR_DIRECT_INVOKE", "", 400, InvalidArgument,
        "";
    DIRECT_INVOKE_TIMEOUT = "ERR_DIRECT_INVOKE", "", 504, DeadlineExceeded,
        "Give the call more time, or find out why the app is slow.";
    DIRECT_INVOKE_OVERLOAD = "ERR_DIRECT_INVOKE", "", 503, ResourceExhausted,
        "Call less often, or raise the app's limit on calls at once.";
    DIRECT_INVOKE_NOT_ADMITTED = "ERR_DIRECT_INVOKE", "", 503, ResourceExhausted,
        "Call again after a while; see the target's policies with outrigger policy explain.";
    DIRECT_INVOKE_RATE = "ERR_DIRECT_INVOKE", "", 429, ResourceExhausted,
        "Call less often, or raise the rate limit of the target's policy.";
    DIRECT_INVOKE_NO_APP = "ERR_DIRECT_INVOKE", "", 404, NotFound,
        "Name the app to call in the path, in dapr-app-id, or by Basic authentication.";
    POLICY_NOT_FOUND = "ERR_POLICY_NOT_FOUND", "", 404, NotFound,
        "See with outrigger policy explain what applies to the target.";
    POLICY_VERB = "ERR_POLICY_VERB", "", 400, InvalidArgument,
        "Use one of the actions that the message names.";
    MIDDLEWARE_TOKEN = "ERR_MIDDLEWARE_TOKEN", "", 401, Unauthenticated,
        "Send a token of the issuer that the pipeline names, as Authorization: Bearer.";
    MIDDLEWARE_REFUSED = "ERR_MIDDLEWARE_REFUSED", "", 403, PermissionDenied,
        "See httpPipeline and appHttpPipeline of the configuration, and the components they name.";
    MIDDLEWARE_RATE = "ERR_MIDDLEWARE_RATE", "", 429, ResourceExhausted,
        "Call less often, or raise maxRequestsPerSecond of the component.";
    MIDDLEWARE_PROVIDER = "ERR_MIDDLEWARE_PROVIDER", "", 503, Unavailable,
        "See whether the identity provider answers; the log has the reason.";
    METADATA_TOO_LARGE = "ERR_METADATA_TOO_LARGE", "", 413, ResourceExhausted,
        "Set fewer or shorter attributes, or overwrite earlier ones; keep data in a state store.";
    METADATA_VALUE = "ERR_METADATA_VALUE", "", 400, InvalidArgument,
        "Give the entry a value that the message names, or choose a name that does not begin with outrigger.";
    REGISTRY_UNAVAILABLE = "ERR_REGISTRY_UNAVAILABLE", "", 503, Unavailable,
        "Ask again when the runtime has started.";

    STATE_STORE_NOT_FOUND = "ERR_STATE_STORE_NOT_FOUND", "DAPR_STATE_NOT_FOUND", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    STATE_STORE_NOT_CONFIGURED = "ERR_STATE_STORE_NOT_CONFIGURED", "DAPR_STATE_NOT_CONFIGURED", 500, FailedPrecondition,
        "Add a state store component to the resources folder.";
    STATE_ILLEGAL_KEY = "ERR_MALFORMED_REQUEST", "DAPR_STATE_ILLEGAL_KEY", 400, InvalidArgument,
        "Use a key that is not empty, has no || in it and is not too long.";
    STATE_NO_QUERIES = "ERR_STATE_STORE_NOT_SUPPORTED", "DAPR_STATE_QUERYING_NOT_SUPPORTED", 500, Internal,
        "Read by key; this store does not search.";
    STATE_NO_TRANSACTIONS = "ERR_STATE_STORE_NOT_SUPPORTED", "DAPR_STATE_TRANSACTIONS_NOT_SUPPORTED", 500, Unimplemented,
        "Save the keys one by one, or use a store that has transactions.";
    STATE_TOO_MANY_OPERATIONS = "ERR_STATE_STORE_TOO_MANY_TRANSACTIONS", "DAPR_STATE_TOO_MANY_TRANSACTIONS", 400, InvalidArgument,
        "Split the transaction.";
    STATE_GET = "ERR_STATE_GET", "", 500, Internal, "";
    STATE_SAVE = "ERR_STATE_SAVE", "", 500, Internal, "";
    STATE_DELETE = "ERR_STATE_DELETE", "", 500, Internal, "";
    STATE_BULK_GET = "ERR_STATE_BULK_GET", "", 500, Internal, "";
    STATE_BULK_DELETE = "ERR_STATE_BULK_DELETE", "", 500, Internal, "";
    STATE_TRANSACTION = "ERR_STATE_TRANSACTION", "", 500, Internal, "";
    STATE_OPERATION = "ERR_NOT_SUPPORTED_STATE_OPERATION", "", 400, InvalidArgument,
        "Use upsert or delete.";

    PUBSUB_EMPTY = "ERR_PUBSUB_EMPTY", "DAPR_PUBSUB_NAME_EMPTY", 404, InvalidArgument,
        "Name the pub/sub component.";
    PUBSUB_NOT_FOUND = "ERR_PUBSUB_NOT_FOUND", "DAPR_PUBSUB_NOT_FOUND", 404, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    PUBSUB_NOT_CONFIGURED = "ERR_PUBSUB_NOT_CONFIGURED", "DAPR_PUBSUB_NOT_CONFIGURED", 400, FailedPrecondition,
        "Add a pub/sub component to the resources folder.";
    TOPIC_EMPTY = "ERR_TOPIC_NAME_EMPTY", "DAPR_PUBSUB_TOPIC_NAME_EMPTY", 404, InvalidArgument,
        "Name the topic.";
    PUBSUB_FORBIDDEN = "ERR_PUBSUB_FORBIDDEN", "DAPR_PUBSUB_FORBIDDEN", 403, PermissionDenied,
        "Grant the topic to the app in publishingScopes, allowedTopics or protectedTopics.";
    PUBSUB_METADATA = "ERR_PUBSUB_REQUEST_METADATA", "DAPR_PUBSUB_METADATA_DESERIALIZATION", 400, InvalidArgument,
        "Give each metadata entry a value of the expected type: true or false, a whole number, a time.";
    PUBSUB_EVENT_CREATION = "ERR_PUBSUB_CLOUD_EVENTS_SER", "DAPR_PUBSUB_CLOUD_EVENT_CREATION", 500, InvalidArgument,
        "Send a payload that matches its content type.";
    PUBSUB_SCHEMA = "ERR_PUBSUB_SCHEMA", "", 400, InvalidArgument,
        "Publish what the topic's newest schema describes, or register another version of it.";
    PUBSUB_MARSHAL_EVENTS = "ERR_PUBSUB_EVENTS_SER", "DAPR_PUBSUB_MARSHAL_EVENTS", 400, InvalidArgument,
        "Give every entry an id of its own and a payload that matches its content type.";
    PUBSUB_UNMARSHAL_EVENTS = "ERR_PUBSUB_EVENTS_SER", "DAPR_PUBSUB_UNMARSHAL_EVENTS", 400, InvalidArgument,
        "Send an array of entries.";
    PUBSUB_PUBLISH = "ERR_PUBSUB_PUBLISH_MESSAGE", "DAPR_PUBSUB_PUBLISH_MESSAGE", 500, Internal,
        "";
    PUBSUB_SUBSCRIBE = "ERR_PUBSUB_SUBSCRIBE", "DAPR_PUBSUB_SUBSCRIBE", 500, Internal,
        "";

    TOPIC = "ERR_TOPIC", "", 500, Internal, "";
    TOPIC_NOT_FOUND = "ERR_TOPIC_NOT_FOUND", "", 404, NotFound,
        "See with outrigger topic list and show which topics and groups there are.";
    TOPIC_NOT_SUPPORTED = "ERR_TOPIC_NOT_SUPPORTED", "", 501, Unimplemented,
        "Use the tools of that system, or a component of type pubsub.outrigger.";
    DEAD_LETTER_NOT_FOUND = "ERR_DEAD_LETTER_NOT_FOUND", "", 404, NotFound,
        "See with outrigger dead-letter list which there are.";

    SECRET_STORES_NOT_CONFIGURED = "ERR_SECRET_STORES_NOT_CONFIGURED", "", 500, FailedPrecondition,
        "Add a secret store component to the resources folder.";
    SECRET_STORE_NOT_FOUND = "ERR_SECRET_STORE_NOT_FOUND", "", 401, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    SECRET_DENIED = "ERR_PERMISSION_DENIED", "", 403, PermissionDenied,
        "Allow the secret in the configuration's secrets.scopes.";
    SECRET_GET = "ERR_SECRET_GET", "", 500, Internal, "";

    CONFIGURATION_NOT_CONFIGURED = "ERR_CONFIGURATION_STORE_NOT_CONFIGURED", "", 500, FailedPrecondition,
        "Add a component of type configuration.outrigger to the resources folder.";
    CONFIGURATION_NOT_FOUND = "ERR_CONFIGURATION_STORE_NOT_FOUND", "", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    CONFIGURATION_NOT_SUPPORTED = "ERR_CONFIGURATION_NOT_SUPPORTED", "", 501, Unimplemented,
        "Change it with the tools of that system, or use a component of type configuration.outrigger.";
    CONFIGURATION_GET = "ERR_CONFIGURATION_GET", "", 500, Internal, "";
    CONFIGURATION_SET = "ERR_CONFIGURATION_SET", "", 500, Internal, "";
    CONFIGURATION_VERSION = "ERR_CONFIGURATION_VERSION", "", 409, Aborted,
        "Read the key again, and decide anew.";
    FLAG_NOT_FOUND = "ERR_FLAG_NOT_FOUND", "", 404, NotFound,
        "See with outrigger flag list which flags there are.";
    FLAG_INVALID = "ERR_FLAG_INVALID", "", 400, InvalidArgument,
        "Correct the flag's document; nothing was changed.";
    CONFIGURATION_SUBSCRIBE = "ERR_CONFIGURATION_SUBSCRIBE", "", 500, Internal, "";
    CONFIGURATION_UNSUBSCRIBE = "ERR_CONFIGURATION_UNSUBSCRIBE", "", 500, Internal,
        "Use the id that the subscribe call returned.";
    STATE_FENCED = "ERR_STATE_FENCED", "", 412, FailedPrecondition,
        "Take the lock (or wait for the slot) again, and read what it protects again before writing.";
    STATE_DECRYPT = "ERR_STATE_DECRYPT", "", 500, FailedPrecondition,
        "Give the component that key as primaryEncryptionKey or secondaryEncryptionKey.";
    STATE_ENCRYPT = "ERR_STATE_ENCRYPT", "", 400, InvalidArgument,
        "Give the component a primaryEncryptionKey.";
    STORE_NO_MAJORITY = "ERR_STORE_NO_MAJORITY", "", 503, Unavailable,
        "Nothing was changed. Start the nodes that are down; state can still be read with consistency=eventual.";
    LOCK_NOT_CONFIGURED = "ERR_LOCK_STORE_NOT_CONFIGURED", "", 500, FailedPrecondition,
        "Add a component of type lock.outrigger to the resources folder.";
    LOCK_NOT_FOUND = "ERR_LOCK_STORE_NOT_FOUND", "", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    LOCK_NOT_SUPPORTED = "ERR_LOCK_NOT_SUPPORTED", "", 501, Unimplemented,
        "Do not use this feature, or use a component of type lock.outrigger.";
    LOCK_TAKE = "ERR_TRY_LOCK", "", 500, Internal, "";
    LOCK_RELEASE = "ERR_UNLOCK", "", 500, Internal, "";
    LOCK_DEADLOCK = "ERR_LOCK_DEADLOCK", "", 409, Aborted,
        "Release what you hold, and take locks in the same order everywhere.";
    SESSION_GONE = "ERR_SESSION_GONE", "", 410, NotFound,
        "Open another session, and acquire again the locks that the old one held.";
    SESSION = "ERR_SESSION", "", 500, Internal, "";
    BARRIER = "ERR_BARRIER", "", 500, Internal, "";
    GROUP = "ERR_GROUP", "", 500, Internal, "";
    GROUP_NOT_FOUND = "ERR_GROUP_NOT_FOUND", "", 404, NotFound,
        "Check the name; a group begins with its first member.";
    GROUP_REPLACED = "ERR_GROUP_MEMBER_REPLACED", "", 409, Aborted,
        "Stop what you do for the group. Give every worker a name of its own.";
    GROUP_SESSION = "ERR_GROUP_SESSION_OVER", "", 409, Aborted,
        "Stop what you do for the group, and join again.";
    GROUP_SLOTS = "ERR_GROUP_TOO_MANY_SLOTS", "", 503, ResourceExhausted,
        "Ask for fewer slots, or use another lock store. Groups without members make room within minutes.";
    BAD_REQUEST = "ERR_BAD_REQUEST", "", 400, InvalidArgument, "";
    CRYPTO_NOT_CONFIGURED = "ERR_CRYPTO_PROVIDERS_NOT_CONFIGURED", "", 500, Internal,
        "Add a component of type crypto.dapr.localstorage to the resources folder.";
    CRYPTO_NOT_FOUND = "ERR_CRYPTO_PROVIDER_NOT_FOUND", "", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    CRYPTO = "ERR_CRYPTO", "", 500, Internal, "";
    CONVERSATION_NOT_FOUND = "ERR_CONVERSATION_NOT_FOUND", "", 400, InvalidArgument,
        "Conversation components are not implemented yet.";
    WORKFLOW_ENGINE = "ERR_WORKFLOW_COMPONENT_NOT_FOUND", "", 400, InvalidArgument,
        "See in the log why the data folder cannot be used.";
    WORKFLOW_UNNAMED = "ERR_WORKFLOW_NAME_MISSING", "", 400, InvalidArgument,
        "Name the workflow that is to run.";
    WORKFLOW_ID = "ERR_INSTANCE_ID_INVALID", "", 400, InvalidArgument,
        "Give the instance a short id, or none.";
    WORKFLOW_NOT_FOUND = "ERR_INSTANCE_ID_NOT_FOUND", "", 404, NotFound,
        "Check the id; see with outrigger workflow list which instances there are.";
    WORKFLOW_NAMESPACE = "ERR_WORKFLOW_OTHER_NAMESPACE", "", 403, PermissionDenied,
        "Name an app of the caller's own namespace, by its id alone.";
    WORKFLOW_EVENT_UNNAMED = "ERR_WORKFLOW_EVENT_NAME_MISSING", "", 400, InvalidArgument,
        "Give the event the name that the workflow's code waits for.";
    WORKFLOW_ANSWER = "ERR_WORKFLOW_ANSWER_UNEXPECTED", "", 409, Aborted,
        "Do not send it again: the work is done already, or is given to a worker again.";
    WORKFLOW_DENIED = "ERR_WORKFLOW_ACCESS_DENIED", "", 403, PermissionDenied,
        "Allow the operation in a WorkflowAccessPolicy of the app that has the workflow.";
    WORKFLOW_START = "ERR_START_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_GET = "ERR_GET_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_PAUSE = "ERR_PAUSE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_RESUME = "ERR_RESUME_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_TERMINATE = "ERR_TERMINATE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_PURGE = "ERR_PURGE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_RAISE = "ERR_RAISE_EVENT_WORKFLOW", "", 500, Internal, "";
    JOB_NAME = "DAPR_SCHEDULER_JOB_NAME", "", 400, InvalidArgument,
        "Name the job in the path, with up to 512 bytes.";
    JOB_TIME = "DAPR_SCHEDULER_SCHEDULE_EMPTY", "", 400, InvalidArgument,
        "Give the job a schedule such as @every 5m or 0 30 8 * * 1-5, or a dueTime, and no ttl before that.";
    JOB_NOT_FOUND = "DAPR_SCHEDULER_GET_JOB", "", 404, NotFound,
        "See with outrigger job list which jobs there are.";
    JOB_TOO_MANY = "ERR_JOB_LIST_TOO_LARGE", "", 413, ResourceExhausted,
        "List the jobs in pages over HTTP, or with outrigger job list.";
    SCHEMA_STORE = "ERR_SCHEMA_STORE", "", 503, Unavailable,
        "Ask again when the store answers; without a data folder there are no schemas.";
    JOB_SCHEDULE = "DAPR_SCHEDULER_SCHEDULE_JOB", "", 500, Internal, "";
    ACTOR_RUNTIME_NOT_FOUND = "ERR_ACTOR_RUNTIME_NOT_FOUND", "", 500, Internal,
        "Actors are not implemented yet.";
    OUTPUT_BINDING = "ERR_INVOKE_OUTPUT_BINDING", "", 500, Internal, "";
}

#[cfg(test)]
mod tests {
    use super::ALL;

    #[test]
    fn every_entry_is_well_formed() {
        for entry in ALL {
            let known =
                ["ERR_", "DAPR_SCHEDULER_"].iter().any(|start| entry.code.starts_with(start));
            assert!(known, "{entry:?}");
            assert!((400..600).contains(&entry.http), "{entry:?}");
            assert!(entry.remedy.is_empty() || entry.remedy.ends_with('.'), "{entry:?}");
            assert!(entry.reason.is_empty() || entry.reason.starts_with("DAPR_"), "{entry:?}");
        }
    }
}
