//! The requests and responses of the pub/sub API over HTTP.

pub mod dead_letters;
pub mod pull;
pub mod topics;

use crate::envelope::is_content_type;
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_resources::json::Json;
use outrigger_server::names;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// A message as it was published.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PublishedMessage {
    /// The media type of the message.
    pub content_type: String,
    /// The publisher's metadata.
    pub metadata: BTreeMap<String, String>,
    /// The message, as JSON or else as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<Json>,
    /// The message in Base64, if it is neither JSON nor text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_base64: Option<String>,
}

impl PublishedMessage {
    pub(super) fn new(
        content_type: String,
        data: &[u8],
        metadata: BTreeMap<String, String>,
    ) -> Self {
        let message = match (serde_json::from_slice(data), std::str::from_utf8(data)) {
            (Ok(json), _) if !is_content_type(&content_type, names::OCTET_STREAM) => Some(json),
            (_, text) => text.ok().map(|text| Json::Plain(text.into())),
        };
        let message_base64 = message.is_none().then(|| STANDARD.encode(data));
        Self { content_type, metadata, message, message_base64 }
    }
}
