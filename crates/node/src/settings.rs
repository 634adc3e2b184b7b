//! An alias of [`outrigger_settings`].

pub use outrigger_settings::*;

/// An alias of [`outrigger_settings::node`].
pub mod node {
    pub use crate::left_out::without_postgres;
    pub use outrigger_settings::node::*;
}
