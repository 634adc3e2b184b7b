//! State over HTTP.

use super::{
    answers::{AtRevision, BulkValues, KeyPage, QueryResults, StoredValue},
    messages::{
        BulkGet, DeleteQuery, ListQuery, ReadQuery, StateItem, TransactionBody, TransactionStep,
    },
    operation::{
        self, DELETE, JoinedCondition, SAVE, StateStore, WriteOptions, check_consistency, find,
    },
    outbox::{Joined, Transaction},
    plain_item::PlainItem,
    search::{STEP_MAX, Search},
};
use crate::{Change, Concurrency, codes};
use bytes::Bytes;
use http::{HeaderName, header};
use outrigger_kernel::Deadline;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, WithHeaders},
        json::{Metadata, parse_list},
    },
    idempotency::{RequestKey, once},
    names, routes,
    trace::Trace,
};
use std::{collections::BTreeMap, sync::Arc};

/// The value of an item that has none.
const NULL: Bytes = Bytes::from_static(b"null");

routes! {
    /// Returns the value of a key, or 204 if it has none. The response has the headers `ETag` and `outrigger-revision`,
    /// and `metadata.ttlExpireTime` if the value expires. With `outrigger-revision` a request accepts any state that is at
    /// least as new.
    GetState: Read GET V1 "state/{store}/{key+}" {
        console: Read,
        headers: ["outrigger-revision"],
        query: ReadQuery,
        answer: AtRevision<Option<StoredValue>>,
        handler: get,
    }
    /// Deletes a key. The header `If-Match` names the etag that it must have, and `If-Fence` a lock that must still be
    /// held. The response has the header `outrigger-revision`.
    DeleteState: App DELETE V1 "state/{store}/{key+}" {
        headers: ["If-Match", "If-Fence", "Idempotency-Key"],
        query: DeleteQuery,
        answer: AtRevision<Empty>,
        handler: delete,
    }
    /// Sets the values of keys. The header `If-Fence` names a lock that must still be held. The response has the header
    /// `outrigger-revision`.
    SaveState: App WRITE V1 "state/{store}" {
        headers: ["If-Fence", "Idempotency-Key"],
        json: Vec<StateItem<'a>>,
        answer: AtRevision<Empty>,
        handler: save,
    }
    /// Returns the values of several keys, in the order asked for. The header `outrigger-revision` works as for one key.
    GetBulkState: Read WRITE V1 "state/{store}/bulk" {
        headers: ["outrigger-revision"],
        query: ReadQuery,
        json: BulkGet<'a>,
        answer: AtRevision<BulkValues>,
        handler: get_many,
    }
    /// Sets and deletes keys atomically. The operation `publish` adds an event to the commit: its key is the topic, and its metadata
    /// `pubsubName` the broker. The header `If-Fence` names a lock that must still be held. The response has the
    /// header `outrigger-revision`, and `outrigger-already-done` if the inbox has seen the transaction before.
    ExecuteStateTransaction: App WRITE V1 "state/{store}/transaction" {
        headers: ["If-Fence", "Idempotency-Key"],
        json: TransactionBody<'a>,
        answer: AtRevision<WithHeaders<Empty>>,
        handler: transact,
    }
    /// Returns the entries whose JSON values match the `filter`, in the order of `sort`, a `page` at a time; 204 if there are none.
    /// With `metadata.prefix` only keys with that prefix are examined. With `metadata.partial` a page may end early.
    QueryStateAlpha1: Read WRITE ALPHA1 "state/{store}/query" {
        console: Read,
        query: ReadQuery,
        content: "application/json",
        answer: AtRevision<QueryResults>,
        handler: query,
    }
    /// Lists the keys of the app, in the store's own order. A page may be short or empty, and still have a next one.
    ListState: Read GET ALPHA1 "state/{store}" {
        console: Read,
        query: ListQuery,
        answer: AtRevision<KeyPage>,
        handler: list,
    }
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetState>,
) -> Result<AtRevision<Option<StoredValue>>, Fault> {
    let [store, key] = x.name_and_key()?;
    let mut store = find(x.host, x.trace, &store)?;
    store.set_consistency(request.query().consistency.get(), &x.parts.headers)?;
    store.pass_metadata(&x.metadata());
    let item = store.get(&key, x.deadline).await?;
    Ok(AtRevision::of(&store, item.map(StoredValue)))
}

async fn delete(
    x: &Exchange<'_>,
    request: Request<'_, DeleteState>,
) -> Result<AtRevision<Empty>, Fault> {
    let [store, key] = x.name_and_key()?;
    let query = request.query();
    let mut store = find(x.host, x.trace, &store)?;
    store.join_session(&x.parts.headers);
    let mut tags = x.parts.headers.get_all(header::IF_MATCH).iter();
    let etag = tags.next().map(|value| {
        let text = value.to_str().map_err(|_| malformed("If-Match is not text"))?;
        // Accepts the etag quoted, as in HTTP, or bare, as it was returned.
        Ok::<_, Fault>(text.trim().trim_matches('"').to_owned())
    });
    if tags.next().is_some() {
        return Err(malformed("If-Match is given more than once"));
    }

    let consistency = check_consistency(query.consistency.get())?;
    let concurrency = concurrency(query.concurrency.get())?;
    let write_options =
        WriteOptions { etag: etag.transpose()?, concurrency, consistency, metadata: x.metadata() };
    let fences = store.fences_of(x)?;
    let changes = vec![store.delete(&key, write_options)?];
    let change = |deadline| store.apply(DELETE, changes, fences, deadline);
    once(RequestKey::of_http(x)?, store.commit(), x.deadline, change).await?;
    Ok(AtRevision::of(&store, Empty))
}

