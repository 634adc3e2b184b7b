//! The error codes of sharded stores.

outrigger_server::catalogue! {
    NOT_SHARDED = "ERR_SHARD_STORE_NOT_FOUND", "", 404, NotFound,
        "Name a component of the type state.sharded.";
    UNUSABLE = "ERR_SHARD_UNUSABLE", "", 503, Unavailable,
        "Check the components, and for an embedded shard the data folder. Only if the shard has lost data, outrigger shard accept goes on without that.";
    CHANGE = "ERR_SHARD_CHANGE", "", 400, InvalidArgument,
        "See the shards and pins with outrigger shard status.";
    BUSY = "ERR_SHARD_BUSY", "", 409, Aborted,
        "Wait for it with outrigger shard status --wait.";
    STORE = "ERR_SHARD", "", 500, Internal, "";
}
