//! The error codes of namespaces.

outrigger_server::catalogue! {
    STORE = "ERR_NAMESPACE", "", 503, Unavailable, "Try again when the store is reachable.";
}