async fn save(
    x: &Exchange<'_>,
    request: Request<'_, SaveState>,
) -> Result<AtRevision<Empty>, Fault> {
    let mut store = find(x.host, x.trace, &request.path()?[0])?;
    store.join_session(&x.parts.headers);
    let body = request.bytes().await?;
    let changes = if x.raw_query().is_empty()
        && let Some(PlainItem { key, value, etag }) = PlainItem::only_in(body)
    {
        let options = WriteOptions { etag: etag.map(str::to_owned), ..WriteOptions::default() };
        let value = body.slice_ref(value.as_bytes());
        vec![set_json(&store, key, value, options)?]
    } else {
        changes(&store, parse_list(body)?, body, &x.metadata())?
    };
    let fences = store.fences_of(x)?;
    let change = |deadline| store.apply(SAVE, changes, fences, deadline);
    once(RequestKey::of_http(x)?, store.commit(), x.deadline, change).await?;
    Ok(AtRevision::of(&store, Empty))
}

/// Saves a JSON list of items, in the format of `POST state/{store}`.
pub async fn save_json(
    host: &Host,
    trace: &Trace,
    store: &str,
    list: &Bytes,
    deadline: Deadline,
) -> Result<(), Fault> {
    let store = find(host, trace, store)?;
    let changes = changes(&store, parse_list(list)?, list, &BTreeMap::new())?;
    store.apply(SAVE, changes, Vec::new(), deadline).await
}

/// The changes that set `items`, which were parsed from `list`.
fn changes(
    store: &StateStore<'_>,
    items: Vec<StateItem<'_>>,
    list: &Bytes,
    metadata: &BTreeMap<String, String>,
) -> Result<Vec<Change>, Fault> {
    // A loop: collecting results would not know the length, and would move each large change several times.
    let mut changes = Vec::with_capacity(items.len());
    for item in items {
        changes.push(change(store, item, Some(list), metadata)?);
    }
    Ok(changes)
}

async fn transact(
    x: &Exchange<'_>,
    request: Request<'_, ExecuteStateTransaction>,
) -> Result<AtRevision<WithHeaders<Empty>>, Fault> {
    let mut store = find(x.host, x.trace, &request.path()?[0])?;
    store.join_session(&x.parts.headers);
    let transaction = request.json().await?;
    let Metadata(mut metadata) = transaction.metadata.unwrap_or_default();
    store.note_fences(&metadata)?;
    metadata.extend(x.metadata());

    store.pass_metadata(&metadata);
    let changes =
        of_steps(&store, transaction.operations.unwrap_or_default(), x.content(), &metadata)?;
    let fences = store.fences_of(x)?;
    let key = RequestKey::of_http(x)?;
    let is_duplicate = changes.commit_with((key, &metadata), fences, x.trace, x.deadline).await?;
    let mut answer = WithHeaders::new(Empty);
    if is_duplicate {
        answer.set(HeaderName::from_static(names::ALREADY_DONE), "true");
    }
    Ok(AtRevision::of(&store, answer))
}

/// Commits the `operations` of a transaction, a JSON list in the body of `x`, together with the writes of another block. Returns
/// the revision of the commit.
pub async fn transact_with(
    x: &Exchange<'_>,
    (store, operations): (&str, &str),
    joined: Joined,
) -> Result<u64, Fault> {
    let mut store = find(x.host, x.trace, store)?;
    let metadata = x.metadata();
    if !store.space().is_some_and(|own| Arc::ptr_eq(own.engine(), joined.space.engine())) {
        let message = format!(
            "no commit can cover both the events and the state store {}: it must be of the embedded store too",
            store.component.name
        );
        return Err(Fault::new(&codes::STATE_UNSUPPORTED, message));
    }
    let (key, revision) = joined.unchanged;
    store.joined = Some(JoinedCondition { space: joined.space, key, revision });

    store.pass_metadata(&metadata);
    let mut changes = of_steps(&store, parse_list(operations.as_bytes())?, x.content(), &metadata)?;
    changes.also = joined.writes;
    changes.commit(store.fences_of(x)?, x.trace, x.deadline).await?;
    Ok(store.revision().unwrap_or_default())
}

