//! What the metadata of a message cannot express about its record, so that a dead letter and a redrive have the same key and
//! headers: bytes that are not text, repeated headers, headers without a value, and what `escapeHeaders` has changed.
//! It also names the schema of an Avro value.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A key, or the value of a header; `None` is Kafka's null.
pub(super) type Nullable = Option<Box<[u8]>>;

/// The key of a record, and all values of some of its headers, in Base64.
#[derive(Deserialize, Serialize)]
pub(super) struct Original {
    key: Option<String>,
    headers: BTreeMap<String, Vec<Option<String>>>,
    /// The id of the schema that the value was written with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema: Option<u32>,
}

impl Original {
    pub(super) fn new(key: Option<&[u8]>) -> Self {
        Self { key: key.map(|key| STANDARD.encode(key)), headers: BTreeMap::new(), schema: None }
    }

    pub(super) fn parse(json: Option<&String>) -> Option<Self> {
        serde_json::from_str(json?).ok()
    }

    pub(super) fn add(&mut self, name: &str, value: Option<&[u8]>) {
        let values = self.headers.entry(name.to_owned()).or_default();
        values.push(value.map(|value| STANDARD.encode(value)));
    }

    pub(super) fn key(&self) -> Nullable {
        decoded(self.key.as_deref())
    }

    /// The values of the header `name`, if it has them.
    pub(super) fn values(&self, name: &str) -> Option<Vec<Nullable>> {
        Some(self.headers.get(name)?.iter().map(|value| decoded(value.as_deref())).collect())
    }
}

fn decoded(text: Option<&str>) -> Nullable {
    STANDARD.decode(text?).ok().map(Vec::into_boxed_slice)
}
