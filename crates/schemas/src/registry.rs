//! The schema registry: subjects, their versions, and their compatibility levels.

use crate::{
    compatibility::Compatibility,
    formats::{Parsed, comparable},
    tables::{DIGESTS, Id, Kind, LEVELS, Level, Reference, SCHEMAS, Schema, VERSIONS, Version},
    upcast::{STEPS_MAX, Step},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{
    Direction, KeyRange, Level as Read, Page, Space, StoreFault, TransactError, Tx,
};
use outrigger_work::{Row, Scan};
use std::{collections::BTreeMap, fmt, time::Duration};
use xxhash_rust::xxh3::xxh3_128;

/// The longest schema, in bytes.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// The longest name of a subject.
const SUBJECT_BYTES_MAX: usize = 1024;
/// Most schemas that a schema may refer to, directly or indirectly.
const REFERENCES_MAX: usize = 100;
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// The schemas of a store. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    pub(crate) space: Space,
}

/// A schema that is to be registered or compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSchema {
    /// Its language.
    pub kind: Kind,
    /// Its text.
    pub text: String,
    /// The schemas that it refers to.
    pub references: Vec<Reference>,
    /// The step that converts payloads of the previous version. If a version has this schema already, its step is
    /// replaced; an empty string removes it.
    pub upcast: Option<String>,
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The subject.
    pub subject: String,
    /// Counted from 1.
    pub version: u32,
    /// The id of the schema, which is the same in all subjects that have it.
    pub id: u32,
    /// The schema.
    pub schema: Schema,
    /// See [`NewSchema::upcast`]; empty for none.
    pub upcast: String,
}

/// The error of an operation on a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The text is not a valid schema.
    #[error("the schema is not valid: {0}")]
    Invalid(String),
    /// The subject's name is empty or too long.
    #[error("the name of a subject has 1 to {SUBJECT_BYTES_MAX} bytes, not {0}")]
    Subject(usize),
    /// Data would become unreadable.
    #[error("the schema is not compatible with the versions of {subject}, which are {level}: {}", .why.join("; "))]
    Incompatible {
        /// The subject.
        subject: String,
        /// Its compatibility level.
        level: Compatibility,
        /// The incompatibilities.
        why: Vec<String>,
    },
    /// There is no such subject.
    #[error("there is no subject called {0:?}")]
    NoSubject(String),
    /// The subject has no such version.
    #[error("the subject has no such version")]
    NoVersion,
    /// There is no such schema.
    #[error("there is no such schema")]
    NoSchema,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for SchemaError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

impl Registry {
    /// The schemas in `space`.
    #[must_use]
    pub fn new(space: Space) -> Self {
        Self { space }
    }

