//! [`ConfigurationComponent`]: a configuration store among the components of an app.

use crate::{AnyStore, flags::Flags};
use outrigger_server::Component;
use std::sync::Arc;

/// A configuration store.
#[derive(Debug)]
pub struct ConfigurationComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The backing store.
    pub store: AnyStore,
    /// Its feature flags. They are kept in the embedded store, even if the values are external.
    pub flags: Arc<Flags>,
}

impl Component for ConfigurationComponent {
    /// Keeps the cached flags and values, so that they stay available while the store is not.
    fn keep(&mut self, old: &Self) {
        if old.flags.is_same(&self.flags) {
            self.flags = Arc::clone(&old.flags);
            if old.store.is_same(&self.store) {
                self.store = old.store.clone();
            }
        }
    }
}
