//! The envelope of a bulk delivery: several events in one request to the app.

use super::{CONTENT_TYPE, is_content_type, json_of};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// One event of a bulk delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BulkEntry {
    /// The id by which the app's response refers to the event.
    pub entry_id: String,
    /// The event.
    pub event: Bytes,
    /// Its media type: with [`CONTENT_TYPE`] the event is embedded as JSON, otherwise as Base64.
    pub content_type: String,
    /// The publisher's metadata.
    pub metadata: BTreeMap<String, String>,
}

impl Serialize for BulkEntry {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Data<'a> {
            Json(&'a RawValue),
            Base64(String),
        }

        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Entry<'a> {
            entry_id: &'a str,
            event: Data<'a>,
            content_type: &'a str,
            metadata: &'a BTreeMap<String, String>,
        }

        let Self { entry_id, event, content_type, metadata } = self;
        let event = match serde_json::from_slice(event) {
            Ok(json) if is_content_type(content_type, CONTENT_TYPE) => Data::Json(json),
            _ => Data::Base64(STANDARD.encode(event)),
        };
        Entry { entry_id, event, content_type, metadata }.serialize(to)
    }
}

/// Builds the envelope of a bulk delivery. `bulk_type` is a vendor name, so the caller supplies it.
#[must_use]
pub fn bulk(
    id: &str,
    bulk_type: &str,
    topic: &str,
    broker: &str,
    metadata: &BTreeMap<String, String>,
    entries: &[BulkEntry],
) -> Bytes {
    #[derive(Serialize)]
    struct Bulk<'a> {
        id: &'a str,
        r#type: &'a str,
        topic: &'a str,
        pubsubname: &'a str,
        metadata: &'a BTreeMap<String, String>,
        entries: &'a [BulkEntry],
    }
    let events: usize = entries.iter().map(|entry| entry.event.len() + 128).sum();
    let bulk = Bulk { id, r#type: bulk_type, topic, pubsubname: broker, metadata, entries };
    json_of(&bulk, events + 256)
}
