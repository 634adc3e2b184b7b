//! The error codes of state stores.

outrigger_server::catalogue! {
    STATE_STORE_NOT_FOUND = "ERR_STATE_STORE_NOT_FOUND", "DAPR_STATE_NOT_FOUND", 400, InvalidArgument,
        "Check the name against the components loaded (GET /v1.0/metadata).";
    STATE_STORE_NOT_CONFIGURED = "ERR_STATE_STORE_NOT_CONFIGURED", "DAPR_STATE_NOT_CONFIGURED", 500, FailedPrecondition,
        "Add a state store component to the resources folder.";
    STATE_ILLEGAL_KEY = "ERR_MALFORMED_REQUEST", "DAPR_STATE_ILLEGAL_KEY", 400, InvalidArgument,
        "Use a key that is not empty, has no || in it and is not too long.";
    STATE_NO_QUERIES = "ERR_STATE_STORE_NOT_SUPPORTED", "DAPR_STATE_QUERYING_NOT_SUPPORTED", 500, Internal,
        "Read by key. This store cannot list its keys, and has no queries of its own or is encrypted.";
    STATE_UNSUPPORTED = "ERR_STATE_NOT_SUPPORTED", "", 400, FailedPrecondition,
        "Leave out what the message names, or use a store that has it.";
    STATE_QUERY = "ERR_STATE_QUERY", "", 500, Internal, "";
    STATE_QUERY_FAILED = "ERR_STATE_QUERY", "DAPR_STATE_QUERY_FAILED", 500, Internal, "";
    STATE_QUERY_TOO_LARGE = "ERR_STATE_QUERY_TOO_LARGE", "", 400, ResourceExhausted,
        "Have an index serve it, narrow it with the metadata prefix, page through it unsorted with the metadata partial=true, or keep a projection.";
    STATE_INTERRUPTED = "ERR_STATE_LISTING_INTERRUPTED", "", 409, Aborted,
        "Begin the listing or the query again.";
    STATE_NO_TRANSACTIONS = "ERR_STATE_STORE_NOT_SUPPORTED", "DAPR_STATE_TRANSACTIONS_NOT_SUPPORTED", 500, Unimplemented,
        "Save the keys one by one, or use a store that has transactions.";
    STATE_TOO_MANY_OPERATIONS = "ERR_STATE_STORE_TOO_MANY_TRANSACTIONS", "DAPR_STATE_TOO_MANY_TRANSACTIONS", 400, InvalidArgument,
        "Split the transaction.";
    STATE_GET = "ERR_STATE_GET", "", 500, Internal, "";
    STATE_SAVE = "ERR_STATE_SAVE", "", 500, Internal, "";
    STATE_DELETE = "ERR_STATE_DELETE", "", 500, Internal, "";
    STATE_BULK_GET = "ERR_STATE_BULK_GET", "", 500, Internal, "";
    STATE_BULK_DELETE = "ERR_STATE_BULK_DELETE", "", 500, Internal, "";
    STATE_TRANSACTION = "ERR_STATE_TRANSACTION", "", 500, Internal, "";
    STATE_OPERATION = "ERR_NOT_SUPPORTED_STATE_OPERATION", "", 400, InvalidArgument,
        "Use upsert or delete.";
    STATE_FENCED = "ERR_STATE_FENCED", "", 412, FailedPrecondition,
        "Take the lock (or wait for the slot) again, and read what it protects again before writing.";
    STATE_PENDING = "ERR_STATE_PENDING", "", 409, Aborted,
        "Try again when the saga has ended, or send the metadata onPending=wait or onPending=proceed.";
    STATE_DECRYPT = "ERR_STATE_DECRYPT", "", 500, FailedPrecondition,
        "Give the component that key as primaryEncryptionKey or secondaryEncryptionKey.";
    STATE_KEYS_MISSING = "ERR_STATE_ENCRYPTION_KEY_MISSING", "", 500, FailedPrecondition,
        "Give the component its primaryEncryptionKey. To store unencrypted values on purpose, set allowUnencrypted to true.";
    STATE_ENCRYPT = "ERR_STATE_ENCRYPT", "", 400, InvalidArgument,
        "Give the component a primaryEncryptionKey.";
}
