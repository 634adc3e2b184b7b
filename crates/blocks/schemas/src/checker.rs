//! Validates and upcasts payloads against a cache of parsed schemas. A topic without a schema costs one map lookup.

use crate::{
    error::SchemaError,
    last_known::LastKnown,
    references,
    registry::{Registry, current},
    senders::{ReceivedTopics, Senders},
    subject::{Mismatch, Subject, subject_of},
    tables::{LEVELS, VERSIONS},
};
use foldhash::fast::RandomState;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{KeyRange, StoreFault, Watch};
use outrigger_server::Host;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Most cached topics; beyond, the cache is cleared.
const CACHED_MAX: usize = 10_000;
/// How long a lookup waits for the store: if the last known schemas can answer instead, and if not.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const READ_TIMEOUT_WITHOUT_COPY: Duration = Duration::from_secs(5);

/// Checks payloads against the newest version of the subject `TOPIC-value`, where there is one.
pub struct Checker {
    stored: Subjects,
    /// Only for a store that can be unavailable.
    last_known: Option<(LastKnown, Subjects)>,
    /// Whether [`Checker::may_upcast`] is filling the cache.
    is_filling: Arc<AtomicBool>,
    senders: Senders,
}

/// The subjects of a registry, parsed on first use.
struct Subjects {
    registry: Registry,
    cache: Mutex<SubjectCache>,
}

struct SubjectCache {
    changes: Watch,
    /// Incremented whenever the cache is cleared.
    generation: u64,
    subjects: HashMap<String, Option<Arc<Subject>>, RandomState>,
}

impl Checker {
    /// A checker for the schemas of `registry`.
    #[must_use]
    pub fn new(registry: Registry) -> Self {
        let last_known = registry.space.can_be_unavailable().then(|| {
            let copy = LastKnown::of(&registry.space);
            let subjects = Subjects::new(copy.registry.clone());
            (copy, subjects)
        });
        Self {
            stored: Subjects::new(registry),
            last_known,
            is_filling: Arc::default(),
            senders: Senders::default(),
        }
    }

    /// The registry that it reads.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.stored.registry
    }

    /// The subject of `topic`, if it has one. While the store is unavailable, the last known one.
    ///
    /// # Errors
    /// When the store cannot be read, and has never been.
    pub fn subject<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<Subject>>, Mismatch>> {
        Box::pin(async move { self.find(topic, None).await })
    }

    /// What [`Checker::subject`] would return, if that is cached. This spares the caller a future.
    #[must_use]
    pub fn cached_subject(&self, topic: &str) -> Option<Option<Arc<Subject>>> {
        self.stored.cached(topic).ok()
    }

    /// As [`Checker::subject`], for work that needs no store otherwise: fails rather than wait for one that is unavailable.
    ///
    /// # Errors
    /// As [`Checker::subject`].
    pub fn subject_promptly<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<Subject>>, Mismatch>> {
        Box::pin(async move {
            self.find(topic, self.last_known.as_ref().map(|_| READ_TIMEOUT_WITHOUT_COPY)).await
        })
    }

    /// Whether `topic` may have an upcast step, by the cache alone. For a topic that is not cached the answer is yes, and
    /// a task fills the cache for later calls.
    #[must_use]
    pub fn may_upcast(self: &Arc<Self>, topic: &str) -> bool {
        if let Ok(known) = self.stored.cached(topic) {
            return known.is_some_and(|subject| subject.upcasts());
        }
        if !self.is_filling.swap(true, Ordering::Relaxed) {
            let filling = Box::pin(Arc::clone(self).fill(topic.to_owned()));
            drop(self.registry().space.world().spawn("schemas of a topic", filling));
        }
        true
    }

    async fn fill(self: Arc<Self>, topic: String) {
        drop(self.subject_promptly(&topic).await);
        let is_cached = self.stored.cached(&topic).is_ok();
        let world = Arc::clone(self.registry().space.world());
        let is_filling = Arc::clone(&self.is_filling);
        // The pause spares a store that is unavailable, and must not keep it open.
        drop(self);
        if !is_cached {
            world.sleep(READ_TIMEOUT).await;
        }
        is_filling.store(false, Ordering::Relaxed);
    }

    async fn find(
        &self,
        topic: &str,
        timeout_without_copy: Option<Duration>,
    ) -> Result<Option<Arc<Subject>>, Mismatch> {
        if let Ok(known) = self.stored.cached(topic) {
            return Ok(known);
        }

        let copy = self.last_known.as_ref().filter(|(copy, _)| copy.is_complete());
        let Some(timeout) = copy.map(|_| READ_TIMEOUT).or(timeout_without_copy) else {
            return self.stored.get(topic).await;
        };
        let read = self.registry().space.unless_unavailable(timeout, self.stored.get(topic)).await;
        match (read.unwrap_or_else(|why| Err(Mismatch::Store(why.into()))), copy) {
            (Err(Mismatch::Store(StoreFault::Unavailable(_))), Some((_, subjects))) => {
                subjects.get(topic).await
            }
            (read, _) => read,
        }
    }

    /// Says where the schemas of received topics are. Only the first call counts.
    pub fn set_received_topics(&self, grants: Box<dyn ReceivedTopics>) {
        self.senders.set_grants(grants);
    }

    /// The subject of `topic` in the namespace `sender`, which is good only for upcasting. `None` if there is none.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn subject_of_sender<'a>(
        &'a self,
        sender: &'a str,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<Subject>>, Mismatch>> {
        Box::pin(async move { self.senders.subject(sender, topic).await.map_err(Mismatch::Store) })
    }

    /// The schemas of `host`, if there is a store for them.
    #[must_use]
    pub fn of(host: &Host) -> Option<&Arc<Self>> {
        host.part().get()
    }
}

