//! The error codes of secret stores.

outrigger_server::catalogue! {
    SECRET_STORES_NOT_CONFIGURED = "ERR_SECRET_STORES_NOT_CONFIGURED", "", 500, FailedPrecondition,
        "Add a secret store component to the resources folder.";
    SECRET_STORE_NOT_FOUND = "ERR_SECRET_STORE_NOT_FOUND", "", 401, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    SECRET_DENIED = "ERR_PERMISSION_DENIED", "", 403, PermissionDenied,
        "Allow the secret in the configuration's secrets.scopes.";
    SECRET_GET = "ERR_SECRET_GET", "", 500, Internal, "";
}
