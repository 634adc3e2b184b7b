//! References between schemas: reads a schema, and parses it together with those that it refers to.

use crate::{
    compatibility::Compatibility,
    error::SchemaError,
    formats::Parsed,
    tables::{Reference, SCHEMAS, SUBJECT_BYTES_MAX, Schema, VERSIONS},
};
use outrigger_keyspace::{Level, Space};
use std::collections::{BTreeMap, VecDeque};

/// The longest schema, in bytes.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// Most schemas that a schema may refer to, directly or indirectly.
const REFERENCES_MAX: usize = 100;

/// The schema with this `id`.
pub(crate) async fn read(space: &Space, id: u32) -> Result<Schema, SchemaError> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let found = snapshot.get(&SCHEMAS.key(&(id,))).await?;
    let schema = SCHEMAS.decode(found.ok_or(SchemaError::NoSchema)?.bytes)?;
    if schema.is_erased { Err(SchemaError::NoSchema) } else { Ok(schema) }
}

/// Parses a schema together with the schemas that it refers to, also if their versions are deleted: events that were
/// written with it stay readable. Of several references with one name the nearest counts.
pub(crate) async fn parse(space: &Space, schema: &Schema) -> Result<Parsed, SchemaError> {
    if schema.text.len() > TEXT_BYTES_MAX {
        let message =
            format!("it has {} bytes, and {TEXT_BYTES_MAX} are allowed", schema.text.len());
        return Err(SchemaError::Invalid(message));
    }
    let found = referenced(space, schema, |_| {}).await?;
    Parsed::parse(schema.kind(), &schema.text, &found).map_err(SchemaError::invalid)
}

/// Refuses a schema whose references, in another order, would give it a meaning that is incompatible in both directions.
pub(crate) async fn refuse_ambiguous(
    space: &Space,
    schema: &Schema,
    parsed: &Parsed,
) -> Result<(), SchemaError> {
    let found = referenced(space, schema, |_| {}).await?;
    let reversed = referenced(space, schema, <[_]>::reverse).await?;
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
    space: &Space,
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
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let row = snapshot.get(&VERSIONS.key(&reference.key())).await?;
        let version = VERSIONS.decode(row.ok_or_else(|| reference.missing())?.bytes)?;
        if version.is_erased {
            return Err(reference.missing());
        }

        let mut other = read(space, version.id).await?;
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
