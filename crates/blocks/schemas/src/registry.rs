//! The schema registry: subjects, their versions, and their compatibility levels.

use crate::{
    compatibility::Compatibility,
    error::SchemaError,
    flatten_avro,
    formats::{Parsed, comparable, is_descriptor},
    references,
    tables::{
        DIGESTS, Id, Kind, LEVELS, Level, Reference, SCHEMAS, SUBJECT_BYTES_MAX, Schema, VERSIONS,
        Version,
    },
    upcast::{STEPS_MAX, Step},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, KeyRange, Level as Read, Space, TransactError, Tx};
use outrigger_work::{Row, Scan};
use std::{collections::BTreeSet, fmt, time::Duration};
use xxhash_rust::xxh3::xxh3_128;

/// How many ids are skipped for each gap in the store's revisions.
const IDS_SKIPPED: u32 = 100_000;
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
        let (new, parsed) = self.admit(new).await?;
        let upcast = new.upcast.as_deref().unwrap_or_default().trim();
        if !upcast.is_empty() {
            Step::compile(upcast)?;
        }

        let digest = (new.digest(),);
        let refused = TransactError::Refused;
        let body = async |tx: Tx| {
            let known = tx.get(&DIGESTS, &digest).await?.map(|(Id { id }, _)| id);
            let all = read(&tx, of(subject)).await?;
            let same = self.same(&all, known, &new, &parsed).await.map_err(refused)?;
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

            for reference in &new.references {
                // Read in the transaction, so that it cannot be deleted meanwhile.
                if tx.get(&VERSIONS, &reference.key()).await?.is_none_or(|(one, _)| one.is_deleted)
                {
                    return Err(refused(reference.missing()));
                }
            }

            let previous = current(&all).last().map_or(0, |(number, _)| *number);
            let current: Vec<u32> = current(&all).map(|(_, version)| version.id).collect();
            let level = self.level(subject).await.map_err(refused)?;
            let why = self.incompatibilities(&parsed, level, &current).await.map_err(refused)?;
            if !why.is_empty() {
                let subject = subject.to_owned();
                return Err(refused(SchemaError::Incompatible { subject, level, why }));
            }

            let id = known.unwrap_or(next_id(&tx).await?);
            if known.is_none() {
                tx.put(&SCHEMAS, &(id,), &new.stored(), None);
                tx.put(&DIGESTS, &digest, &Id { id }, None);
            }

            let number = all.last().map_or(1, |(number, _)| number + 1);
            let version = Version {
                id,
                upcast,
                skipped: number - previous - 1,
                registered_ms: self.space.now().0,
                ..Version::default()
            };
            tx.put(&VERSIONS, &(subject.to_owned(), number), &version, None);
            Ok(id)
        };
        let done = self.space.transact(self.commit_deadline(), body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// Parses a schema that a client has sent, and gives it the form in which it is stored: without a byte order mark,
    /// and Protobuf as source, unless that cannot express it.
    async fn admit(&self, new: &NewSchema) -> Result<(NewSchema, Parsed), SchemaError> {
        let mut text = new.text.trim_start_matches('\u{feff}').to_owned();
        if new.kind == Kind::Protobuf && !text.contains('\n') {
            // A comment would last to the end of a file whose lines end in carriage returns.
            text = text.replace('\r', "\n");
        }
        if text.trim().is_empty() {
            return Err(SchemaError::Invalid("it is empty".to_owned()));
        }

        let mut new = NewSchema { text, ..new.clone() };
        for reference in
            new.references.iter_mut().filter(|reference| reference.version == Reference::LATEST)
        {
            reference.version = self.version(&reference.subject, "latest").await?.version;
        }

        let parsed = references::parse(&self.space, &new.stored()).await?;
        references::refuse_ambiguous(&self.space, &new.stored(), &parsed).await?;
        let source = is_descriptor(&new.text).then(|| parsed.source()).flatten();
        let Some(text) = source else { return Ok((new, parsed)) };
        let source = NewSchema { text, ..new.clone() };
        match references::parse(&self.space, &source.stored()).await {
            Err(SchemaError::Invalid(_)) => Ok((new, parsed)),
            parsed => Ok((source, parsed?)),
        }
    }

    /// The one of `all` that has the schema `new`: the one with its id, which is `known`, or one that is only spelled
    /// otherwise. A serializer sends its own print of the Avro or Protobuf file that was registered.
    async fn same<'a>(
        &self,
        all: &'a [(u32, Version)],
        known: Option<u32>,
        new: &NewSchema,
        parsed: &Parsed,
    ) -> Result<Option<&'a (u32, Version)>, SchemaError> {
        let found = current(all).find(|(_, version)| Some(version.id) == known);
        if found.is_some() || new.kind == Kind::Json {
            return Ok(found);
        }

        let source = parsed.source();
        let flat = if new.kind == Kind::Avro { flatten_avro(&new.text, &[]).ok() } else { None };
        let references: BTreeSet<_> = new.references.iter().collect();
        for one in all.iter().rev().filter(|(_, version)| !version.is_deleted) {
            let other = self.schema(one.1.id).await?;
            if other.kind() != new.kind || references != other.references.iter().collect() {
                continue;
            }
            if new.kind == Kind::Avro {
                if flat.is_some() && flatten_avro(&other.text, &[]).ok() == flat {
                    return Ok(Some(one));
                }
                continue;
            }

            match references::parse(&self.space, &other).await {
                Ok(other) if source.is_some() && other.source() == source => return Ok(Some(one)),
                Ok(_) | Err(SchemaError::Invalid(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The incompatibilities of `new` as the next version of `subject`, compared only with `version` if one is named; empty
    /// if there are none, as for a subject without versions.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn test(
        &self,
        subject: &str,
        version: Option<&str>,
        new: &NewSchema,
    ) -> Result<Vec<String>, SchemaError> {
        let (_, parsed) = self.admit(new).await?;
        let all = self.history(subject).await?;
        let ids: Vec<u32> = match version.map(version_number).transpose()? {
            Some(Some(number)) => {
                let found = current(&all).find(|(one, _)| *one == number);
                vec![found.ok_or(SchemaError::NoVersion)?.1.id]
            }
            Some(None) => current(&all).last().iter().map(|(_, version)| version.id).collect(),
            None => current(&all).map(|(_, version)| version.id).collect(),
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
            match references::parse(&self.space, &self.schema(*id).await?).await {
                Err(SchemaError::Invalid(cause)) => {
                    why.push(format!("the old schema, with the id {id}, cannot be read: {cause}"));
                }
                old => why.extend(level.incompatibilities(new, &old?)),
            }
        }
        Ok(why)
    }

    /// The schema with `id`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn schema(&self, id: u32) -> Result<Schema, SchemaError> {
        references::read(&self.space, id).await
    }

    /// The version of `subject` that has the schema `wanted`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn find(&self, subject: &str, wanted: &NewSchema) -> Result<Registered, SchemaError> {
        let all = self.all(subject).await?;
        let (wanted, parsed) = self.admit(wanted).await?;
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let known = snapshot.get(&DIGESTS.key(&(wanted.digest(),))).await?;
        let known = known.map(|row| DIGESTS.decode(row.bytes)).transpose()?.map(|Id { id }| id);
        let found = self.same(&all, known, &wanted, &parsed).await?;
        let (number, _) = found.ok_or(SchemaError::NoSchema)?;
        self.version(subject, &number.to_string()).await
    }

    /// The version `wanted` of `subject`: a number, or `latest`.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn version(&self, subject: &str, wanted: &str) -> Result<Registered, SchemaError> {
        self.version_among(subject, wanted, &self.history(subject).await?).await
    }

    /// As [`Registry::version`], but a number may be that of a deleted version.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn version_even_deleted(
        &self,
        subject: &str,
        wanted: &str,
    ) -> Result<Registered, SchemaError> {
        let mut all = self.history(subject).await?;
        all.retain(|(_, version)| !version.is_erased);
        let exists = !all.is_empty();
        for (number, version) in &mut all {
            version.is_deleted &= wanted.parse() != Ok(*number);
        }
        match self.version_among(subject, wanted, &all).await {
            Err(SchemaError::NoSubject(_)) if exists => Err(SchemaError::NoVersion),
            found => found,
        }
    }

    async fn version_among(
        &self,
        subject: &str,
        wanted: &str,
        all: &[(u32, Version)],
    ) -> Result<Registered, SchemaError> {
        let number = version_number(wanted)?;
        if current(all).next().is_none() {
            return Err(SchemaError::NoSubject(subject.to_owned()));
        }

        let found =
            current(all).filter(|(one, _)| number.is_none_or(|number| number == *one)).last();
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

    /// All versions of `subject`, including deleted ones. Fails if it has no live version.
    pub(crate) async fn all(&self, subject: &str) -> Result<Vec<(u32, Version)>, SchemaError> {
        let all = self.history(subject).await?;
        let exists = current(&all).next().is_some();
        exists.then_some(all).ok_or_else(|| SchemaError::NoSubject(subject.to_owned()))
    }

    async fn history(&self, subject: &str) -> Result<Vec<(u32, Version)>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &VERSIONS, of(subject));
        let mut all = Vec::new();
        while let Some(Row { key: (_, number), value, .. }) = scan.next().await? {
            all.push((number, value));
        }
        Ok(all)
    }

    /// Subject, version and schema id of every version that is not deleted.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(&self) -> Result<Vec<(String, u32, u32)>, SchemaError> {
        self.list_with(false).await
    }

    /// As [`Registry::list`]; with `deleted`, also the versions that are deleted, but not permanently.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list_with(&self, deleted: bool) -> Result<Vec<(String, u32, u32)>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &VERSIONS, VERSIONS.range(&()));
        let mut found = Vec::new();
        while let Some(Row { key: (subject, number), value, .. }) = scan.next().await? {
            if (deleted && !value.is_erased) || !value.is_deleted {
                found.push((subject, number, value.id));
            }
        }
        Ok(found)
    }

    pub(crate) fn commit_deadline(&self) -> Deadline {
        Deadline::after(&**self.space.world(), COMMIT_WITHIN)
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

    /// `schema` in the form that serializers ask for as `serialized`: Protobuf as a descriptor in Base64, others as they are.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn serialized(&self, schema: Schema) -> Result<Schema, SchemaError> {
        if schema.kind() != Kind::Protobuf {
            return Ok(schema);
        }
        let serialized = references::parse(&self.space, &schema).await?.serialized();
        Ok(Schema { text: serialized.unwrap_or(schema.text), ..schema })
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
        Schema { kind: kind.into(), text, references, is_erased: false }
    }

    /// A hash that identifies the schema, ignoring whitespace in JSON.
    pub(crate) fn digest(&self) -> Bytes {
        let mut text = format!("{:?}\0{}", self.kind, comparable(self.kind, &self.text));
        for Reference { name, subject, version } in &self.references {
            text.push_str(&format!("\0{name}\0{subject}\0{version}"));
        }
        Bytes::copy_from_slice(&xxh3_128(text.as_bytes()).to_be_bytes())
    }
}