/// The transaction of `steps`, which were parsed from `body`.
fn of_steps<'a>(
    store: &'a StateStore<'a>,
    steps: Vec<TransactionStep<'_>>,
    body: &Bytes,
    metadata: &BTreeMap<String, String>,
) -> Result<Transaction<'a>, Fault> {
    let mut changes = Transaction::new(store);
    for step in steps {
        if step.operation.as_deref() == Some("publish") {
            let item = step.request.unwrap_or_default();
            let data = item.value.map_or(NULL, |value| body.slice_ref(value.get().as_bytes()));
            let Metadata(own) = item.metadata.unwrap_or_default();
            store.note_fences(&own)?;
            changes.publish(
                &item.key.unwrap_or_default(),
                data,
                super::metadata::merged(own, metadata),
            )?;
            continue;
        }

        let is_upsert = operation::is_upsert(step.operation.as_deref().unwrap_or_default())?;
        let item = step.request.unwrap_or_default();
        let body = is_upsert.then_some(body);
        let own = store.outbox().and(item.metadata.as_ref()).map(|own| own.0.clone());
        changes.add(change(store, item, body, metadata)?, || {
            super::metadata::merged(own.unwrap_or_default(), metadata)
        })?;
    }
    Ok(changes)
}

async fn get_many(
    x: &Exchange<'_>,
    request: Request<'_, GetBulkState>,
) -> Result<AtRevision<BulkValues>, Fault> {
    let mut store = find(x.host, x.trace, &request.path()?[0])?;
    store.set_consistency(request.query().consistency.get(), &x.parts.headers)?;
    let wanted = request.json().await?;
    let Metadata(mut metadata) = wanted.metadata.unwrap_or_default();
    metadata.extend(x.metadata());
    store.pass_metadata(&metadata);
    let keys = wanted.keys.unwrap_or_default();
    let items = store.get_many(&keys, x.deadline).await?;
    Ok(AtRevision::of(&store, BulkValues { keys, items }))
}

/// The store of a listing or a query.
fn searched<'a>(
    x: &'a Exchange<'_>,
    name: &str,
    consistency: Option<&str>,
) -> Result<StateStore<'a>, Fault> {
    let mut store = find(x.host, x.trace, name)?.without_cache();
    store.set_consistency(consistency, &x.parts.headers)?;
    store.pass_metadata(&x.metadata());
    Ok(store)
}

async fn query(
    x: &Exchange<'_>,
    request: Request<'_, QueryStateAlpha1>,
) -> Result<AtRevision<QueryResults>, Fault> {
    let store = searched(x, &request.path()?[0], request.query().consistency.get())?;
    let (found, token) =
        Search::query(&store, request.bytes().await?, &x.metadata(), x.deadline).await?;
    Ok(AtRevision::of(&store, QueryResults { found, token }))
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListState>,
) -> Result<AtRevision<KeyPage>, Fault> {
    let query = request.query();
    let store = searched(x, &request.path()?[0], query.consistency.get())?;
    let limit = query
        .limit
        .get()
        .map_or(Some(100), |text| text.parse().ok().filter(|limit| (1..=STEP_MAX).contains(limit)));
    let limit = limit.ok_or_else(|| malformed("limit is a number from 1 to 1000"))?;
    let has_values = query.values.get().map_or(Ok(false), outrigger_resources::spellings::switch);
    let has_values = has_values.map_err(|_| malformed("values is true or false"))?;
    let search = Search::new(&store, query.prefix.get().unwrap_or_default(), x.deadline)?;
    let (found, next) = search.list(query.after.get().unwrap_or_default(), limit).await?;
    Ok(AtRevision::of(&store, KeyPage { found, next, has_values }))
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
    let consistency = check_consistency(options.consistency.as_deref())?;
    let Metadata(mut own) = item.metadata.unwrap_or_default();
    if !own.is_empty() || !metadata.is_empty() {
        // Before the request's metadata replaces the item's: both fences must hold.
        store.note_fences(&own)?;
        own.extend(metadata.iter().map(|(name, value)| (name.clone(), value.clone())));
    }

    let concurrency = concurrency(options.concurrency.as_deref())?;
    let write_options = WriteOptions { etag: item.etag, concurrency, consistency, metadata: own };
    let Some(body) = body else { return store.delete(&key, write_options) };
    let value = item.value.map(|value| body.slice_ref(value.get().as_bytes()));
    set_json(store, &key, value.unwrap_or(NULL), write_options)
}

/// The change that sets `key` to `json`, however its item was read.
fn set_json(
    store: &StateStore<'_>,
    key: &str,
    json: Bytes,
    options: WriteOptions,
) -> Result<Change, Fault> {
    store.set(key, json, Some(names::JSON.to_owned()), options)
}

fn concurrency(word: Option<&str>) -> Result<Option<Concurrency>, Fault> {
    match word {
        None | Some("") => Ok(None),
        Some("last-write") => Ok(Some(Concurrency::LastWrite)),
        Some("if-absent") => Ok(Some(Concurrency::IfAbsent)),
        Some("first-write") => Ok(Some(Concurrency::FirstWrite)),
        Some(other) => Err(malformed(&format!(
            "concurrency is first-write, last-write or if-absent, not {other:?}"
        ))),
    }
}
