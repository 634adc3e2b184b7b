//! Validates and upcasts payloads against a cache of parsed schemas. A topic without a schema costs one map lookup.

use crate::{
    error::SchemaError,
    formats::Parsed,
    last_known::LastKnown,
    registry::{Registry, current, lineage},
    senders::Senders,
    tables::{LEVELS, VERSIONS, Version},
    upcast::Step,
};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{KeyRange, StoreFault, Watch};
use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Most cached topics; beyond, the cache is cleared.
const CACHED_MAX: usize = 10_000;
/// The length of the prefix that Confluent's serializers write: a zero byte, and the schema id.
const FRAME_BYTES: usize = 5;
/// How long a lookup waits for the store: if the last known schemas can answer instead, and if not.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_WITHOUT_COPY: Duration = Duration::from_secs(5);

/// Checks payloads against the newest version of the subject `TOPIC-value`, where there is one.
pub struct Checker {
    stored: Subjects,
    /// Only for a store that can be away.
    last_known: Option<(LastKnown, Subjects)>,
    /// Whether [`Checker::may_upcast`] is filling the cache.
    is_filling: Arc<AtomicBool>,
    pub(crate) senders: Senders,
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
    subjects: HashMap<String, Option<Arc<Subject>>>,
}

/// The schemas of one topic, parsed.
#[derive(Debug)]
pub struct Subject {
    name: String,
    /// The newest version.
    version: u32,
    /// Its schema, or why that cannot be read; `None` for the subject of another namespace, of which only the steps are known.
    schema: Option<Result<Parsed, String>>,
    /// The ids of the schemas of all its versions.
    ids: Vec<u32>,
    /// The newest version and those that lead to it, newest first, each with its upcast step.
    steps: Vec<(u32, Option<Step>)>,
    /// The same versions, each with the time of its registration.
    registered: Vec<(u32, Wall)>,
}

impl Subject {
    /// The subject `name` with the versions `all`, which is not empty, and the `schema` of the newest.
    pub(crate) fn new(
        name: String,
        all: &[(u32, Version)],
        schema: Option<Result<Parsed, String>>,
    ) -> Result<Self, StoreFault> {
        let mut steps = Vec::new();
        for (number, Version { upcast, .. }) in lineage(all) {
            let step = (!upcast.is_empty()).then(|| Step::compile(upcast)).transpose();
            // It compiled when it was registered, so the failure is transient.
            let step = step.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
            steps.push((*number, step));
        }
        let version = steps.first().map_or(0, |(newest, _)| *newest);
        let ids = current(all).map(|(_, version)| version.id).collect();
        let registered =
            lineage(all).map(|(number, it)| (*number, Wall(it.registered_ms))).collect();
        Ok(Self { name, version, schema, ids, steps, registered })
    }

    /// The newest version.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Whether any version has an upcast step.
    #[must_use]
    pub fn upcasts(&self) -> bool {
        self.steps.iter().any(|(_, step)| step.is_some())
    }

    /// Validates a payload for publishing, as the `declared` version or else the newest. Returns that version; `None`
    /// for the output of a Confluent serializer, which names its schema itself.
    ///
    /// # Errors
    /// See [`Mismatch`].
    pub fn check(&self, payload: &[u8], declared: Option<&str>) -> Result<Option<u32>, Mismatch> {
        if let Some((&[0, a, b, c, d], _)) = payload.split_first_chunk::<FRAME_BYTES>() {
            let id = u32::from_be_bytes([a, b, c, d]);
            let unknown = || Mismatch::Id { subject: self.name.clone(), id };
            return self.ids.contains(&id).then_some(None).ok_or_else(unknown);
        }
        let version = declared.map_or(Some(self.version), |text| text.parse().ok());
        let version = version.filter(|version| self.steps.iter().any(|(one, _)| one == version));
        let version =
            version.ok_or_else(|| self.mismatch("it declares an unknown version".to_owned()))?;
        if self.upcast(payload, version)?.is_none() {
            self.validate(payload).map_err(|why| self.mismatch(why))?;
        }
        Ok(Some(version))
    }

    /// The version of a payload whose author was at work at the time `written`: the newest of that time that it fits, or else the
    /// first later one.
    #[must_use]
    pub fn version_of(&self, payload: &[u8], written: Wall) -> Option<u32> {
        let earlier = self.registered.iter().filter(|(_, time)| *time <= written);
        let later = self.registered.iter().rev().filter(|(_, time)| *time > written);
        earlier
            .chain(later)
            .map(|(version, _)| *version)
            .find(|it| self.check(payload, Some(&it.to_string())).is_ok())
    }

    /// Whether `payload` matches the newest version in Avro's JSON encoding, where a union names its branch:
    /// `{"string": "a"}`.
    #[must_use]
    pub fn allows_avro_json(&self, payload: &[u8]) -> bool {
        let Some(Ok(schema)) = &self.schema else { return false };
        serde_json::from_slice(payload).is_ok_and(|value| schema.allows_wrapped(&value))
    }

