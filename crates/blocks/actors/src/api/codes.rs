//! The error codes of actors. Programs compare most of these messages, so those have no remedy appended.

outrigger_server::catalogue! {
    INVOKE = "ERR_ACTOR_INVOKE_METHOD", "", 500, Internal, "";
    STACK_DEPTH = "ERR_ACTOR_STACK_DEPTH", "", 500, ResourceExhausted, "";
    INSTANCE_MISSING = "ERR_ACTOR_INSTANCE_MISSING", "", 400, Internal, "";
    STATE_GET = "ERR_ACTOR_STATE_GET", "", 500, Internal, "";
    STATE_SAVE = "ERR_ACTOR_STATE_TRANSACTION_SAVE", "", 500, Internal, "";
    TYPE_RESERVED = "ERR_ACTOR_TYPE_RESERVED", "", 403, PermissionDenied, "";
    NOT_HOSTED = "ERR_ACTOR_REMINDER_NON_HOSTED", "", 403, PermissionDenied, "";
    REMINDER_CREATE = "ERR_ACTOR_REMINDER_CREATE", "", 500, Internal, "";
    REMINDER_GET = "ERR_ACTOR_REMINDER_GET", "", 500, Internal, "";
    REMINDER_DELETE = "ERR_ACTOR_REMINDER_DELETE", "", 500, Internal, "";
    REMINDER_NOT_FOUND = "ERR_ACTOR_REMINDER_NOT_FOUND", "", 404, NotFound, "";
    REMINDER_EXISTS = "ERR_ACTOR_REMINDER_ALREADY_EXISTS", "", 409, AlreadyExists, "";
    REMINDERS_TOO_MANY = "ERR_ACTOR_REMINDER_LIST_TOO_LARGE", "", 413, ResourceExhausted,
        "List the reminders in pages over HTTP, or with outrigger actor reminders.";
    TIMER_CREATE = "ERR_ACTOR_TIMER_CREATE", "", 500, Internal, "";
    TIMER_DELETE = "ERR_ACTOR_TIMER_DELETE", "", 500, Internal, "";
    LIST = "ERR_ACTOR_LIST", "", 500, Internal, "See whether the store answers.";
}
