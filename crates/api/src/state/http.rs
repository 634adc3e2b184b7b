//! State over HTTP.

use super::{
    operation::{
        self, DELETE, SAVE, StateStore, WriteOptions, check_consistency, fences, find,
        response_metadata,
    },
    outbox::Transaction,
};
use crate::{
    errors::{Fault, malformed},
    host::Host,
    names,
    server::http::{
        Exchange, Reply, data, empty,
        json::{Metadata, any_case, json, parse, parse_list},
        route::{self, ALPHA1, GET, Route, V1, WRITE, app_route},
        set_header,
    },
};
use bytes::Bytes;
use http::{HeaderName, header};
use outrigger_calls::Body;
use outrigger_kernel::{Deadline, logical::HybridStamp};
use outrigger_state::{Change, Concurrency, Item};
use serde::Serialize;
use serde_json::value::RawValue;
use std::{borrow::Cow, collections::BTreeMap};

pub(crate) static ROUTES: &[Route] = &[
    app_route(GET, V1, "state/{store}/{key+}", "GetState", |x, _| Box::pin(get(x))),
    app_route(route::DELETE, V1, "state/{store}/{key+}", "DeleteState", |x, _| Box::pin(delete(x))),
    app_route(WRITE, V1, "state/{store}", "SaveState", |x, body| Box::pin(save(x, body))),
    app_route(WRITE, V1, "state/{store}/bulk", "GetBulkState", |x, body| {
        Box::pin(get_many(x, body))
    }),
    app_route(WRITE, V1, "state/{store}/transaction", "ExecuteStateTransaction", |x, body| {
        Box::pin(transact(x, body))
    }),
    app_route(WRITE, ALPHA1, "state/{store}/query", "QueryStateAlpha1", |x, _| Box::pin(query(x))),
];

any_case! {
    /// An item to write: an element of `POST state/{store}`.
    StateItem<'a> besides ["contentType"] {
        key: String = "key",
        /// Kept as the client wrote it.
        value: &'a RawValue = "value",
        etag: String = "etag",
        metadata: Metadata = "metadata",
        options: StateOptions<'a> = "options",
    }
}

any_case! {
    /// How an item is written.
    StateOptions<'a> besides ["retryPolicy"] {
        concurrency: String = "concurrency",
        consistency: String = "consistency",
    }
}

any_case! {
    /// `POST state/{store}/bulk`.
    BulkGet<'a> besides [] {
        keys: Vec<String> = "keys",
        /// Only type-checked: the keys are always read from one snapshot.
        _parallelism: i64 = "parallelism",
        metadata: Metadata = "metadata",
    }
}

any_case! {
    /// `POST state/{store}/transaction`.
    TransactionBody<'a> besides [] {
        operations: Vec<Operation<'a>> = "operations",
        metadata: Metadata = "metadata",
    }
}

any_case! {
    /// One step of a transaction.
    Operation<'a> besides [] {
        operation: String = "operation",
        request: StateItem<'a> = "request",
    }
}

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, key] = x.name_and_key()?;
    let store = find(x.host, &store)?
        .with_consistency(x.query.get("consistency").as_deref(), &x.parts.headers)?
        .with_metadata(&x.metadata());
    let Some(item) = store.get(&key, x.deadline).await? else {
        return Ok(with_revision(empty(), &store));
    };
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
    Ok(with_revision(reply, &store))
}

async fn delete(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, key] = x.name_and_key()?;
    let store = find(x.host, &store)?;
    let mut tags = x.parts.headers.get_all(header::IF_MATCH).iter();
    let etag = tags.next().map(|value| {
        let text = value.to_str().map_err(|_| malformed("If-Match is not text"))?;
        // Accepts the etag quoted, as in HTTP, or bare, as it was returned.
        Ok::<_, Fault>(text.trim().trim_matches('"').to_owned())
    });
    if tags.next().is_some() {
        return Err(malformed("If-Match is given more than once"));
    }
    let is_strong = check_consistency(x.query.get("consistency").as_deref())?;
    let concurrency = concurrency(x.query.get("concurrency").as_deref())?;
    let write_options =
        WriteOptions { etag: etag.transpose()?, concurrency, is_strong, metadata: x.metadata() };
    let fences = fences(x.host, &x.parts.headers)?;
    store.apply(DELETE, vec![store.delete(&key, write_options)?], fences, x.deadline).await?;
    Ok(with_revision(empty(), &store))
}