    /// Adds a version to `subject` and returns the id of its schema. A schema that the subject has already keeps its
    /// version.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn register(&self, subject: &str, new: &NewSchema) -> Result<u32, SchemaError> {
        if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
            return Err(SchemaError::Subject(subject.len()));
        }
        let parsed = self.parse(&new.stored()).await?;
        let upcast = new.upcast.as_deref().unwrap_or_default().trim();
        if !upcast.is_empty() {
            Step::compile(upcast)?;
        }
        let digest = (new.digest(),);
        let refused = TransactError::Refused;
        let body = async |tx: Tx| {
            let known = tx.get(&DIGESTS, &digest).await?.map(|(Id { id }, _)| id);
            let all = versions(&tx.scan(&of(subject), usize::MAX, Direction::Forward).await?)?;
            let same = current(&all).find(|(_, version)| Some(version.id) == known);
            let steps = lineage(&all).filter(|one| !one.1.upcast.is_empty() && Some(*one) != same);
            if steps.count() >= STEPS_MAX && !upcast.is_empty() {
                let why = format!("a subject has at most {STEPS_MAX} upcast steps");
                return Err(refused(SchemaError::Invalid(why)));
            }
            let upcast = upcast.to_owned();
            if let Some((number, version)) = same {
                if new.upcast.is_some() && upcast != version.upcast {
                    let key = (subject.to_owned(), *number);
                    tx.put(&VERSIONS, &key, &Version { upcast, ..*version }, None);
                }
                return Ok(version.id);
            }
            let previous = current(&all).last().map_or(0, |(number, _)| *number);
            let current: Vec<u32> = current(&all).map(|(_, version)| version.id).collect();
            let level = self.level(subject).await.map_err(refused)?;
            let why = self.incompatibilities(&parsed, level, &current).await.map_err(refused)?;
            if !why.is_empty() {
                let subject = subject.to_owned();
                return Err(refused(SchemaError::Incompatible { subject, level, why }));
            }
            let last = tx.scan(&SCHEMAS.range(&()), 1, Direction::Backward).await?;
            let last = last.entries.first().map(|entry| SCHEMAS.decode_key(&entry.key));
            let next = last.transpose()?.map_or(1, |(id,)| id + 1);
            let id = known.unwrap_or(next);
            if known.is_none() {
                tx.put(&SCHEMAS, &(id,), &new.stored(), None);
                tx.put(&DIGESTS, &digest, &Id { id }, None);
            }
            let number = all.last().map_or(1, |(number, _)| number + 1);
            let version = Version { id, is_deleted: false, upcast, skipped: number - previous - 1 };
            tx.put(&VERSIONS, &(subject.to_owned(), number), &version, None);
            Ok(id)
        };
        let done = self.space.transact(self.commit_deadline(), body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// The incompatibilities of `new` as the next version of `subject`, compared only with `version` if one is named; empty
    /// if there are none.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn test(
        &self,
        subject: &str,
        version: Option<&str>,
        new: &NewSchema,
    ) -> Result<Vec<String>, SchemaError> {
        let parsed = self.parse(&new.stored()).await?;
        let ids = match version {
            Some(version) => vec![self.version(subject, version).await?.id],
            None => self.ids(subject).await?,
        };
        self.incompatibilities(&parsed, self.level(subject).await?, &ids).await
    }

    async fn incompatibilities(
        &self,
        new: &Parsed,
        level: Compatibility,
        earlier: &[u32],
    ) -> Result<Vec<String>, SchemaError> {
        let count = match level {
            Compatibility::None => 0,
            level if level.is_transitive() => earlier.len(),
            _ => 1,
        };
        let mut why = Vec::new();
        for id in earlier.iter().rev().take(count) {
            let old = self.parse(&self.schema(*id).await?).await?;
            why.extend(level.incompatibilities(new, &old));
        }
        Ok(why)
    }

    /// Parses a schema together with the schemas that it refers to.
    pub(crate) async fn parse(&self, schema: &Schema) -> Result<Parsed, SchemaError> {
        if schema.text.len() > TEXT_BYTES_MAX {
            let message =
                format!("it has {} bytes, and {TEXT_BYTES_MAX} are allowed", schema.text.len());
            return Err(SchemaError::Invalid(message));
        }
        let mut open = schema.references.clone();
        let mut found = BTreeMap::new();
        while let Some(Reference { name, subject, version }) = open.pop() {
            if found.contains_key(&name) {
                continue;
            }
            let missing = |error| match error {
                SchemaError::Store(_) => error,
                _ => SchemaError::Invalid(format!("{subject} has no version {version}")),
            };
            let other = self.version(&subject, &version.to_string()).await.map_err(missing)?;
            open.extend(other.schema.references);
            found.insert(name, other.schema.text);
            if found.len() > REFERENCES_MAX {
                let message = format!("it refers to more than {REFERENCES_MAX} others");
                return Err(SchemaError::Invalid(message));
            }
        }
        let found: Vec<_> = found.into_iter().collect();
        Parsed::parse(schema.kind(), &schema.text, &found).map_err(SchemaError::Invalid)
    }

    /// The schema with `id`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn schema(&self, id: u32) -> Result<Schema, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let found = snapshot.get(&SCHEMAS.key(&(id,))).await?;
        Ok(SCHEMAS.decode(found.ok_or(SchemaError::NoSchema)?.bytes)?)
    }

    /// The version of `subject` that has the schema `wanted`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn find(&self, subject: &str, wanted: &NewSchema) -> Result<Registered, SchemaError> {
        let all = self.all(subject).await?;
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let id = snapshot.get(&DIGESTS.key(&(wanted.digest(),))).await?;
        let Id { id } = DIGESTS.decode(id.ok_or(SchemaError::NoSchema)?.bytes)?;
        let found = current(&all).find(|(_, version)| version.id == id);
        let (number, _) = found.ok_or(SchemaError::NoSchema)?;
        self.version(subject, &number.to_string()).await
    }

    /// The version `wanted` of `subject`: a number, or `latest`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn version(&self, subject: &str, wanted: &str) -> Result<Registered, SchemaError> {
        let all = self.all(subject).await?;
        let number = wanted.parse::<u32>().ok();
        let is_wanted = |(one, _): &&(u32, Version)| match number {
            Some(number) => *one == number,
            None => wanted == "latest" || wanted == "-1",
        };
        let found = current(&all).filter(is_wanted).last();
        let (version, Version { id, upcast, .. }) = found.ok_or(SchemaError::NoVersion)?.clone();
        Ok(Registered {
            subject: subject.to_owned(),
            version,
            id,
            schema: self.schema(id).await?,
            upcast,
        })
    }

    /// The numbers of the versions of `subject`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn versions(&self, subject: &str) -> Result<Vec<u32>, SchemaError> {
        Ok(current(&self.all(subject).await?).map(|(number, _)| *number).collect())
    }

    /// The schema ids of the versions of `subject`.
    async fn ids(&self, subject: &str) -> Result<Vec<u32>, SchemaError> {
        Ok(current(&self.all(subject).await?).map(|(_, version)| version.id).collect())
    }

    /// All versions of `subject`, including deleted ones. Fails if it has no live version.
    pub(crate) async fn all(&self, subject: &str) -> Result<Vec<(u32, Version)>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let all = versions(&snapshot.scan(&of(subject), usize::MAX, Direction::Forward).await?)?;
        let exists = current(&all).next().is_some();
        exists.then_some(all).ok_or_else(|| SchemaError::NoSubject(subject.to_owned()))
    }

    /// Subject, version and schema id of every version that is not deleted.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(&self) -> Result<Vec<(String, u32, u32)>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let (mut scan, mut found) =
            (Scan::new(&*snapshot, &VERSIONS, VERSIONS.range(&())), Vec::new());
        while let Some(Row { key: (subject, number), value, .. }) = scan.next().await? {
            if !value.is_deleted {
                found.push((subject, number, value.id));
            }
        }
        Ok(found)
    }

    /// Deletes one version of `subject`, or all; returns their numbers. Their schemas stay readable by id.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<&str>,
    ) -> Result<Vec<u32>, SchemaError> {
        let only = match version {
            Some(version) => Some(self.version(subject, version).await?.version),
            None => None,
        };
        let body = async |tx: Tx| {
            let all = versions(&tx.scan(&of(subject), usize::MAX, Direction::Forward).await?)?;
            let gone = current(&all).filter(|(number, _)| only.is_none_or(|only| only == *number));
            let mut numbers = Vec::new();
            for (number, version) in gone {
                let version = Version { is_deleted: true, ..version.clone() };
                tx.put(&VERSIONS, &(subject.to_owned(), *number), &version, None);
                numbers.push(*number);
            }
            if numbers.is_empty() {
                return Err(TransactError::Refused(SchemaError::NoSubject(subject.to_owned())));
            }
            Ok(numbers)
        };
        let done = self.space.transact(self.commit_deadline(), body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// The compatibility level of `subject`: its own, else the global one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn level(&self, subject: &str) -> Result<Compatibility, SchemaError> {
        let own = self.own_level(subject).await?;
        let all = if own.is_none() { self.own_level("").await? } else { None };
        Ok(own.or(all).unwrap_or_default())
    }

    /// The level set for `subject` itself; the empty subject has the global one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn own_level(&self, subject: &str) -> Result<Option<Compatibility>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let Some(found) = snapshot.get(&LEVELS.key(&(subject.to_owned(),))).await? else {
            return Ok(None);
        };
        Ok(LEVELS.decode(found.bytes)?.name.parse().ok())
    }

    /// Sets the compatibility level of `subject`, or resets it to the global one. The empty subject has the global one.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn set_level(
        &self,
        subject: &str,
        level: Option<Compatibility>,
    ) -> Result<(), SchemaError> {
        let key = (subject.to_owned(),);
        let body = async |tx: Tx| {
            match level {
                Some(level) => tx.put(&LEVELS, &key, &Level { name: level.to_string() }, None),
                None => tx.delete(&LEVELS, &key),
            }
            Ok::<_, TransactError<SchemaError>>(())
        };
        self.space
            .transact(self.commit_deadline(), body)
            .await
            .map_err(TransactError::into_error)?;
        Ok(())
    }

    fn commit_deadline(&self) -> Deadline {
        Deadline::after(&**self.space.world(), COMMIT_WITHIN)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registry")
    }
}

