//! The error codes of publishing and subscribing.

outrigger_server::catalogue! {
    PUBSUB_EMPTY = "ERR_PUBSUB_EMPTY", "DAPR_PUBSUB_NAME_EMPTY", 404, InvalidArgument,
        "Name the pub/sub component.";
    PUBSUB_NOT_FOUND = "ERR_PUBSUB_NOT_FOUND", "DAPR_PUBSUB_NOT_FOUND", 404, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    PUBSUB_NOT_CONFIGURED = "ERR_PUBSUB_NOT_CONFIGURED", "DAPR_PUBSUB_NOT_CONFIGURED", 400, FailedPrecondition,
        "Add a pub/sub component to the resources folder.";
    TOPIC_EMPTY = "ERR_TOPIC_NAME_EMPTY", "DAPR_PUBSUB_TOPIC_NAME_EMPTY", 404, InvalidArgument,
        "Name the topic.";
    PUBSUB_FORBIDDEN = "ERR_PUBSUB_FORBIDDEN", "DAPR_PUBSUB_FORBIDDEN", 403, PermissionDenied,
        "Grant the topic to the app in publishingScopes, subscriptionScopes, allowedTopics or protectedTopics.";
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
    TOPIC_KIND = "ERR_TOPIC_KIND", "", 400, FailedPrecondition,
        "Append to the topics that the component lists in its setting streams, and publish to the others.";
    TOPIC_FULL = "ERR_TOPIC_FULL", "", 429, ResourceExhausted,
        "Nothing was published: try again later. outrigger topic show tells which group is behind.";
    TOPIC = "ERR_TOPIC", "", 500, Internal, "";
    TOPIC_NOT_FOUND = "ERR_TOPIC_NOT_FOUND", "", 404, NotFound,
        "On the embedded broker, outrigger topic list and show name the topics and groups.";
    GROUP_IN_USE = "ERR_CONSUMER_GROUP_IN_USE", "", 409, FailedPrecondition, "On the embedded broker, outrigger topic show lists who reads as the group.";
    TOPIC_NOT_SUPPORTED = "ERR_TOPIC_NOT_SUPPORTED", "", 501, Unimplemented,
        "Use the tools of that system, or a component of type pubsub.outrigger.";
    DEAD_LETTER_NOT_FOUND = "ERR_DEAD_LETTER_NOT_FOUND", "", 404, NotFound,
        "See with outrigger dead-letter list which there are.";
}