async fn save(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let body = x.read(body).await?;
    let changes = changes(&store, &body, &x.metadata())?;
    let fences = fences(x.host, &x.parts.headers)?;
    store.apply(SAVE, changes, fences, x.deadline).await?;
    Ok(with_revision(empty(), &store))
}

/// Saves a JSON list of items, in the format of `POST state/{store}`.
pub(crate) async fn save_json(
    host: &Host,
    store: &str,
    list: &Bytes,
    deadline: Deadline,
) -> Result<(), Fault> {
    let store = find(host, store)?;
    let changes = changes(&store, list, &BTreeMap::new())?;
    store.apply(SAVE, changes, Vec::new(), deadline).await
}

fn changes(
    store: &StateStore<'_>,
    list: &Bytes,
    metadata: &BTreeMap<String, String>,
) -> Result<Vec<Change>, Fault> {
    let items: Vec<StateItem<'_>> = parse_list(list)?;
    items.into_iter().map(|item| change(store, item, Some(list), metadata)).collect()
}

async fn transact(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let body = x.read(body).await?;
    let transaction: TransactionBody<'_> = parse(&body)?;
    let Metadata(mut metadata) = transaction.metadata.unwrap_or_default();
    metadata.extend(x.metadata());
    let store = store.with_metadata(&metadata);
    let mut changes = Transaction::new(&store);
    for step in transaction.operations.unwrap_or_default() {
        let is_upsert = operation::is_upsert(step.operation.as_deref().unwrap_or_default())?;
        let (item, body) = (step.request.unwrap_or_default(), is_upsert.then_some(&body));
        let own = store.outbox().and(item.metadata.as_ref()).map(|own| own.0.clone());
        changes.add(change(&store, item, body, &metadata)?, || {
            operation::merged(own.unwrap_or_default(), &metadata)
        })?;
    }
    let fences = fences(x.host, &x.parts.headers)?;
    let is_duplicate = changes.commit_once(&metadata, fences, x.trace, x.deadline).await?;
    let mut reply = empty();
    if is_duplicate {
        set_header(&mut reply, HeaderName::from_static(names::ALREADY_DONE), "true");
    }
    Ok(with_revision(reply, &store))
}

async fn get_many(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let store = store.with_consistency(x.query.get("consistency").as_deref(), &x.parts.headers)?;
    let body = x.read(body).await?;
    let request: BulkGet<'_> = parse(&body)?;
    let Metadata(mut metadata) = request.metadata.unwrap_or_default();
    metadata.extend(x.metadata());
    let store = store.with_metadata(&metadata);
    let keys = request.keys.unwrap_or_default();
    let items = store.get_many(&keys, x.deadline).await?;
    let rows = keys.iter().zip(&items).map(|(key, item)| BulkItem::new(key, item));
    Ok(with_revision(json(&rows.collect::<Vec<_>>())?, &store))
}

async fn query(x: &Exchange<'_>) -> Result<Reply, Fault> {
    Err(find(x.host, &x.names()?[0])?.no_queries())
}

