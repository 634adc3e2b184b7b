//! The error codes of bindings.

outrigger_server::catalogue! {
    OUTPUT_BINDING = "ERR_INVOKE_OUTPUT_BINDING", "", 500, Internal, "";
}
