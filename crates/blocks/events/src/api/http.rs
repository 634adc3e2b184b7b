//! HTTP routes for publishing events, singly and in bulk.

use super::{
    codes,
    metadata::metadata_of,
    operation::{NotPublished, Topic},
};
use crate::{
    NewMessage,
    envelope::{EnvelopeError, Form, string_in},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::header;
use outrigger_resources::json::without_bom;
use outrigger_server::{
    errors::Fault,
    http::{
        ErrorCode, Exchange, Reply, Request,
        answer::{Answer, Empty},
        json::{Metadata, any_case, json_as, why_unread},
        openapi::Responses,
    },
    idempotency::RequestKey,
    names, routes,
};
use percent_encoding::percent_decode;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use std::{
    borrow::Cow,
    collections::{BTreeMap, HashSet},
};

// The bulk route takes precedence, so a component called "bulk" cannot be published to singly.
routes! {
    /// Publishes several events. If that fails, the response lists every entry as failed.
    BulkPublishEvent: App WRITE V1_AND_ALPHA1 "publish/bulk/{pubsub}/{topic+}" {
        headers: ["Idempotency-Key"],
        json: Vec<BulkEntry<'a>>,
        answer: Result<Empty, BulkPublishFailure>,
        handler: bulk,
    }
    /// Publishes an event. The body is wrapped in a CloudEvent, unless `Content-Type` says that it is one or a batch of
    /// them, or `metadata.rawPayload` is `true`. A header `ce-NAME` sets an attribute of the CloudEvent.
    PublishEvent: App WRITE V1 "publish/{pubsub?}/{topic*}" {
        headers: ["Idempotency-Key"],
        content: "*/*",
        answer: Empty,
        handler: one,
    }
}

any_case! {
    /// An event of a bulk publish.
    BulkEntry<'a> besides [] {
        /// An id that is unique in the request. It is required.
        entry_id: String = "entryId",
        /// The payload: JSON, text, or Base64, as its content type demands.
        event: &'a RawValue = "event",
        /// The media type of the payload. Without it, a string is text and any other value is JSON.
        content_type: String = "contentType",
        /// Metadata that overrides that of the request.
        metadata: Metadata = "metadata",
    }
}

/// The response when a bulk publish has failed.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BulkPublishFailure {
    /// Every entry of the request.
    failed_entries: Vec<FailedBulkEntry>,
    /// The code of the error.
    error_code: &'static str,
    #[serde(skip)]
    cause: Fault,
}

/// An entry of a bulk publish that has failed.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct FailedBulkEntry {
    /// Its id in the request.
    entry_id: String,
    /// What went wrong.
    error: String,
}

impl Answer for BulkPublishFailure {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = json_as(self.cause.http(), &self)?;
        reply.extensions_mut().insert(ErrorCode(self.error_code));
        // The usual error response may say when to retry.
        let (usual, _) = self.cause.into_reply().into_parts();
        reply.headers_mut().extend(usual.headers);
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        for status in [400, 413, 429, 500, 503, 504, 507] {
            responses.json::<Self>(status);
        }
    }
}

async fn one(x: &Exchange<'_>, request: Request<'_, PublishEvent>) -> Result<Empty, Fault> {
    let [pubsub, topic] = request.path()?;
    let topic = Topic::find(x.host, &pubsub, &topic)?.over_http();
    let data = request.bytes().await?.clone();
    let content_type = x.parts.headers.get(header::CONTENT_TYPE);
    let content_type =
        content_type.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let mut metadata = x.metadata();
    for (name, value) in &x.parts.headers {
        // An event in binary mode: its attributes are headers, and the body is the payload.
        let Some(name) = name.as_str().strip_prefix(names::CLOUD_EVENT_HEADER) else { continue };
        let value = percent_decode(value.as_bytes()).decode_utf8_lossy().into_owned();
        if name == "id" && value.is_empty() {
            return Err(topic.invalid_event(&EnvelopeError::NoId));
        }
        metadata.entry(format!("{}{name}", names::CLOUD_EVENT_METADATA)).or_insert(value);
    }

    let event = NewMessage { data, content_type, metadata, ..NewMessage::default() };
    topic.publish_once((RequestKey::of_http(x)?, event), x.trace, x.deadline).await?;
    Ok(Empty)
}

async fn bulk(
    x: &Exchange<'_>,
    request: Request<'_, BulkPublishEvent>,
) -> Result<Result<Empty, BulkPublishFailure>, Fault> {
    let [pubsub, topic] = request.path()?;
    let topic = Topic::find(x.host, &pubsub, &topic)?.over_http();
    let reading = request.json_with(|body| {
        serde_json::from_slice(without_bom(body)).map_err(|error| {
            let why = why_unread(body, &error);
            let message = format!("could not read the entries for topic {}: {why}", topic.name);
            topic.fault(&codes::PUBSUB_UNMARSHAL_EVENTS, message)
        })
    });

    let entries = reading.await?;
    let (ids, events) = events(&topic, &entries, &x.metadata())?;
    match topic.publish_all_once((RequestKey::of_http(x)?, events), x.trace, x.deadline).await {
        Ok(()) => Ok(Ok(Empty)),
        Err(failure) => refused(failure, &ids).map(Err),
    }
}

