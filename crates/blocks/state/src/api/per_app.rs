//! What the block keeps in memory for one app. It is one part of the host, so a request looks it up once.

use super::{heat::Heat, pending::Marks};
use outrigger_server::Host;
use std::sync::OnceLock;

#[derive(Default)]
pub(crate) struct PerApp {
    pub(crate) heat: Heat,
    /// Set when the block is opened with a key space.
    pub(crate) marks: OnceLock<Marks>,
}

impl PerApp {
    pub(crate) fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }
}
