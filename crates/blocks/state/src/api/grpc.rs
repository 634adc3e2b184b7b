//! State over gRPC.

use super::{
    fences::header_fences,
    metadata::response_metadata,
    operation::{self, BULK_DELETE, DELETE, NO_METADATA, SAVE, StateStore, WriteOptions, find},
    outbox::Transaction,
    search::{Found, Search},
};
use crate::{Change, Concurrency, Consistency};
use http::{HeaderName, HeaderValue};
use outrigger_events::envelope::is_content_type;
use outrigger_kernel::Deadline;
use outrigger_proto::{
    common::v1::{
        Etag, StateItem, StateOptions,
        state_options::{StateConcurrency, StateConsistency},
    },
    runtime::v1 as pb,
};
use outrigger_resources::json::without_bom;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    grpc::{Answer, Call, Rpc, rpc},
    idempotency::{RequestKey, once},
    names,
    trace::Trace,
};
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use tonic::{Request, Response, metadata::MetadataValue};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("GetState", "state", |x, request| x.unary(request, get)),
    rpc("GetBulkState", "state", |x, request| x.unary(request, get_many)),
    rpc("SaveState", "state", |x, request| x.unary(request, save)),
    rpc("DeleteState", "state", |x, request| x.unary(request, delete)),
    rpc("DeleteBulkState", "state", |x, request| x.unary(request, delete_many)),
    rpc("ExecuteStateTransaction", "state", |x, request| x.unary(request, transact)),
    rpc("QueryStateAlpha1", "state", |x, request| x.unary(request, query)),
];

async fn get(x: Call, request: Request<pb::GetStateRequest>) -> Answer<pb::GetStateResponse> {
    let (headers, _, request) = request.into_parts();
    let consistency = match request.consistency() {
        StateConsistency::ConsistencyUnspecified => consistency_in(&request.metadata),
        StateConsistency::ConsistencyEventual => Some("eventual"),
        StateConsistency::ConsistencyStrong => Some("strong"),
    };
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.set_consistency(consistency, headers.as_ref())?;
    store.pass_metadata(&request.metadata);
    let item = store.get(&request.key, x.deadline).await?;
    Ok(respond(
        &store,
        item.map_or_else(Default::default, |item| {
            let metadata = response_metadata(&item);
            pb::GetStateResponse { data: item.data, etag: item.etag, metadata }
        }),
    ))
}

async fn get_many(
    x: Call,
    request: Request<pb::GetBulkStateRequest>,
) -> Answer<pb::GetBulkStateResponse> {
    let (headers, _, request) = request.into_parts();
    let consistency = consistency_in(&request.metadata);
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.set_consistency(consistency, headers.as_ref())?;
    store.pass_metadata(&request.metadata);
    let found = store.get_many(&request.keys, x.deadline).await?;
    let items = request.keys.into_iter().zip(found).map(|(key, item)| match item {
        Err(fault) => {
            pb::BulkStateItem { key, error: operation::item_error(&fault), ..Default::default() }
        }
        Ok(None) => pb::BulkStateItem { key, ..Default::default() },
        Ok(Some(item)) => {
            let metadata = response_metadata(&item);
            let error = String::new();
            pb::BulkStateItem { key, data: item.data, etag: item.etag, error, metadata }
        }
    });
    Ok(respond(&store, pb::GetBulkStateResponse { items: items.collect() }))
}

async fn save(x: Call, request: Request<pb::SaveStateRequest>) -> Answer<()> {
    let fences = header_fences(&x.host, request.metadata().as_ref())?;
    let key = RequestKey::of_grpc(&x, &request)?;
    let (headers, _, request) = request.into_parts();
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.join_session(headers.as_ref());
    let changes = changes(&store, request.states, set)?;
    once(key, store.commit(), x.deadline, |due| store.apply(SAVE, changes, fences, due)).await?;
    Ok(respond(&store, ()))
}

/// Saves the state items of an app's response.
pub async fn save_items(
    host: &Host,
    trace: &Trace,
    store: &str,
    items: Vec<StateItem>,
    deadline: Deadline,
) -> Result<(), Fault> {
    let store = find(host, trace, store)?;
    store.apply(SAVE, changes(&store, items, set)?, Vec::new(), deadline).await
}

async fn delete(x: Call, request: Request<pb::DeleteStateRequest>) -> Answer<()> {
    let fences = header_fences(&x.host, request.metadata().as_ref())?;
    let key = RequestKey::of_grpc(&x, &request)?;
    let (headers, _, request) = request.into_parts();
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.join_session(headers.as_ref());
    let write_options =
        write_options(request.etag, request.options, request.metadata, &BTreeMap::new());
    let change = store.delete(&request.key, write_options)?;
    once(key, store.commit(), x.deadline, |due| store.apply(DELETE, vec![change], fences, due))
        .await?;
    Ok(respond(&store, ()))
}

async fn delete_many(x: Call, request: Request<pb::DeleteBulkStateRequest>) -> Answer<()> {
    let fences = header_fences(&x.host, request.metadata().as_ref())?;
    let key = RequestKey::of_grpc(&x, &request)?;
    let (headers, _, request) = request.into_parts();
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.join_session(headers.as_ref());
    let changes = changes(&store, request.states, remove)?;
    once(key, store.commit(), x.deadline, |due| store.apply(BULK_DELETE, changes, fences, due))
        .await?;
    Ok(respond(&store, ()))
}

