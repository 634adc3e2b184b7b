//! The upcast steps of the namespaces that send events to this one by a grant.
//!
//! The version of such an event counts in its sender's registry. A grant opens only the versions of its topic's subject there, which have
//! the steps. The texts of the schemas stay closed, so the result of a step is not validated.

use crate::{
    Registry, SchemaError, Subject,
    subject::subject_of,
    tables::{VERSIONS, Version},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{KeyRange, Space, StoreFault};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

/// Most compiled subjects; beyond, they are dropped.
const COMPILED_MAX: usize = 2_000;

/// Knows which topics this namespace receives from others.
pub trait ReceivedTopics: Send + Sync + 'static {
    /// The range of the namespace `sender`, which has sent events of `topic` to this one; `None` if it was deleted.
    fn range_of<'a>(
        &'a self,
        sender: &'a str,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Space>, StoreFault>>;
}

/// The keys in a sender's range that a receiver of `topic` reads.
#[must_use]
pub fn read_by_receivers(topic: &str) -> KeyRange {
    VERSIONS.range(&(subject_of(topic),))
}

#[derive(Default)]
pub(crate) struct Senders {
    grants: OnceLock<Box<dyn ReceivedTopics>>,
    /// By sender and topic.
    compiled: Mutex<HashMap<(String, String), Compiled>>,
}

/// A subject, and the rows that it was made of.
struct Compiled {
    versions: Vec<(u32, Version)>,
    subject: Arc<Subject>,
}

impl Senders {
    /// Only the first call counts.
    pub(crate) fn set_grants(&self, grants: Box<dyn ReceivedTopics>) {
        self.grants.get_or_init(|| grants);
    }

    /// The rows are read each time: a watch would stay silent if it began before the store's node had heard of the grant.
    pub(crate) async fn subject(
        &self,
        sender: &str,
        topic: &str,
    ) -> Result<Option<Arc<Subject>>, StoreFault> {
        let Some(grants) = self.grants.get() else { return Ok(None) };
        let Some(range) = grants.range_of(sender, topic).await? else { return Ok(None) };
        let name = subject_of(topic);
        let versions = match Registry::new(range).all(&name).await {
            Ok(versions) => versions,
            Err(SchemaError::NoSubject(_)) => return Ok(None),
            Err(SchemaError::Store(fault)) => return Err(fault),
            Err(other) => return Err(StoreFault::Unavailable(other.to_string())),
        };

        let key = (sender.to_owned(), topic.to_owned());
        let mut compiled = self.compiled.lock();
        if let Some(known) = compiled.get(&key).filter(|known| known.versions == versions) {
            return Ok(Some(Arc::clone(&known.subject)));
        }

        let subject = Arc::new(Subject::new(name, &versions, None)?);
        if compiled.len() >= COMPILED_MAX {
            compiled.clear();
        }
        compiled.insert(key, Compiled { versions, subject: Arc::clone(&subject) });
        Ok(Some(subject))
    }
}
