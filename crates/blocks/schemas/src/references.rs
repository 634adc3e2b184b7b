//! References between schemas: parsing a schema with those that it refers to, and finding those that refer to a version.

use crate::{
    compatibility::Compatibility,
    error::SchemaError,
    formats::Parsed,
    registry::{Registry, SUBJECT_BYTES_MAX},
    tables::{Kind, Reference, SCHEMAS, Schema, VERSIONS},
};
use outrigger_keyspace::Level;
use outrigger_work::{Row, Scan};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The longest schema, in bytes.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// Most schemas that a schema may refer to, directly or indirectly.
const REFERENCES_MAX: usize = 100;

impl Registry {
    /// Parses a schema together with the schemas that it refers to, also if their versions are deleted: events that were
    /// written with it stay readable. Of several references with one name the nearest counts.
    pub(crate) async fn parse(&self, schema: &Schema) -> Result<Parsed, SchemaError> {
        if schema.text.len() > TEXT_BYTES_MAX {
            let message =
                format!("it has {} bytes, and {TEXT_BYTES_MAX} are allowed", schema.text.len());
            return Err(SchemaError::Invalid(message));
        }
        let found = self.referenced(schema, |_| {}).await?;
        Parsed::parse(schema.kind(), &schema.text, &found).map_err(SchemaError::Invalid)
    }

    /// Refuses a schema whose references, in another order, would give it a meaning that is incompatible in both directions.
    pub(crate) async fn refuse_ambiguous(
        &self,
        schema: &Schema,
        parsed: &Parsed,
    ) -> Result<(), SchemaError> {
        let found = self.referenced(schema, |_| {}).await?;
        let reversed = self.referenced(schema, <[_]>::reverse).await?;
        let Some((name, _)) = reversed.iter().find(|one| !found.contains(one)) else {
            return Ok(());
        };
        let Ok(other) = Parsed::parse(schema.kind(), &schema.text, &reversed) else {
            return Ok(());
        };
        let levels = [Compatibility::Backward, Compatibility::Forward];
        if levels.iter().any(|level| level.incompatibilities(parsed, &other).is_empty()) {
            return Ok(());
        }
        Err(SchemaError::Invalid(format!(
            "its references lead to incompatible schemas named {name}: move them to one version, or rename one"
        )))
    }

    /// The names and texts of the schemas that `schema` refers to, when each list of references is put in `order`.
    async fn referenced(
        &self,
        schema: &Schema,
        order: fn(&mut [Reference]),
    ) -> Result<Vec<(String, String)>, SchemaError> {
        let mut open = VecDeque::from(schema.references.clone());
        order(open.make_contiguous());
        let mut found = BTreeMap::new();
        while let Some(reference) = open.pop_front() {
            if found.contains_key(&reference.name) {
                continue;
            }
            if reference.subject.len() > SUBJECT_BYTES_MAX {
                return Err(SchemaError::Subject(reference.subject.len()));
            }
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let row = snapshot.get(&VERSIONS.key(&reference.key())).await?;
            let version = VERSIONS.decode(row.ok_or_else(|| reference.missing())?.bytes)?;
            if version.is_erased {
                return Err(reference.missing());
            }
            let mut other = self.schema(version.id).await?;
            order(&mut other.references);
            open.extend(other.references);
            found.insert(reference.name, other.text);
            if found.len() > REFERENCES_MAX {
                let message = format!("it refers to more than {REFERENCES_MAX} others");
                return Err(SchemaError::Invalid(message));
            }
        }
        Ok(found.into_iter().collect())
    }

    /// `schema` in the form that serializers ask for as `serialized`: Protobuf as a descriptor in Base64, others as they are.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn serialized(&self, schema: Schema) -> Result<Schema, SchemaError> {
        if schema.kind() != Kind::Protobuf {
            return Ok(schema);
        }
        let serialized = self.parse(&schema).await?.serialized();
        Ok(Schema { text: serialized.unwrap_or(schema.text), ..schema })
    }

    /// Subject, version and schema id of every version that refers to one of the `versions` of `subject`; with
    /// `deleted`, also of those that are deleted, but not permanently.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn referrers(
        &self,
        subject: &str,
        versions: &[u32],
        deleted: bool,
    ) -> Result<Vec<(String, u32, u32)>, SchemaError> {
        let mut all = self.list_with(deleted).await?;
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &SCHEMAS, SCHEMAS.range(&()));
        let is_meant = |one: &Reference| one.subject == subject && versions.contains(&one.version);
        let mut ids = BTreeSet::new();
        while let Some(Row { key: (id,), value, .. }) = scan.next().await? {
            if value.references.iter().any(is_meant) {
                ids.insert(id);
            }
        }
        all.retain(|(.., id)| ids.contains(id));
        Ok(all)
    }
}

impl Reference {
    /// The version that stands for the newest one when the schema is registered.
    pub(crate) const LATEST: u32 = u32::MAX;

    /// The key of the version that it refers to.
    pub(crate) fn key(&self) -> (String, u32) {
        (self.subject.clone(), self.version)
    }

    pub(crate) fn missing(&self) -> SchemaError {
        let Self { name, subject, version } = self;
        SchemaError::Invalid(format!("it refers to {name}, but {subject} has no version {version}"))
    }
}
