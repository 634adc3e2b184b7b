//! The error codes of workflows.

outrigger_server::catalogue! {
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
    WORKFLOW_FILTER = "ERR_WORKFLOW_FILTER_INVALID", "", 400, InvalidArgument,
        "Correct the filter; outrigger workflow list --help names its conditions.";
    WORKFLOW_ANSWER = "ERR_WORKFLOW_ANSWER_UNEXPECTED", "", 409, Aborted,
        "Do not send it again: the work is done already, or is given to a worker again.";
    WORKFLOW_DENIED = "ERR_WORKFLOW_ACCESS_DENIED", "", 403, PermissionDenied,
        "Allow the operation in a WorkflowAccessPolicy of the app that has the workflow.";
    WORKFLOW_NO_WORKER = "ERR_WORKFLOW_NO_WORKER", "", 409, FailedPrecondition,
        "Start the app's worker of workflows beside this runtime, or raise workerTimeout.";
    WORKFLOW_ENDED = "ERR_WORKFLOW_ENDED", "", 409, FailedPrecondition,
        "See its status with outrigger workflow show. It has not handled the request.";
    WORKFLOW_NOT_A_FUNCTION = "ERR_WORKFLOW_NOT_SUPPORTED", "", 409, FailedPrecondition,
        "A saga or a workflow of Dapr's SDKs has no queries, updates or cancellation: send it an event, or terminate it.";
    WORKFLOW_UNANSWERED = "ERR_WORKFLOW_QUERY_UNANSWERED", "", 503, Unavailable,
        "Start a worker of the app, and ask again. See with outrigger workflow show what the instance waits for.";
    WORKFLOW_REJECTED = "ERR_WORKFLOW_REQUEST_REJECTED", "", 422, FailedPrecondition, "";
    WORKFLOW_UNHANDLED = "ERR_WORKFLOW_REQUEST_UNHANDLED", "", 400, InvalidArgument,
        "Use the name and the type of input that the workflow's code has a handler for.";
    WORKFLOW_QUERY = "ERR_QUERY_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_NOT_FAILED = "ERR_WORKFLOW_NOT_FAILED", "", 409, FailedPrecondition,
        "See its status with outrigger workflow show. Somebody may have retried it already.";
    WORKFLOW_RETRY_REFUSED = "ERR_WORKFLOW_RETRY_REFUSED", "", 409, FailedPrecondition,
        "See with outrigger workflow history what it has done, and follow the message.";
    WORKFLOW_RETRY = "ERR_RETRY_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_KEY_MISSING = "ERR_WORKFLOW_ENCRYPTION_KEY_MISSING", "", 500, FailedPrecondition,
        "Give the key to this runtime's workflow component, or ask a runtime of the app that has the workflow.";
    WORKFLOW_ARCHIVE_UNAVAILABLE = "ERR_WORKFLOW_ARCHIVE_UNAVAILABLE", "", 503, Unavailable,
        "Check archiveStore in this runtime's workflow component, and whether that bucket is up.";
    WORKFLOW_NO_ARCHIVE = "ERR_WORKFLOW_ARCHIVE_NOT_CONFIGURED", "", 400, FailedPrecondition,
        "Add a component of the type workflow.outrigger with the entry archiveStore.";
    WORKFLOW_ARCHIVE = "ERR_ARCHIVE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_REENCRYPT = "ERR_REENCRYPT_WORKFLOWS", "", 500, Internal, "";
    WORKFLOW_STORES_REFUSED = "ERR_WORKFLOW_STORES_REFUSED", "", 409, FailedPrecondition,
        "Follow the message; nothing was changed. outrigger workflow stores lists the stores.";
    WORKFLOW_STORES = "ERR_WORKFLOW_STORES", "", 500, Internal, "";
    BATCH_INVALID = "ERR_WORKFLOW_BATCH_INVALID", "", 400, InvalidArgument,
        "Correct the request; nothing was changed.";
    BATCH_NO_MATCH = "ERR_WORKFLOW_BATCH_MATCH_NOT_FOUND", "", 404, NotFound,
        "Check the filter; outrigger workflow list shows the instances that it finds.";
    BATCH_NOT_FOUND = "ERR_WORKFLOW_BATCH_NOT_FOUND", "", 404, NotFound,
        "Check the id; outrigger workflow batch list shows the batches of the last seven days.";
    BATCH_LIMIT = "ERR_WORKFLOW_BATCH_LIMIT", "", 409, FailedPrecondition,
        "Wait for a batch to end, or cancel one; outrigger workflow batch list shows them.";
    BATCH_UNTAGGED = "ERR_WORKFLOW_BATCH_TAGS_NOT_READY", "", 409, FailedPrecondition,
        "Try again later, or give ids; tags are derived while the app has a worker and no runtime is older than 0.5.";
    BATCH = "ERR_WORKFLOW_BATCH", "", 500, Internal, "";
    WORKFLOW_START = "ERR_START_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_GET = "ERR_GET_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_PAUSE = "ERR_PAUSE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_RESUME = "ERR_RESUME_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_TERMINATE = "ERR_TERMINATE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_PURGE = "ERR_PURGE_WORKFLOW", "", 500, Internal, "";
    WORKFLOW_RAISE = "ERR_RAISE_EVENT_WORKFLOW", "", 500, Internal, "";
}