/// An element of the response to `POST state/{store}/bulk`.
#[derive(Serialize)]
struct BulkItem<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<EmbeddedValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A stored value inside a JSON response: unchanged if it is JSON, else as a string.
#[derive(Serialize)]
#[serde(untagged)]
enum EmbeddedValue<'a> {
    Json(&'a RawValue),
    Text(Cow<'a, str>),
}

impl<'a> BulkItem<'a> {
    fn new(key: &'a str, found: &'a Result<Option<Item>, Fault>) -> Self {
        let error = found.as_ref().err().map(operation::item_error);
        let item = found.as_ref().ok().and_then(Option::as_ref);
        let metadata = item.map(response_metadata).unwrap_or_default();
        let data = item.map(|item| EmbeddedValue::new(&item.data));
        Self { key, data, etag: item.map(|item| item.etag.as_str()), metadata, error }
    }
}

impl<'a> EmbeddedValue<'a> {
    fn new(data: &'a Bytes) -> Self {
        use base64::{Engine, engine::general_purpose::STANDARD};
        match (serde_json::from_slice(data), std::str::from_utf8(data)) {
            (Ok(json), _) => Self::Json(json),
            (_, Ok(text)) => Self::Text(Cow::Borrowed(text)),
            _ => Self::Text(Cow::Owned(STANDARD.encode(data))),
        }
    }
}

/// Builds the change for `item`: with `body` (which contains the value) a set, without it a delete.
fn change(
    store: &StateStore<'_>,
    item: StateItem<'_>,
    body: Option<&Bytes>,
    metadata: &BTreeMap<String, String>,
) -> Result<Change, Fault> {
    let Some(key) = item.key.filter(|key| !key.is_empty()) else {
        return Err(malformed("\"key\" is a required field"));
    };
    let options = item.options.unwrap_or_default();
    let is_strong = check_consistency(options.consistency.as_deref())?;
    let Metadata(mut own) = item.metadata.unwrap_or_default();
    own.extend(metadata.iter().map(|(name, value)| (name.clone(), value.clone())));
    let concurrency = concurrency(options.concurrency.as_deref())?;
    let write_options = WriteOptions { etag: item.etag, concurrency, is_strong, metadata: own };
    let Some(body) = body else { return store.delete(&key, write_options) };
    let value = item.value.map(|value| body.slice_ref(value.get().as_bytes()));
    let value = value.unwrap_or(Bytes::from_static(b"null"));
    store.set(&key, value, Some(names::JSON.to_owned()), write_options)
}

fn concurrency(word: Option<&str>) -> Result<Option<Concurrency>, Fault> {
    match word {
        None | Some("") => Ok(None),
        Some("last-write") => Ok(Some(Concurrency::LastWrite)),
        Some("first-write") => Ok(Some(Concurrency::FirstWrite)),
        Some(other) => {
            Err(malformed(&format!("concurrency is first-write or last-write, not {other:?}")))
        }
    }
}

/// `reply` with the revision that was read or written.
fn with_revision(mut reply: Reply, store: &StateStore<'_>) -> Reply {
    if let Some(revision) = store.revision() {
        reply
            .headers_mut()
            .insert(const { HeaderName::from_static(names::REVISION) }, revision.into());
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::{BulkGet, StateItem};

    #[test]
    fn field_names_ignore_case_and_types_are_strict() {
        let read: StateItem<'_> = serde_json::from_str(
            r#"{"KEY":"a","value":{"n": 1.0},"ETag":null,"Options":{"Concurrency":"first-write"},"contentType":[{}],"metadata":{"ttlInSeconds":1,"x":null}}"#,
        )
        .unwrap();
        assert_eq!(read.key.as_deref(), Some("a"));
        assert_eq!(read.value.map(|value| value.get()), Some(r#"{"n": 1.0}"#));
        assert_eq!(read.etag, None);
        assert_eq!(read.metadata.unwrap().0, [("ttlInSeconds".to_owned(), "1".to_owned())].into());
        assert_eq!(read.options.unwrap().concurrency.as_deref(), Some("first-write"));
        for wrong in
            ["[]", "null", "5", r#"{"keys":"a"}"#, r#"{"keys":[1]}"#, r#"{"parallelism":"all"}"#]
        {
            assert!(serde_json::from_str::<BulkGet<'_>>(wrong).is_err(), "{wrong}");
        }
        for wrong in [r#"{"key":5}"#, r#"{"etag":7}"#, r#"{"metadata":{"a":[1]}}"#, r#"["a"]"#] {
            assert!(serde_json::from_str::<StateItem<'_>>(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_field_error_suggests_a_name() {
        let refused = |json| serde_json::from_str::<StateItem<'_>>(json).unwrap_err().to_string();
        for (json, expected) in [
            (r#"{"key":"a","vlue":1}"#, "unknown field \"vlue\": did you mean \"value\"?"),
            (r#"{"key":"a","option":{}}"#, "did you mean \"options\"?"),
            (r#"{"key":"a","ttlInSeconds":1}"#, "\"ttlInSeconds\" goes into \"metadata\""),
            (r#"{"options":{"concurency":""}}"#, "did you mean \"concurrency\"?"),
            (r#"{"zebra":1}"#, "there are key, value, etag, metadata, options"),
        ] {
            let refused = refused(json);
            assert!(refused.contains(expected), "{json}: {refused}");
        }
    }

    #[test]
    fn field_names_may_have_escapes() {
        let read: StateItem<'_> = serde_json::from_str(r#"{"\u006bey":"a"}"#).unwrap();
        assert_eq!(read.key.as_deref(), Some("a"));
    }
}
