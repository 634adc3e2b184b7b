//! The error codes of sagas.

outrigger_server::catalogue! {
    SAGA_NOT_FOUND = "ERR_SAGA_NOT_FOUND", "", 404, NotFound,
        "Check the name with outrigger saga list, and that the app is in the scopes of the document.";
    SAGA_STATE = "ERR_SAGA_STATE", "", 409, FailedPrecondition,
        "See with outrigger workflow show what the saga is doing.";
    SCHEDULE_NOT_FOUND = "ERR_SCHEDULE_NOT_FOUND", "", 404, NotFound,
        "Check the name with outrigger schedule list. For a job, use outrigger job.";
    SCHEDULE = "ERR_SCHEDULE", "", 500, Internal, "";
    SAGA = "ERR_SAGA", "", 500, Internal, "";
}