impl Subjects {
    fn new(registry: Registry) -> Self {
        let start = VERSIONS.range(&()).start;
        let end = LEVELS.range(&()).start;
        let changes = registry.space.watch(KeyRange::new(start, end));
        let cache = SubjectCache { changes, generation: 0, subjects: HashMap::default() };
        Self { registry, cache: Mutex::new(cache) }
    }

    /// The cached subject of `topic`, or else the generation of the cache.
    fn cached(&self, topic: &str) -> Result<Option<Arc<Subject>>, u64> {
        let mut cache = self.cache();
        if cache.changes.has_changed() || cache.subjects.len() >= CACHED_MAX {
            cache.subjects.clear();
            cache.generation += 1;
        }
        cache.subjects.get(topic).cloned().ok_or(cache.generation)
    }

    async fn get(&self, topic: &str) -> Result<Option<Arc<Subject>>, Mismatch> {
        let generation = match self.cached(topic) {
            Ok(known) => return Ok(known),
            Err(generation) => generation,
        };
        let found = Box::pin(self.read(subject_of(topic))).await?;
        let mut cache = self.cache();
        // Do not cache a result that was read before a change.
        if cache.generation == generation {
            cache.subjects.insert(topic.to_owned(), found.clone());
        }
        Ok(found)
    }

    async fn read(&self, name: String) -> Result<Option<Arc<Subject>>, Mismatch> {
        let read = async {
            let all = self.registry.all(&name).await?;
            let (_, newest) = current(&all).last().ok_or(SchemaError::NoVersion)?;
            let parsed = async {
                references::parse(&self.registry.space, &self.registry.schema(newest.id).await?)
                    .await
            };
            let schema = match parsed.await {
                Err(fault @ SchemaError::Store(_)) => return Err(fault),
                // Another release may have accepted it. The topic has a schema all the same.
                parsed => parsed,
            };
            Ok(Subject::new(name, &all, Some(schema))?)
        };
        match read.await {
            Ok(subject) => Ok(Some(Arc::new(subject))),
            Err(SchemaError::NoSubject(_)) => Ok(None),
            Err(SchemaError::Store(fault)) => Err(Mismatch::Store(fault)),
            Err(other) => Err(Mismatch::Store(StoreFault::Unavailable(other.to_string()))),
        }
    }

    fn cache(&self) -> MutexGuard<'_, SubjectCache> {
        self.cache.lock()
    }
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checker")
    }
}
