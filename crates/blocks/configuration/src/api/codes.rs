//! The error codes of configuration and feature flags.

outrigger_server::catalogue! {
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
}
