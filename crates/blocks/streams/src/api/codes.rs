//! The error codes of event streams.

outrigger_server::catalogue! {
    VERSION = "ERR_STREAM_VERSION", "", 409, Aborted,
        "Read the stream again, and decide anew.";
    DUPLICATE_ID = "ERR_STREAM_DUPLICATE_ID", "", 409, AlreadyExists,
        "Give each event of a stream an id of its own, and repeat an append with the same events.";
    DELETED = "ERR_STREAM_DELETED", "", 410, FailedPrecondition,
        "Use another name: that of a deleted stream is not used again.";
    STORE = "ERR_STREAM", "", 500, Internal, "";
    BEHIND = "ERR_PROJECTION_BEHIND", "", 503, Unavailable,
        "Ask again, or see with outrigger stream progress why the projection does not get on.";
}
