//! The error codes of rollouts.

outrigger_server::catalogue! {
    NOT_FOUND = "ERR_ROLLOUT_NOT_FOUND", "", 404, NotFound,
        "See them with outrigger rollout list. An app of another namespace is named as ID.NAMESPACE.";
    CONFLICT = "ERR_ROLLOUT_CONFLICT", "", 409, FailedPrecondition,
        "See it with outrigger rollout status.";
    STORE = "ERR_ROLLOUT", "", 500, Internal, "";
}
