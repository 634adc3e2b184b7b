//! The error codes of cryptography.

outrigger_server::catalogue! {
    CRYPTO_NOT_CONFIGURED = "ERR_CRYPTO_PROVIDERS_NOT_CONFIGURED", "", 500, Internal,
        "Add a component of type crypto.dapr.localstorage to the resources folder.";
    CRYPTO_NOT_FOUND = "ERR_CRYPTO_PROVIDER_NOT_FOUND", "", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    CRYPTO = "ERR_CRYPTO", "", 500, Internal, "";
}
