//! The error codes of transactions.

outrigger_server::catalogue! {
    ABORTED = "ERR_TRANSACTION_ABORTED", "", 409, Aborted,
        "No participant commits. To try again, use another id.";
    IN_PROGRESS = "ERR_TRANSACTION_IN_PROGRESS", "", 503, Unavailable,
        "Send the same request again, or ask for the transaction by its id.";
    MISMATCH = "ERR_TRANSACTION_MISMATCH", "", 422, InvalidArgument,
        "Give each transaction an id of its own.";
    UNKNOWN = "ERR_TRANSACTION_OUTCOME_UNKNOWN", "", 500, Unknown,
        "Ask for the transaction by its id when the store is back, or send the same request with that id. After a restore, an operator has to decide first.";
    NOT_FOUND = "ERR_TRANSACTION_NOT_FOUND", "", 404, NotFound,
        "A participant that is prepared for it aborts. A settled transaction is remembered for a day.";
    STORE = "ERR_TRANSACTION_STORE", "", 503, Unavailable,
        "This request has committed nothing. Send it again when the store is back.";
}