/// The id for a new schema. It passes those that the store may have lost, since they live on in messages and in the caches of
/// clients.
async fn next_id(tx: &Tx) -> Result<u32, TransactError<SchemaError>> {
    let last = tx.scan(&SCHEMAS.range(&()), 1, Direction::Backward).await?;
    let last = last.entries.first().map(|entry| SCHEMAS.decode_key(&entry.key));
    let skipped = u32::try_from(tx.gaps_since(0)).unwrap_or(u32::MAX).saturating_mul(IDS_SKIPPED);
    // Clients read an id as a signed number of 32 bits.
    Ok(last.transpose()?.map_or(0, |(id,)| id).max(skipped.min(1 << 30)) + 1)
}

/// The number of the version that `text` names; `None` for the latest.
pub(crate) fn version_number(text: &str) -> Result<Option<u32>, SchemaError> {
    match text.trim().parse::<i32>() {
        Ok(number @ 1..) => Ok(Some(number.unsigned_abs())),
        Ok(-1) => Ok(None),
        _ if text.trim().eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(SchemaError::InvalidVersion),
    }
}

pub(crate) fn of(subject: &str) -> KeyRange {
    VERSIONS.range(&(subject.to_owned(),))
}

/// The versions in `range`, with their numbers. The commit fails if any of them changes.
pub(crate) async fn read(
    tx: &Tx,
    mut range: KeyRange,
) -> Result<Vec<(u32, Version)>, TransactError<SchemaError>> {
    let mut all = Vec::new();
    loop {
        let page = tx.scan(&range, usize::MAX, Direction::Forward).await?;
        for entry in &page.entries {
            let (_, number) = VERSIONS.decode_key(&entry.key)?;
            all.push((number, VERSIONS.decode(entry.value.bytes.clone())?));
        }
        match page.entries.last() {
            Some(last) if page.more => range = range.after(&last.key),
            _ => return Ok(all),
        }
    }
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