    /// Converts a payload of version `from` to the newest; `None` if no step lies between them.
    ///
    /// # Errors
    /// When a step fails, or the result does not match the newest version.
    pub fn upcast(&self, payload: &[u8], from: u32) -> Result<Option<Vec<u8>>, Mismatch> {
        let newer = self.steps.iter().rev().skip_while(|(version, _)| *version != from).skip(1);
        let mut result: Option<Vec<u8>> = None;
        for (version, step) in newer {
            let Some(step) = step else { continue };
            let failed =
                |why| self.mismatch(format!("the upcast to version {version} failed: {why}"));
            result = Some(step.apply(result.as_deref().unwrap_or(payload)).map_err(failed)?);
        }
        if let Some(Err(why)) = result.as_deref().map(|payload| self.validate(payload)) {
            return Err(self.mismatch(format!("after the upcast from version {from}: {why}")));
        }
        Ok(result)
    }

    fn validate(&self, payload: &[u8]) -> Result<(), String> {
        let Some(schema) = &self.schema else { return Ok(()) };
        let schema = schema.as_ref().map_err(|why| format!("it cannot be checked, since {why}"))?;
        let value = serde_json::from_slice(payload);
        schema.check(&value.map_err(|error| format!("it is not JSON: {error}"))?)
    }

    fn mismatch(&self, why: String) -> Mismatch {
        Mismatch::Payload { subject: self.name.clone(), version: self.version, why }
    }
}

/// The name of the subject that has the schemas of `topic`.
pub(crate) fn subject_of(topic: &str) -> String {
    format!("{topic}-value")
}

/// Why a payload cannot be published or upcast.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The payload does not match the schema.
    #[error("the payload does not match version {version} of the schema {subject}: {why}")]
    Payload {
        /// The subject of the topic.
        subject: String,
        /// Its newest version.
        version: u32,
        /// The validation error.
        why: String,
    },
    /// The payload names a schema that does not belong to the subject.
    #[error("the payload names the schema {id}, which is not one of {subject}")]
    Id {
        /// The subject of the topic.
        subject: String,
        /// The id in the payload.
        id: u32,
    },
    /// The store could not be read.
    #[error(transparent)]
    Store(StoreFault),
}

impl Checker {
    /// A checker for the schemas of `registry`.
    #[must_use]
    pub fn new(registry: Registry) -> Self {
        let last_known = registry.space.can_be_away().then(|| {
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

    /// The subject of `topic`, if it has one. While the store is away, the last known one.
    ///
    /// # Errors
    /// When the store cannot be read, and has never been.
    pub fn subject<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<Subject>>, Mismatch>> {
        Box::pin(async move { self.find(topic, None).await })
    }

    /// As [`Checker::subject`], for work that needs no store otherwise: fails rather than wait for one that is away.
    ///
    /// # Errors
    /// As [`Checker::subject`].
    pub fn subject_promptly<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<Subject>>, Mismatch>> {
        Box::pin(async move {
            self.find(topic, self.last_known.as_ref().map(|_| PATIENCE_WITHOUT_COPY)).await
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
        // The pause spares a store that is away, and must not keep it open.
        drop(self);
        if !is_cached {
            world.sleep(PATIENCE).await;
        }
        is_filling.store(false, Ordering::Relaxed);
    }

    async fn find(
        &self,
        topic: &str,
        patience_without_copy: Option<Duration>,
    ) -> Result<Option<Arc<Subject>>, Mismatch> {
        if let Ok(known) = self.stored.cached(topic) {
            return Ok(known);
        }
        let copy = self.last_known.as_ref().filter(|(copy, _)| copy.is_complete());
        let Some(patience) = copy.map(|_| PATIENCE).or(patience_without_copy) else {
            return self.stored.get(topic).await;
        };
        let read = self.registry().space.unless_away(patience, self.stored.get(topic)).await;
        match (read.unwrap_or_else(|why| Err(Mismatch::Store(why.into()))), copy) {
            (Err(Mismatch::Store(StoreFault::Unavailable(_))), Some((_, subjects))) => {
                subjects.get(topic).await
            }
            (read, _) => read,
        }
    }
}

impl Subjects {
    fn new(registry: Registry) -> Self {
        let start = VERSIONS.range(&()).start;
        let end = LEVELS.range(&()).start;
        let changes = registry.space.watch(KeyRange::new(start, end));
        let cache = SubjectCache { changes, generation: 0, subjects: HashMap::new() };
        Self { registry, cache: Mutex::new(cache) }
    }

    /// The cached subject of `topic`, or else the generation of the cache.
    fn cached(&self, topic: &str) -> Result<Option<Arc<Subject>>, u64> {
        let mut cache = self.cache();
        if cache.changes.changed().now_or_never().is_some() || cache.subjects.len() >= CACHED_MAX {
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
            let parsed =
                async { self.registry.parse(&self.registry.schema(newest.id).await?).await };
            let schema = match parsed.await {
                Err(fault @ SchemaError::Store(_)) => return Err(fault),
                // Another release may have accepted it. The topic has a schema all the same.
                parsed => parsed.map_err(|error| error.to_string()),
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
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checker")
    }
}
