//! An alias of [`outrigger_settings`].

pub use outrigger_settings::{
    Entry, Environment, Layers, Origin, app, catalogue, cluster, data_dir, flags, read_environment,
    row,
};

/// An alias of [`outrigger_settings::node`].
pub mod node {
    pub use crate::left_out::without_postgres;
    pub use outrigger_settings::node::{
        ComponentsMode, DataLocation, NodeSettings, StoreDatabase, StoreHost, authority_at,
    };
}
