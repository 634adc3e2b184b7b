//! The two optional services of a pluggable state store: queries, and the limit on the size of a transaction.

use super::{
    channel::{CallFailure, Channel},
    connection::Link,
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_proto::components::v1::Etag;
use outrigger_state::StoreQuery;
use prost::Message;
use prost_types::Any;
use std::collections::BTreeMap;

/// Lets the store evaluate `query`.
pub(super) async fn query(
    link: &Link,
    query: &StoreQuery,
    due: Deadline,
) -> Result<QueryResponse, CallFailure> {
    let StoreQuery { filter, sort, limit, token, metadata, .. } = query.clone();
    // The protocol puts JSON into an `Any` without a type.
    let untyped = |json: String| Any { type_url: String::new(), value: json.into_bytes() };
    let limit = limit.map_or(0, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
    let query = Query {
        filter: filter.into_iter().map(|(operator, json)| (operator, untyped(json))).collect(),
        sort: sort.into_iter().map(|(key, is_descending)| Sorting { key, is_descending }).collect(),
        pagination: Some(Pagination { limit, token }),
    };
    let request = QueryRequest { query: Some(query), metadata };
    let work = |channel: Channel| async move {
        channel.unary("QueriableStateStore", "Query", request).await
    };
    link.call(due, work).await
}

/// The most changes of a transaction, if the store has a limit.
pub(super) async fn operations_max(
    link: &Link,
    due: Deadline,
) -> Result<Option<usize>, CallFailure> {
    let work = |channel: Channel| async move {
        channel.unary::<(), MaxSize>("TransactionalStoreMultiMaxSize", "MultiMaxSize", ()).await
    };
    match link.call(due, work).await {
        Ok(response) => Ok(usize::try_from(response.max_size).ok().filter(|max| *max > 0)),
        // As in Dapr, a store that does not tell has no limit. A lost connection says nothing about the store.
        Err(CallFailure::Refused(status)) if status.code() != tonic::Code::Unavailable => Ok(None),
        Err(failed) => Err(failed),
    }
}

#[derive(Message)]
struct MaxSize {
    #[prost(int64, tag = "1")]
    max_size: i64,
}

#[derive(Message)]
struct QueryRequest {
    #[prost(message, optional, tag = "1")]
    query: Option<Query>,
    #[prost(btree_map = "string, string", tag = "2")]
    metadata: BTreeMap<String, String>,
}

#[derive(Message)]
struct Query {
    #[prost(btree_map = "string, message", tag = "1")]
    filter: BTreeMap<String, Any>,
    #[prost(message, repeated, tag = "2")]
    sort: Vec<Sorting>,
    #[prost(message, optional, tag = "3")]
    pagination: Option<Pagination>,
}

#[derive(Message)]
struct Sorting {
    #[prost(string, tag = "1")]
    key: String,
    /// On the wire, this equals the protocol's enumeration of `ASC` and `DESC`.
    #[prost(bool, tag = "2")]
    is_descending: bool,
}

#[derive(Message)]
struct Pagination {
    #[prost(int64, tag = "1")]
    limit: i64,
    #[prost(string, tag = "2")]
    token: String,
}

#[derive(Message)]
pub(super) struct QueryResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<QueryItem>,
    #[prost(string, tag = "2")]
    pub(super) token: String,
}

#[derive(Message)]
pub(super) struct QueryItem {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) data: Bytes,
    #[prost(message, optional, tag = "3")]
    pub(super) etag: Option<Etag>,
    #[prost(string, tag = "4")]
    pub(super) error: String,
    #[prost(string, tag = "5")]
    pub(super) content_type: String,
}
