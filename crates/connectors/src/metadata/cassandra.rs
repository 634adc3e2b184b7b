//! The keys of the Cassandra component.

use super::{Table, used};
use outrigger_resources::{MetadataKey, Support};

pub(super) const TABLES: &[Table] = &[Table {
    title: "State in Cassandra",
    types: "state.cassandra",
    keys: &[
        used("hosts port", "some of the nodes, and their port; 9042"),
        used("username password", "the login"),
        used("enableHostVerification", "`true` turns TLS on, with the system's authorities"),
        used("keyspace table", "`dapr` and `items` by default"),
        used("replicationFactor", "for a keyspace that does not exist yet; 1"),
        used("consistency", "the level of a request that names none; `All`"),
        used("localDatacenter", "the datacenter whose nodes are asked"),
        MetadataKey::new("protoVersion", Support::Needless, "version 4 is spoken"),
    ],
}];