async fn transact(x: Call, request: Request<pb::ExecuteStateTransactionRequest>) -> Answer<()> {
    let fences = header_fences(&x.host, request.metadata().as_ref())?;
    let key = RequestKey::of_grpc(&x, &request)?;
    let (headers, _, request) = request.into_parts();
    let mut store = find(&x.host, &x.trace, &request.store_name)?;
    store.join_session(headers.as_ref());
    store.pass_metadata(&request.metadata);

    // An item's metadata replaces the request's, but both fences must hold.
    store.note_fences(&request.metadata)?;
    let mut changes = Transaction::new(&store);
    for step in request.operations {
        let item = step.request.ok_or_else(|| malformed("an operation has no request"))?;
        let change = if operation::is_upsert(&step.operation_type)? { set } else { remove };
        let own = store.outbox().map(|_| item.metadata.clone()).unwrap_or_default();
        let metadata = || super::metadata::merged(own, &request.metadata);
        changes.add(change(&store, item, &request.metadata)?, metadata)?;
    }

    let committing = changes.commit_with((key, &request.metadata), fences, &x.trace, x.deadline);
    let is_duplicate = committing.await?;
    let mut response = respond(&store, ());
    if is_duplicate {
        let metadata = response.metadata_mut();
        metadata.insert(names::ALREADY_DONE, MetadataValue::from_static("true"));
    }
    Ok(response)
}

async fn query(x: Call, request: Request<pb::QueryStateRequest>) -> Answer<pb::QueryStateResponse> {
    let (headers, _, request) = request.into_parts();
    let mut store = find(&x.host, &x.trace, &request.store_name)?.without_cache();
    store.join_session(headers.as_ref());
    store.pass_metadata(&request.metadata);
    let (found, token) =
        Search::query(&store, request.query.as_bytes(), &request.metadata, x.deadline).await?;
    let result = |(key, item): Found| {
        item.map(|item| pb::QueryStateItem {
            key,
            data: item.data,
            etag: item.etag,
            error: String::new(),
        })
    };
    let results = found.into_iter().map(result).collect::<Result<_, _>>()?;
    Ok(respond(&store, pb::QueryStateResponse { results, token, ..Default::default() }))
}

/// A response with the revision that was read or written.
fn respond<T>(store: &StateStore<'_>, message: T) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(revision) = store.revision() {
        // A name that is given as text would be checked at run time.
        let name = const { HeaderName::from_static(names::REVISION) };
        let mut value = HeaderValue::from(revision);
        // It changes with every write, and would fill the connection's header table.
        value.set_sensitive(true);
        response.metadata_mut().as_mut().insert(name, value);
    }
    if let Some(saga) = store.pending.seen.get().and_then(|saga| saga.parse().ok()) {
        response.metadata_mut().insert(names::PENDING, saga);
    }

    for (name, value) in store.response_headers() {
        value
            .parse()
            .into_iter()
            .for_each(|value| drop(response.metadata_mut().insert(name, value)));
    }
    response
}

/// The consistency named in request metadata: for bulk reads, and for SDKs whose reads have no such argument.
fn consistency_in(metadata: &Metadata) -> Option<&str> {
    metadata
        .get("consistency")
        .map(String::as_str)
        .filter(|word| ["strong", "eventual"].contains(word))
}

type Metadata = BTreeMap<String, String>;

/// The `change` for each item of a request that has no metadata of its own.
fn changes(
    store: &StateStore<'_>,
    items: Vec<StateItem>,
    change: impl Fn(&StateStore<'_>, StateItem, &Metadata) -> Result<Change, Fault>,
) -> Result<Vec<Change>, Fault> {
    // A loop: collecting results would not know the length, and would move each large change several times.
    let mut changes = Vec::with_capacity(items.len());
    for item in items {
        changes.push(change(store, item, &NO_METADATA)?);
    }
    Ok(changes)
}

/// Builds the change that sets `item`. The request's `metadata` applies unless the item overrides it.
fn set(store: &StateStore<'_>, item: StateItem, metadata: &Metadata) -> Result<Change, Fault> {
    let content_type = content_type(&item.metadata);
    // A value declared as JSON must be valid: HTTP clients will receive it as JSON.
    if content_type.as_deref().is_some_and(|given| is_content_type(given, names::JSON))
        && let Err(error) = serde_json::from_slice::<IgnoredAny>(without_bom(&item.value))
    {
        let key = item.key;
        return Err(malformed(&format!(
            "the value of key {key} is declared as JSON but is not valid JSON: {error}"
        )));
    }
    let StateItem { key, value, etag, options, metadata: own } = item;
    store.set(&key, value, content_type, write_options(etag, options, own, metadata))
}

fn remove(store: &StateStore<'_>, item: StateItem, metadata: &Metadata) -> Result<Change, Fault> {
    store.delete(&item.key, write_options(item.etag, item.options, item.metadata, metadata))
}

fn write_options(
    etag: Option<Etag>,
    options: Option<StateOptions>,
    own: Metadata,
    metadata: &Metadata,
) -> WriteOptions {
    let own = super::metadata::merged(own, metadata);
    let concurrency = options.and_then(|options| match options.concurrency() {
        StateConcurrency::ConcurrencyUnspecified => None,
        StateConcurrency::ConcurrencyFirstWrite => Some(Concurrency::FirstWrite),
        StateConcurrency::ConcurrencyLastWrite => Some(Concurrency::LastWrite),
    });
    let consistency = match options.unwrap_or_default().consistency() {
        StateConsistency::ConsistencyUnspecified => Consistency::Unspecified,
        StateConsistency::ConsistencyEventual => Consistency::Eventual,
        StateConsistency::ConsistencyStrong => Consistency::Strong,
    };
    WriteOptions { etag: etag.map(|etag| etag.value), concurrency, consistency, metadata: own }
}

fn content_type(metadata: &Metadata) -> Option<String> {
    let mut named =
        metadata.iter().filter(|(key, _)| key.eq_ignore_ascii_case(names::CONTENT_TYPE));
    named.next().map(|(_, value)| value.clone()).filter(|value| !value.is_empty())
}
