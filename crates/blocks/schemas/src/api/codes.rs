//! The error codes of the schema registry.

outrigger_server::catalogue! {
    SCHEMA_STORE = "ERR_SCHEMA_STORE", "", 503, Unavailable,
        "Ask again when the store answers; without a data folder there are no schemas.";
}
