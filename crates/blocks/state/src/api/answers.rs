//! The responses of the state API over HTTP.

use super::operation::{StateStore, item_error, response_metadata};
use crate::Item;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderName, header};
use outrigger_command::{client::ApiResponse, failure::Failure};
use outrigger_kernel::logical::HybridStamp;
use outrigger_server::{
    errors::Fault,
    http::{
        Reply,
        answer::{Answer, Content, Decode},
        data,
        json::json,
        openapi::Responses,
        set_header,
    },
    names,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use std::{borrow::Cow, collections::BTreeMap};

/// The response `A`, with the revision that was read or written in a header.
#[derive(Debug)]
pub struct AtRevision<A> {
    answer: A,
    revision: Option<u64>,
    /// The saga for which one of the keys is pending.
    pending: Option<String>,
}

impl<A> AtRevision<A> {
    pub(super) fn of(store: &StateStore<'_>, answer: A) -> Self {
        Self { answer, revision: store.revision(), pending: store.pending.seen.get().cloned() }
    }
}

impl<A: Answer> Answer for AtRevision<A> {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = self.answer.into_reply()?;
        if let Some(revision) = self.revision {
            let name = const { HeaderName::from_static(names::REVISION) };
            reply.headers_mut().insert(name, revision.into());
        }
        if let Some(saga) = &self.pending {
            set_header(&mut reply, HeaderName::from_static(names::PENDING), saga);
        }
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        A::document(responses);
    }
}

impl<A: Decode> Decode for AtRevision<A> {
    type Value = A::Value;

    fn decode(response: ApiResponse, what: &str) -> Result<A::Value, Failure> {
        A::decode(response, what)
    }
}

/// The value of a key, with its etag, metadata and stamp in headers.
#[derive(Debug)]
pub struct StoredValue(pub(super) Item);

impl Answer for StoredValue {
    fn into_reply(self) -> Result<Reply, Fault> {
        let Self(item) = self;
        let metadata = response_metadata(&item);
        let mut reply = data(item.data, item.content_type.as_deref());
        set_header(&mut reply, header::ETAG, &item.etag);
        for (name, value) in &metadata {
            if let Ok(name) = HeaderName::try_from(format!("{}{name}", names::METADATA_PREFIX)) {
                set_header(&mut reply, name, value);
            }
        }
        if item.stamp != HybridStamp::default() {
            let stamp = item.stamp.to_bits().to_string();
            set_header(&mut reply, HeaderName::from_static(names::STAMP), &stamp);
        }
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        Content::document(responses);
    }
}

impl Decode for StoredValue {
    /// The value and its etag.
    type Value = (Bytes, Option<String>);

    fn decode(mut response: ApiResponse, what: &str) -> Result<Self::Value, Failure> {
        let etag = response.etag.take();
        Ok((response.success(what)?, etag))
    }
}

/// The keys of a bulk read, and what was found for each.
#[derive(Debug)]
pub struct BulkValues {
    pub(super) keys: Vec<String>,
    pub(super) items: Vec<Result<Option<Item>, Fault>>,
}

impl Answer for BulkValues {
    fn into_reply(self) -> Result<Reply, Fault> {
        let rows = self.keys.iter().zip(&self.items).map(|(key, item)| BulkItem::new(key, item));
        json(&rows.collect::<Vec<_>>())
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<Vec<BulkItem<'_>>>(200);
    }
}

/// What a bulk read has found for one key.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BulkStateItem")]
struct BulkItem<'a> {
    /// The key.
    key: &'a str,
    /// Its value, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<EmbeddedValue<'a>>,
    /// The etag of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<&'a str>,
    /// It has `ttlExpireTime` if the value expires.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    /// Why the value cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A stored value: unchanged if it is JSON, else as a string, which is Base64 unless the value is text.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "BulkStateValue")]
enum EmbeddedValue<'a> {
    Json(&'a RawValue),
    Text(Cow<'a, str>),
}

impl<'a> BulkItem<'a> {
    fn new(key: &'a str, found: &'a Result<Option<Item>, Fault>) -> Self {
        let error = found.as_ref().err().map(item_error);
        let item = found.as_ref().ok().and_then(Option::as_ref);
        let metadata = item.map(response_metadata).unwrap_or_default();
        let data = item.map(|item| EmbeddedValue::new(&item.data));
        Self { key, data, etag: item.map(|item| item.etag.as_str()), metadata, error }
    }
}

impl<'a> EmbeddedValue<'a> {
    fn new(data: &'a Bytes) -> Self {
        match (serde_json::from_slice(data), std::str::from_utf8(data)) {
            (Ok(json), _) => Self::Json(json),
            (_, Ok(text)) => Self::Text(Cow::Borrowed(text)),
            _ => Self::Text(Cow::Owned(STANDARD.encode(data))),
        }
    }
}

/// The response of a route that always fails.
#[derive(Debug)]
pub enum Unsupported {}

impl Answer for Unsupported {
    fn into_reply(self) -> Result<Reply, Fault> {
        match self {}
    }

    fn document(_: &mut Responses<'_>) {}
}
