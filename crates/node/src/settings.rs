//! An alias of [`outrigger_settings`].

pub use outrigger_settings::{
    Entry, Environment, Layers, Origin, app, catalogue, cluster, data_dir, feed, flags,
    read_environment, row, secrets,
};

/// An alias of [`outrigger_settings::node`].
pub mod node {
    pub use crate::left_out::without_postgres;
    pub use outrigger_settings::node::{
        ComponentsMode, DataLocation, NodeSettings, StoreDatabase, StoreHost, authority_at,
    };
}
