//! HTTP routes for publishing events, singly and in bulk.

use super::operation::{Topic, metadata_of};
use crate::{
    errors::{Fault, catalogue},
    names,
    server::http::{
        ErrorCode, Exchange, Reply, empty,
        json::{Metadata, any_case, json_as, why_unread},
        route::{Route, V1, V1_AND_ALPHA1, WRITE, app_route},
    },
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::header;
use outrigger_calls::Body;
use outrigger_events::{
    NewMessage,
    envelope::{EnvelopeError, Form, without_bom},
};
use percent_encoding::percent_decode;
use serde_json::{json, value::RawValue};
use std::collections::{BTreeMap, HashSet};

pub(crate) static ROUTES: &[Route] = &[
    // The bulk route takes precedence, so a component called "bulk" cannot be published to singly.
    app_route(
        WRITE,
        V1_AND_ALPHA1,
        "publish/bulk/{pubsub}/{topic+}",
        "BulkPublishEvent",
        |x, body| Box::pin(bulk(x, body)),
    ),
    app_route(WRITE, V1, "publish/{pubsub?}/{topic*}", "PublishEvent", |x, body| {
        Box::pin(one(x, body))
    }),
];

any_case! {
    /// An element of `POST publish/bulk/{pubsub}/{topic}`.
    BulkEntry<'a> besides [] {
        entry_id: String = "entryId",
        event: &'a RawValue = "event",
        content_type: String = "contentType",
        metadata: Metadata = "metadata",
    }
}

async fn one(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let topic = Topic::find(x.host, &pubsub, &topic)?.over_http();
    let data = x.read(body).await?;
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
    topic.publish(event, x.trace, x.deadline).await?;
    Ok(empty())
}

async fn bulk(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let topic = Topic::find(x.host, &pubsub, &topic)?.over_http();
    let body = x.read(body).await?;
    let entries: Vec<BulkEntry<'_>> =
        serde_json::from_slice(without_bom(&body)).map_err(|error| {
            let why = why_unread(&body, &error);
            let message = format!("could not read the entries for topic {}: {why}", topic.name);
            topic.fault(&catalogue::PUBSUB_UNMARSHAL_EVENTS, message)
        })?;
    let (ids, events) = events(&topic, &entries, &x.metadata())?;
    let answer = topic.publish_all(events, x.trace, x.deadline).await;
    answer.map_or_else(|fault| refused(fault, &ids), |()| Ok(empty()))
}

/// An invalid request gets the usual error response; a failed publish is reported for each entry.
fn refused(fault: Fault, ids: &[&str]) -> Result<Reply, Fault> {
    if fault.code() != catalogue::PUBSUB_PUBLISH.code {
        return Err(fault);
    }
    let entries: Vec<_> =
        ids.iter().map(|id| json!({ "entryId": id, "error": fault.message() })).collect();
    let body = json!({ "failedEntries": entries, "errorCode": fault.code() });
    let mut reply = json_as(fault.http(), &body)?;
    reply.extensions_mut().insert(ErrorCode(fault.code()));
    Ok(reply)
}

fn events<'a>(
    topic: &Topic<'_>,
    entries: &'a [BulkEntry<'_>],
    metadata: &BTreeMap<String, String>,
) -> Result<(Vec<&'a str>, Vec<NewMessage>), Fault> {
    let fault = |message: String| {
        let message = format!("could not read the events for topic {}: {message}", topic.name);
        topic.fault(&catalogue::PUBSUB_MARSHAL_EVENTS, message)
    };
    let mut seen = HashSet::new();
    let mut events = Vec::with_capacity(entries.len());
    for (index, entry) in entries.iter().enumerate() {
        let id = entry.entry_id.as_deref().unwrap_or_default();
        if id.is_empty() || !seen.insert(id) {
            return Err(fault(format!("entryId {id:?} is missing or not unique")));
        }
        let raw = entry.event.map_or("null", RawValue::get);
        let (data, content_type) = payload(raw, entry.content_type.as_deref())
            .map_err(|why| fault(format!("entry {id:?} {why}")))?;
        let own = entry.metadata.iter().flat_map(|metadata| metadata.0.clone());
        let all = metadata_of(metadata, own, index);
        events.push(NewMessage { data, content_type, metadata: all, ..NewMessage::default() });
    }
    let id = |entry: &'a BulkEntry<'_>| entry.entry_id.as_deref().unwrap_or_default();
    Ok((entries.iter().map(id).collect(), events))
}

/// Decodes an entry's event according to its content type.
fn payload(event: &str, content_type: Option<&str>) -> Result<(Bytes, String), String> {
    let json = Bytes::copy_from_slice(event.as_bytes());
    let text = serde_json::from_str::<String>(event);
    let Some(content_type) = content_type.filter(|given| !given.is_empty()) else {
        return Ok(match text {
            Ok(text) => (text.into(), "text/plain".to_owned()),
            Err(_) => (json, names::JSON.to_owned()),
        });
    };
    let form = Form::of(content_type);
    if form == Form::Json {
        return Ok((json, content_type.to_owned()));
    }
    let text = text.map_err(|_| format!("is not a string, as {content_type} asks for"))?;
    if form == Form::Base64 {
        let bytes = STANDARD
            .decode(text)
            .map_err(|_| format!("is not base64, as {content_type} asks for"))?;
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
