//! The error codes of sharded stores.

outrigger_server::catalogue! {
    NOT_SHARDED = "ERR_SHARD_STORE_NOT_FOUND", "", 404, NotFound,
        "Name a component of the type state.sharded.";
    UNUSABLE = "ERR_SHARD_UNUSABLE", "", 503, Unavailable,
        "Correct the components, or the data folder of an embedded shard, as the message says. Only if a shard has lost data for good: outrigger shard accept goes on without that.";
    CHANGE = "ERR_SHARD_CHANGE", "", 400, InvalidArgument,
        "See the shards and pins with outrigger shard status.";
    BUSY = "ERR_SHARD_BUSY", "", 409, Aborted,
        "Wait for it with outrigger shard status --wait.";
    STORE = "ERR_SHARD", "", 500, Internal, "";
}
