//! What the state stores can do, as the metadata API names it.

/// The capabilities of one Redis server and of PostgreSQL.
pub const TRANSACTIONAL: &[&str] = &["ETAG", "TRANSACTIONAL", "TTL"];
/// Those of a Redis Cluster.
pub const REDIS_CLUSTER: &[&str] = &["ETAG", "TTL"];
/// Those of Cassandra.
pub const CASSANDRA: &[&str] = &["TTL"];
