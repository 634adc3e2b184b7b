//! [`UnconnectedStore`]: an external store in a dry run, if another program serves it.

use super::ExternalStore;
use crate::{
    change::Change,
    error::{ApplyError, GetError},
    item::{Item, Listing},
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::StoreFault;
use std::future::ready;

/// It has a location, and no data. To initialise the real store could create its table, or replace the settings of the running app.
#[derive(Debug)]
pub struct UnconnectedStore {
    location: Option<String>,
}

impl UnconnectedStore {
    /// One in place of the store with this [location](ExternalStore::location).
    #[must_use]
    pub fn new(location: Option<String>) -> Self {
        Self { location }
    }
}

fn unavailable<'a, T: Send + 'a, E: From<StoreFault> + Send + 'a>() -> BoxFuture<'a, Result<T, E>> {
    let fault = StoreFault::Unavailable("a dry run does not initialise this store".to_owned());
    Box::pin(ready(Err(fault.into())))
}

impl ExternalStore for UnconnectedStore {
    fn get_many<'a>(
        &'a self,
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        unavailable()
    }

    fn apply(&self, _: Vec<Change>, _: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        unavailable()
    }

    fn list<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a str>,
        _: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        unavailable()
    }

    fn can_list(&self) -> bool {
        false
    }

    fn location(&self) -> Option<&str> {
        self.location.as_deref()
    }

    /// Only the real store knows which it lacks, so no setting is refused for them.
    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG", "TRANSACTIONAL", "TTL"]
    }
}
