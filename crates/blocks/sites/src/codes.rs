//! The error codes of replicated stores.

outrigger_server::catalogue! {
    NOT_REPLICATED = "ERR_SITE_STORE_NOT_FOUND", "", 404, NotFound,
        "Name a component of the type state.replicated.";
    BEHIND = "ERR_SITE_BEHIND", "", 503, Unavailable,
        "Ask again, or at the site that gave the context. If its writes were lost, go on without it; the answer may then be older than an earlier one.";
    CONTEXT = "ERR_SITE_CONTEXT", "", 400, InvalidArgument,
        "Send the header as a response of this store had it.";
    PASSIVE = "ERR_SITE_PASSIVE", "", 421, FailedPrecondition,
        "Write at the site that the message names, or run outrigger site promote here.";
    ROLLED_BACK = "ERR_SITE_ROLLED_BACK", "", 421, FailedPrecondition,
        "Write at another site, and run outrigger site reset at this one.";
    SIBLINGS = "ERR_SITE_SIBLINGS", "", 409, FailedPrecondition,
        "Read the siblings, and save their merged value with their etag.";
    NO_HAND_OVER = "ERR_SITE_NO_HAND_OVER", "", 504, DeadlineExceeded,
        "See outrigger site status. On a slow link the old writer may have stopped already, and this site takes over when its last writes have arrived. If it is lost, --force promotes without its last writes.";
    TOO_LARGE = "ERR_SITE_TOO_LARGE", "", 413, ResourceExhausted,
        "Split the write.";
    STORE = "ERR_SITE", "", 500, Internal, "";
}
