//! What the metadata of a message cannot express about its record, so that a dead letter and a redrive have the same key and
//! headers: bytes that are not text, repeated headers, headers without a value, and what `escapeHeaders` has changed.
//! It also has an Avro value as it was written, since its JSON does not tell which branch of a union it has taken.

use super::metadata::named_key;
use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_events::Received;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What apps write and read for a record without a value.
pub(super) const TOMBSTONE: &[u8] = b"null";

/// A key, or the value of a header; `None` is Kafka's null.
pub(super) type Nullable = Option<Box<[u8]>>;

/// The key of a record, and all values of some of its headers, in Base64.
#[derive(Deserialize, Serialize)]
pub(super) struct Original {
    key: Option<String>,
    headers: BTreeMap<String, Vec<Option<String>>>,
    /// Whether the value is the text `null`, which apps cannot tell from a tombstone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_text_null: bool,
    /// The id of the schema that the value was written with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema: Option<u32>,
    /// The digest of the JSON that the app has got, and the value that it was decoded from.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<(String, String)>,
}

impl Original {
    pub(super) fn new(key: Option<&[u8]>) -> Self {
        let key = key.map(|key| STANDARD.encode(key));
        Self { key, headers: BTreeMap::new(), is_text_null: false, schema: None, value: None }
    }

    pub(super) fn parse(json: Option<&String>) -> Option<Self> {
        serde_json::from_str(json?).ok()
    }

    pub(super) fn add(&mut self, name: &str, value: Option<&[u8]>) {
        let values = self.headers.entry(name.to_owned()).or_default();
        values.push(value.map(|value| STANDARD.encode(value)));
    }

    /// Notes that `json` was decoded from `value`, which has the schema `id`.
    pub(super) fn keep_value(&mut self, id: u32, value: &[u8], json: &[u8]) {
        self.schema = Some(id);
        self.value = Some((digest_of(json), STANDARD.encode(value)));
    }

    /// The value that `json` was decoded from; `None` if it has been edited.
    pub(super) fn value_of(&self, json: &[u8]) -> Nullable {
        let (_, value) = self.value.as_ref().filter(|(digest, _)| *digest == digest_of(json))?;
        decoded(Some(value))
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

fn digest_of(json: &[u8]) -> String {
    STANDARD.encode(digest(&SHA256, json))
}

/// Notes in the [`Original`] of `message` that it was decoded from `value`, which has the schema `id`.
pub(super) fn note_value(message: &mut Received, id: u32, value: &[u8]) {
    let exact = || Original::new(named_key(&message.metadata).map(str::as_bytes));
    let mut original = Original::parse(message.original.as_ref()).unwrap_or_else(exact);
    original.keep_value(id, value, &message.data);
    message.original = serde_json::to_string(&original).ok();
}

#[cfg(test)]
#[test]
fn a_value_is_restored_unless_its_json_was_edited() {
    let mut original = Original::new(None);
    original.keep_value(1, b"\0\0\0\0\x01\x02\x0a", b"5");
    let stored = Original::parse(serde_json::to_string(&original).ok().as_ref()).unwrap();
    assert_eq!(stored.value_of(b"5").as_deref(), Some(&b"\0\0\0\0\x01\x02\x0a"[..]));
    assert_eq!(stored.value_of(b"6"), None);
    let older =
        Original::parse(Some(&r#"{"key":null,"headers":{},"schema":1}"#.to_owned())).unwrap();
    assert_eq!((older.schema, older.value_of(b"5")), (Some(1), None));
}
