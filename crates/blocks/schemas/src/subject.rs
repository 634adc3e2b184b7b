//! [`Subject`]: the parsed schemas of one topic, which check and upcast its payloads.

use crate::{
    SchemaError,
    formats::{InvalidValue, Parsed},
    registry::{current, lineage},
    tables::Version,
    upcast::Step,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::StoreFault;

/// The length of the prefix that Confluent's serializers write: a zero byte, and the schema id.
const FRAME_BYTES: usize = 5;

/// The schemas of one topic, parsed.
#[derive(Debug)]
pub struct Subject {
    name: String,
    /// The newest version.
    version: u32,
    /// Its schema, or why that cannot be read; `None` for the subject of another namespace, of which only the steps are known.
    schema: Option<Result<Parsed, SchemaError>>,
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
        schema: Option<Result<Parsed, SchemaError>>,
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
            lineage(all).map(|(number, version)| (*number, Wall(version.registered_ms))).collect();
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
            if !self.ids.contains(&id) {
                return Err(Mismatch::Id { subject: self.name.clone(), id });
            }
            return Ok(None);
        }

        let version = declared.map_or(Some(self.version), |text| text.parse().ok());
        let version = version.filter(|version| self.steps.iter().any(|(one, _)| one == version));
        let version =
            version.ok_or_else(|| self.mismatch("it declares an unknown version".to_owned()))?;
        if self.upcast(payload, version)?.is_none() {
            self.validate(payload).map_err(|why| self.mismatch(why.to_string()))?;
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
            .find(|version| self.check(payload, Some(&version.to_string())).is_ok())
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

    fn validate(&self, payload: &[u8]) -> Result<(), InvalidPayload> {
        let Some(schema) = &self.schema else { return Ok(()) };
        let schema = schema.as_ref().map_err(|cause| InvalidPayload::NoSchema(cause.clone()))?;
        let value = serde_json::from_slice(payload)?;
        Ok(schema.check(&value)?)
    }

    fn mismatch(&self, why: String) -> Mismatch {
        Mismatch::Payload { subject: self.name.clone(), version: self.version, why }
    }
}

/// Why a payload does not pass for one of the newest version.
#[derive(Debug, thiserror::Error)]
enum InvalidPayload {
    #[error("it cannot be checked, since {0}")]
    NoSchema(SchemaError),
    #[error("it is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error(transparent)]
    Value(#[from] InvalidValue),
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