impl NewSchema {
    fn stored(&self) -> Schema {
        let Self { kind, text, references, .. } = self.clone();
        Schema { kind: kind.into(), text, references }
    }

    /// A hash that identifies the schema, ignoring whitespace in JSON.
    fn digest(&self) -> Bytes {
        let mut text = format!("{:?}\0{}", self.kind, comparable(self.kind, &self.text));
        for Reference { name, subject, version } in &self.references {
            text.push_str(&format!("\0{name}\0{subject}\0{version}"));
        }
        Bytes::copy_from_slice(&xxh3_128(text.as_bytes()).to_be_bytes())
    }
}

fn of(subject: &str) -> KeyRange {
    VERSIONS.range(&(subject.to_owned(),))
}

fn versions(page: &Page) -> Result<Vec<(u32, Version)>, outrigger_keyspace::Corrupt> {
    let one = |entry: &outrigger_keyspace::Entry| {
        let (_, number) = VERSIONS.decode_key(&entry.key)?;
        Ok((number, VERSIONS.decode(entry.value.bytes.clone())?))
    };
    page.entries.iter().map(one).collect()
}

/// The versions that are not deleted.
pub(crate) fn current(all: &[(u32, Version)]) -> impl Iterator<Item = &(u32, Version)> {
    all.iter().filter(|(_, version)| !version.is_deleted)
}

/// The newest version, its previous one, and so on, including those that were deleted later.
pub(crate) fn lineage(all: &[(u32, Version)]) -> impl Iterator<Item = &(u32, Version)> {
    std::iter::successors(current(all).last(), |(number, version)| {
        let previous = number.checked_sub(version.skipped)?.checked_sub(1)?;
        all.get(all.binary_search_by_key(&previous, |(number, _)| *number).ok()?)
    })
}
