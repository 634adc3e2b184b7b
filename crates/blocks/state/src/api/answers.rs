//! The responses of the state API over HTTP.

use super::{
    metadata::response_metadata,
    operation::{StateStore, item_error},
    search::Found,
};
use crate::Item;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, header};
use outrigger_command::{client::ApiResponse, failure::Failure};
use outrigger_kernel::logical::HybridStamp;
use outrigger_resources::json::Json;
use outrigger_server::{
    errors::Fault,
    http::{
        Reply,
        answer::{Answer, Content, Decode, Empty},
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
    headers: Vec<(&'static str, String)>,
}

impl<A> AtRevision<A> {
    pub(super) fn of(store: &StateStore<'_>, answer: A) -> Self {
        Self {
            answer,
            revision: store.revision(),
            pending: store.pending.seen.get().cloned(),
            headers: store.response_headers(),
        }
    }
}

impl<A: Answer> Answer for AtRevision<A> {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = self.answer.into_reply()?;
        if let Some(revision) = self.revision {
            let name = const { HeaderName::from_static(names::REVISION) };
            move_to_header(&mut reply, name, revision.to_string());
        }
        if let Some(saga) = &self.pending {
            set_header(&mut reply, HeaderName::from_static(names::PENDING), saga);
        }
        for (name, value) in &self.headers {
            set_header(&mut reply, HeaderName::from_static(name), value);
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
        let metadata = item.expires_at.is_some().then(|| response_metadata(&item));
        // JSON is the default, whose header needs no copy.
        let content_type = item.content_type.as_deref().filter(|given| *given != names::JSON);
        let mut reply = data(item.data, content_type);
        move_to_header(&mut reply, header::ETAG, item.etag);
        for (name, value) in metadata.iter().flatten() {
            if let Ok(name) = HeaderName::try_from(format!("{}{name}", names::METADATA_PREFIX)) {
                set_header(&mut reply, name, value);
            }
        }

        if item.stamp != HybridStamp::default() {
            let stamp = item.stamp.to_bits().to_string();
            move_to_header(&mut reply, const { HeaderName::from_static(names::STAMP) }, stamp);
        }
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        Content::document(responses);
    }
}

/// Like [`set_header`], without a copy of `value`.
fn move_to_header(reply: &mut Reply, name: HeaderName, value: String) {
    if let Ok(value) = HeaderValue::from_maybe_shared(Bytes::from(value)) {
        reply.headers_mut().insert(name, value);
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
        let rows = self
            .keys
            .iter()
            .zip(&self.items)
            .map(|(key, item)| BulkItem::new(key, item.as_ref().map(Option::as_ref), true));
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
    fn new(key: &'a str, found: Result<Option<&'a Item>, &Fault>, has_value: bool) -> Self {
        let error = found.err().map(item_error);
        let item = found.ok().flatten();
        let metadata = item.map(response_metadata).unwrap_or_default();
        let data = if has_value { item.map(|item| EmbeddedValue::new(&item.data)) } else { None };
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

/// A page of a listing.
#[derive(Debug)]
pub struct KeyPage {
    pub(super) found: Vec<Found>,
    pub(super) next: Option<String>,
    pub(super) has_values: bool,
}

/// A page of keys.
#[derive(Serialize, JsonSchema)]
struct StatePage<'a> {
    /// The entries.
    items: Vec<BulkItem<'a>>,
    /// The `after` of the next page; null on the last.
    next: Option<&'a str>,
}

impl Answer for KeyPage {
    fn into_reply(self) -> Result<Reply, Fault> {
        let items = self
            .found
            .iter()
            .map(|(key, item)| BulkItem::new(key, item.as_ref().map(Some), self.has_values));
        json(&StatePage { items: items.collect(), next: self.next.as_deref() })
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<StatePage<'_>>(200);
    }
}

impl Decode for KeyPage {
    type Value = Json;

    fn decode(response: ApiResponse, what: &str) -> Result<Json, Failure> {
        response.exact_json(what)
    }
}

/// A page of the results of a query.
#[derive(Debug)]
pub struct QueryResults {
    pub(super) found: Vec<Found>,
    pub(super) token: String,
}

/// The results of a query.
#[derive(Serialize, JsonSchema)]
struct StateQueryResults<'a> {
    /// The entries that match.
    results: Vec<BulkItem<'a>>,
    /// The `page.token` of the next page, which may be empty.
    #[serde(skip_serializing_if = "str::is_empty")]
    token: &'a str,
}

impl Answer for QueryResults {
    fn into_reply(self) -> Result<Reply, Fault> {
        if self.found.is_empty() && self.token.is_empty() {
            return <Empty>::into_reply(Empty);
        }
        let results =
            self.found.iter().map(|(key, item)| BulkItem::new(key, item.as_ref().map(Some), true));
        json(&StateQueryResults { results: results.collect(), token: &self.token })
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<StateQueryResults<'_>>(200);
        responses.empty(204);
    }
}

impl Decode for QueryResults {
    /// Without results it has no members.
    type Value = Json;

    fn decode(response: ApiResponse, what: &str) -> Result<Json, Failure> {
        Ok(Json::or_text(&response.success(what)?))
    }
}
