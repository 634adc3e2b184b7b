//! The envelope of a bulk delivery: several events in one request to the app.

use super::{CONTENT_TYPE, Data, is_content_type, json_of};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeMap;

/// One event of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BulkEntry {
    /// By what name it is judged in the answer.
    pub entry_id: String,
    /// The event.
    pub event: Bytes,
    /// What it is: with [`CONTENT_TYPE`] it is embedded as JSON, otherwise as base64.
    pub content_type: String,
    /// What the publisher attached.
    pub metadata: BTreeMap<String, String>,
}

impl Serialize for BulkEntry {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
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

/// The envelope of several events. `bulk_type` is a foreign name and comes in from outside, as do the names of an event.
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