/// An invalid request gets the usual error response; a failed publish is reported for each entry that has failed.
fn refused(failure: NotPublished, ids: &[&str]) -> Result<BulkPublishFailure, Fault> {
    let NotPublished { fault, results } = failure;
    if fault.code() != codes::PUBSUB_PUBLISH.code {
        return Err(fault);
    }

    let failed = |(at, id): (usize, &&str)| {
        let error = match results.get(at) {
            Some(result) => result.as_ref().err()?.to_string(),
            None => fault.message().to_owned(),
        };
        Some(FailedBulkEntry { entry_id: (*id).to_owned(), error })
    };
    let failed_entries = ids.iter().enumerate().filter_map(failed).collect();
    Ok(BulkPublishFailure { failed_entries, error_code: fault.code(), cause: fault })
}

fn events<'a>(
    topic: &Topic<'_>,
    entries: &'a [BulkEntry<'_>],
    metadata: &BTreeMap<String, String>,
) -> Result<(Vec<&'a str>, Vec<NewMessage>), Fault> {
    let fault = |message: String| {
        let message = format!("could not read the events for topic {}: {message}", topic.name);
        topic.fault(&codes::PUBSUB_MARSHAL_EVENTS, message)
    };
    let mut seen =
        HashSet::with_capacity_and_hasher(entries.len(), foldhash::fast::RandomState::default());
    let mut events = Vec::with_capacity(entries.len());
    for (index, entry) in entries.iter().enumerate() {
        let id = entry.entry_id.as_deref().unwrap_or_default();
        if id.is_empty() || !seen.insert(id) {
            return Err(fault(format!("entryId {id:?} is missing or not unique")));
        }
        let raw = entry.event.map_or("null", RawValue::get);
        let (data, content_type) = payload(raw, entry.content_type.as_deref())
            .map_err(|why| fault(format!("entry {id:?} {why}")))?;
        let of_entry = entry.metadata.iter().flat_map(|metadata| metadata.0.clone());
        let merged = metadata_of(metadata, of_entry, index);
        events.push(NewMessage { data, content_type, metadata: merged, ..NewMessage::default() });
    }
    let id = |entry: &'a BulkEntry<'_>| entry.entry_id.as_deref().unwrap_or_default();
    Ok((entries.iter().map(id).collect(), events))
}

/// Why the event of an entry does not fit this content type, as the end of a sentence.
#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error("is not a string, as {0} asks for")]
    NotAString(String),
    #[error("is not base64, as {0} asks for")]
    NotBase64(String),
}

/// Decodes an entry's event according to its content type.
fn payload(event: &str, content_type: Option<&str>) -> Result<(Bytes, String), PayloadError> {
    let json = || Bytes::copy_from_slice(event.as_bytes());
    let text = || string_in(event).map(Cow::into_owned);
    let Some(content_type) = content_type.filter(|text| !text.is_empty()) else {
        return Ok(match text() {
            Some(text) => (text.into(), "text/plain".to_owned()),
            None => (json(), names::JSON.to_owned()),
        });
    };
    let form = Form::of(content_type);
    if form == Form::Json {
        return Ok((json(), content_type.to_owned()));
    }

    let text = text().ok_or_else(|| PayloadError::NotAString(content_type.to_owned()))?;
    if form == Form::Base64 {
        let bytes =
            STANDARD.decode(text).map_err(|_| PayloadError::NotBase64(content_type.to_owned()))?;
        return Ok((bytes.into(), content_type.to_owned()));
    }
    Ok((text.into(), content_type.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::payload;

    #[test]
    fn payload_by_content_type() {
        let cases = [
            (r#"{"a": 1.0}"#, Some("application/json"), Ok(r#"{"a": 1.0}"#)),
            (r#""text""#, Some("application/json; charset=utf-8"), Ok(r#""text""#)),
            (r#""text""#, Some("text/plain"), Ok("text")),
            (r#""aGk=""#, Some("application/octet-stream"), Ok("hi")),
            (r#"{"a":1}"#, Some("application/vnd.api+json"), Ok(r#"{"a":1}"#)),
            (r#""aGk=""#, Some("image/png"), Ok("hi")),
            (r#""text""#, None, Ok("text")),
            ("[1]", None, Ok("[1]")),
            ("[1]", Some("text/plain"), Err(())),
            (r#""%""#, Some("application/octet-stream"), Err(())),
        ];
        for (event, content_type, expected) in cases {
            let got = payload(event, content_type).map(|(bytes, _)| bytes).map_err(|_| ());
            assert_eq!(got.as_deref(), expected.map(str::as_bytes).as_deref(), "{event}");
        }
    }
}
