//! Values in Avro with their schemas in a registry that speaks Confluent's protocol.
//!
//! A value is a zero byte, the schema's id (4 bytes, big-endian) and the Avro datum. Apps see JSON; `null` is a tombstone.

use super::{
    avro::{AvroError, Codec, JsonForm},
    avro_decimal::Decimals,
    options::time,
    original::{Original, TOMBSTONE, note_value},
};
use crate::{
    ConnectorContext,
    json_service::{JsonService, path},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{StatusCode, header::AUTHORIZATION};
use outrigger_events::{PublishError, Received};
use outrigger_kernel::{BoxFuture, Mono};
use outrigger_resources::{Issue, Settings};
use quick_cache::sync::Cache;
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    sync::{Arc, Once},
    time::Duration,
};

/// Metadata of a publish or a subscription: how values are encoded.
pub(super) const SCHEMA_TYPE: &str = "valueSchemaType";
/// Metadata of a publish: the version of the subject that its payload has.
pub(super) const SCHEMA_VERSION: &str = "outriggerschema";
/// Where a runtime serves its own registry.
const OUR_PATH: &str = "/v1.0-alpha1/schema-registry";
/// Capacity of the schema cache.
const CACHED_MAX: usize = 1_000;
/// How long an id may be unknown to a registry that lags behind its leader, or is starting.
const LAG_MAX: Duration = Duration::from_secs(30);
/// The most schemas that one may refer to, directly or not.
const REFERENCES_MAX: usize = 200;
/// The age from which the cached latest schema is fetched again for a value that may well have an earlier version.
const REFETCH_AFTER: Duration = Duration::from_secs(1);
/// How many versions before the latest one are [recent](Versions::Recent).
const RECENT_MAX: usize = 50;
/// The registry's error codes for an unknown subject, version and schema.
const NOT_FOUND: [u32; 3] = [40_401, 40_402, 40_403];
const DECIMALS_WARNING: &str = r#"has a schema with decimals, which count as bytes, so "12" would be another amount: set avroDecimals to number, string or bytes"#;

/// A client of a schema registry.
pub(super) struct Registry {
    service: JsonService,
    authorization: String,
    form: JsonForm,
    /// The warning about decimals, which a component without `avroDecimals` logs once.
    decimals_warning: Option<Once>,
    /// Whether it is that of a runtime, whose version numbers events are marked with.
    is_ours: bool,
    /// How long the latest version of a subject is cached.
    latest_ttl: Duration,
    /// Keyed by request path, each with the time when the registry was last asked for it.
    cache: Cache<String, (Arc<CachedSchema>, Mono)>,
    missing: MissingIds,
    context: ConnectorContext,
}

/// The versions of its subject that a value may have, besides one that it declares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Versions {
    Latest,
    /// Also earlier ones, for a value that was accepted when one of them was the latest.
    Recent,
}

/// Why the registry has given no schema.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoSchema {
    #[error("{0}")]
    Missing(String),
    #[error("{0}")]
    Unusable(String),
    #[error("{0}")]
    Unavailable(String),
}

/// Why a value cannot be read, however often that is tried.
#[derive(Debug, thiserror::Error)]
enum Damage {
    #[error("it does not begin with the id of a schema")]
    NoId,
    #[error(transparent)]
    Schema(NoSchema),
    #[error(transparent)]
    Datum(AvroError),
}

impl From<NoSchema> for PublishError {
    fn from(error: NoSchema) -> Self {
        match error {
            NoSchema::Missing(why) | NoSchema::Unusable(why) => Self::Invalid(why),
            NoSchema::Unavailable(why) => Self::Unavailable(why),
        }
    }
}

/// The ids that the registry has not known, and since when.
struct MissingIds(Cache<u32, Mono>);

impl MissingIds {
    /// Notes that `id` is missing, and returns whether it is still worth a wait. Each id is waited for once.
    fn is_recent(&self, id: u32, now: Mono) -> bool {
        let since = self.0.get(&id).unwrap_or(now);
        self.0.insert(id, since);
        now.since(since) < LAG_MAX
    }
}

