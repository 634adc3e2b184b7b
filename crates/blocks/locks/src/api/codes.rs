//! The error codes of locks, sessions, barriers and groups.

outrigger_server::catalogue! {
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
}