struct CachedSchema {
    id: u32,
    /// Its number in its subject; 0 if it was fetched by its id.
    version: u32,
    codec: Codec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SchemaResponse {
    id: u32,
    version: u32,
    schema: String,
    references: Option<Vec<Reference>>,
    error_code: u32,
}

#[derive(Deserialize)]
struct Reference {
    subject: String,
    version: i32,
}

impl Registry {
    /// The registry that a component names, if any.
    pub(super) fn open(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Option<Self>, Issue> {
        let Some(url) = settings.text("schemaRegistryURL") else { return Ok(None) };
        let service = JsonService::new(url, None, &context.world).map_err(|_| {
            settings.unusable("schemaRegistryURL", "it is not a URL such as http://localhost:8081")
        })?;
        let login =
            settings.text("schemaRegistryAPIKey").zip(settings.text("schemaRegistryAPISecret"));
        let basic = |(key, secret)| format!("Basic {}", STANDARD.encode(format!("{key}:{secret}")));
        let ttl = time(settings, "schemaLatestVersionCacheTTL", Duration::from_secs(1))?;
        let decimals = decimals(settings)?;
        Ok(Some(Self {
            service,
            authorization: login.map(basic).unwrap_or_default(),
            is_ours: url.trim().trim_end_matches('/').ends_with(OUR_PATH),
            form: JsonForm {
                is_avro_json: settings.switch("useAvroJSON")?.unwrap_or_default(),
                decimals: decimals.unwrap_or_default(),
            },
            decimals_warning: decimals.is_none().then(Once::new),
            latest_ttl: match settings.switch("schemaCachingEnabled")? {
                Some(false) => Duration::ZERO,
                _ => ttl.unwrap_or(Duration::from_secs(300)),
            },
            cache: Cache::new(CACHED_MAX),
            missing: MissingIds(Cache::new(CACHED_MAX)),
            context: context.clone(),
        }))
    }

    /// `json` encoded with the latest schema of `topic`, or else with the `declared` or another of `versions`; `None` for a tombstone.
    /// In our own registry the declared version comes first, since upcasting takes the value for one of that version.
    /// A redriven value is its `original`. If it has been edited, it keeps that schema where it matches.
    pub(super) async fn encode(
        &self,
        topic: &str,
        json: &[u8],
        original: Option<&Original>,
        declared: Option<u32>,
        versions: Versions,
    ) -> Result<Option<Bytes>, PublishError> {
        if let Some(value) = original.and_then(|original| original.value_of(json)) {
            return Ok(Some(value.into()));
        }
        if json.is_empty() || json == TOMBSTONE {
            return Ok(None);
        }

        if let Some(id) = original.and_then(|original| original.schema) {
            match self.by_id(id).await.map(|schema| schema.codec.encode(json)) {
                Ok(Ok(datum)) => return Ok(Some(framed(id, &datum))),
                Ok(Err(_)) | Err(NoSchema::Missing(_) | NoSchema::Unusable(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }

        let subject = in_path(&format!("{topic}-value"));
        let path = |version: &str| format!("/subjects/{subject}/versions/{version}");
        if self.is_ours
            && let Some(version) = declared
            && let Some(value) = self.encode_at(path(&version.to_string()), json).await?
        {
            return Ok(Some(value));
        }

        let mut latest = self.schema(path("latest"), self.latest_ttl).await?;
        let mut datum = latest.codec.encode(json);
        let must_match = declared.is_none() && versions == Versions::Latest;
        let age_max = if must_match { Duration::ZERO } else { REFETCH_AFTER };
        if datum.is_err() && self.latest_ttl > age_max {
            // Without the registry, the cached one decides.
            latest = self.schema(path("latest"), age_max).await.unwrap_or(latest);
            datum = latest.codec.encode(json);
        }

        let why = match datum {
            Ok(datum) => return Ok(Some(framed(latest.id, &datum))),
            Err(why) => why,
        };
        let recent_max = match versions {
            Versions::Latest => 0,
            Versions::Recent => RECENT_MAX,
        };
        let recent = (1..latest.version).rev().take(recent_max);
        for version in declared.into_iter().chain(recent) {
            if let Some(value) = self.encode_at(path(&version.to_string()), json).await? {
                return Ok(Some(value));
            }
        }

        Err(PublishError::Invalid(format!(
            "the message does not match the schema of {subject} (the payload with rawPayload, otherwise the whole CloudEvent): {why}"
        )))
    }

    /// `json` encoded with the schema at `target`; `None` if there is none that it matches.
    async fn encode_at(&self, target: String, json: &[u8]) -> Result<Option<Bytes>, NoSchema> {
        match self.schema(target, self.latest_ttl).await {
            Ok(schema) => Ok(schema.codec.encode(json).ok().map(|datum| framed(schema.id, &datum))),
            Err(NoSchema::Missing(_) | NoSchema::Unusable(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the value of `message` by JSON, or marks the message as damaged. Fails if the registry is unavailable, or
    /// may not have learnt of the schema yet.
    pub(super) async fn decode(&self, message: &mut Received) -> Result<(), NoSchema> {
        let mut written_with = None;
        let json = match message.data[..] {
            ref value if value.is_empty() || value == TOMBSTONE => Ok(TOMBSTONE.to_vec()),
            // Ids are signed, and registries answer a larger number with another error.
            [0, a @ ..0x80, b, c, d, ref datum @ ..] => {
                let id = *written_with.insert(u32::from_be_bytes([a, b, c, d]));
                match self.by_id(id).await {
                    Ok(schema) => schema.codec.decode(datum).map_err(Damage::Datum),
                    Err(error @ NoSchema::Missing(_))
                        if self.missing.is_recent(id, self.context.world.mono()) =>
                    {
                        return Err(error);
                    }
                    Err(error @ (NoSchema::Missing(_) | NoSchema::Unusable(_))) => {
                        Err(Damage::Schema(error))
                    }
                    Err(error @ NoSchema::Unavailable(_)) => return Err(error),
                }
            }
            _ => Err(Damage::NoId),
        };

        match json {
            Ok(json) => {
                let value = std::mem::replace(&mut message.data, json.into());
                // So that a redrive encodes it again.
                message.metadata.insert(SCHEMA_TYPE.to_owned(), "Avro".to_owned());
                if let Some(id) = written_with {
                    note_value(message, id, &value);
                }
            }
            Err(why) => message.damage = Some(format!("the value cannot be read as Avro: {why}")),
        }
        Ok(())
    }

    async fn by_id(&self, id: u32) -> Result<Arc<CachedSchema>, NoSchema> {
        self.schema(format!("/schemas/ids/{id}"), Duration::MAX).await
    }

    /// The schema at `target`, from the cache if it is younger than `ttl` or the registry is unavailable.
    async fn schema(&self, target: String, ttl: Duration) -> Result<Arc<CachedSchema>, NoSchema> {
        let now = self.context.world.mono();
        let cached = self.cache.get(&target);
        if let Some((schema, asked_at)) = &cached
            && now.since(*asked_at) < ttl
        {
            return Ok(Arc::clone(schema));
        }

        let schema = match (self.load(&target).await, cached) {
            (Err(NoSchema::Unavailable(why)), Some((old, _))) if !self.latest_ttl.is_zero() => {
                tracing::warn!(why, "the cached schema stays in use");
                old
            }
            (loaded, _) => loaded?,
        };
        self.cache.insert(target, (Arc::clone(&schema), now));
        Ok(schema)
    }

    async fn load(&self, target: &str) -> Result<Arc<CachedSchema>, NoSchema> {
        let SchemaResponse { id, version, schema, references, .. } = self.fetch(target).await?;
        let mut referenced = Vec::new();
        self.follow(references, &mut BTreeSet::new(), &mut referenced).await?;

        let codec = Codec::new(&schema, &referenced, self.form);
        let codec = codec.map_err(|why| {
            NoSchema::Unusable(self.message(&format!("has no Avro schema at {target}: {why}")))
        })?;
        if codec.has_decimals
            && let Some(warning) = &self.decimals_warning
        {
            warning.call_once(|| tracing::warn!("{}", self.message(DECIMALS_WARNING)));
        }
        Ok(Arc::new(CachedSchema { id, version, codec }))
    }

    /// Adds the schemas that `references` lead to, each once.
    fn follow<'a>(
        &'a self,
        references: Option<Vec<Reference>>,
        seen: &'a mut BTreeSet<String>,
        schemas: &'a mut Vec<String>,
    ) -> BoxFuture<'a, Result<(), NoSchema>> {
        Box::pin(async move {
            for Reference { subject, version } in references.into_iter().flatten() {
                // A version that was deleted softly still describes stored values.
                let target =
                    format!("/subjects/{}/versions/{version}?deleted=true", in_path(&subject));
                if seen.len() >= REFERENCES_MAX {
                    return Err(NoSchema::Unusable(
                        self.message(&format!(
                            "has a schema with over {REFERENCES_MAX} references"
                        )),
                    ));
                }

                if seen.insert(target.clone()) {
                    let answer = self.fetch(&target).await?;
                    self.follow(answer.references, seen, schemas).await?;
                    schemas.push(answer.schema);
                }
            }
            Ok(())
        })
    }

    async fn fetch(&self, target: &str) -> Result<SchemaResponse, NoSchema> {
        let unavailable = |why: String| NoSchema::Unavailable(self.message(&why));
        let response = self.service.get(target, (AUTHORIZATION, &self.authorization)).await;
        let (status, body) =
            response.map_err(|why| unavailable(format!("cannot be reached: {why}")))?;
        let answer: SchemaResponse = serde_json::from_slice(&body).unwrap_or_default();
        if NOT_FOUND.contains(&answer.error_code) {
            return Err(NoSchema::Missing(
                self.message(&format!("has nothing at {target}: register the schema")),
            ));
        }
        if status != StatusCode::OK || answer.schema.is_empty() {
            return Err(unavailable(format!(
                "answered {status} without a schema: check schemaRegistryURL, schemaRegistryAPIKey and schemaRegistryAPISecret"
            )));
        }
        Ok(answer)
    }

    fn message(&self, what: &str) -> String {
        format!("the schema registry at {} {what} {}", self.service.url(), self.context.origin())
    }
}

fn decimals(settings: &Settings<'_>) -> Result<Option<Decimals>, Issue> {
    let parse = |text: &str| match text.trim().to_ascii_lowercase().as_str() {
        "bytes" => Ok(Decimals::Bytes),
        "number" => Ok(Decimals::Number),
        "string" => Ok(Decimals::String),
        _ => Err(settings.malformed("avroDecimals", "number, string or bytes")),
    };
    settings.text("avroDecimals").map(parse).transpose()
}

/// A subject as one segment of a path.
fn in_path(subject: &str) -> String {
    path(subject).unwrap_or_default().replace('/', "%2F")
}

/// The value for a datum of the schema `id`.
fn framed(id: u32, datum: &[u8]) -> Bytes {
    [&[0][..], &id.to_be_bytes(), datum].concat().into()
}

#[cfg(test)]
#[test]
fn each_unknown_id_is_waited_for_once() {
    let missing = MissingIds(Cache::new(CACHED_MAX));
    let late = Mono(0).plus(LAG_MAX);
    assert!(missing.is_recent(1, Mono(0)) && missing.is_recent(1, Mono(0).plus(LAG_MAX / 2)));
    assert!(!missing.is_recent(1, late));
    assert!(missing.is_recent(2, late));
}
