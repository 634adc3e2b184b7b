//! State stores that pluggable components offer.

use super::{
    TRANSACTIONS,
    channel::{CallFailure, Channel, MESSAGE_BYTES_MAX},
    connection::Link,
    state_services,
};
use bytes::Bytes;
use jiff::Timestamp;
use outrigger_kernel::{BoxFuture, Deadline, Wall, logical::HybridStamp};
use outrigger_keyspace::StoreFault;
use outrigger_proto::{
    components::v1::{
        self as pb,
        state_options::{StateConcurrency, StateConsistency},
        state_store_client::StateStoreClient,
        transactional_state_operation::Request as Step,
        transactional_state_store_client::TransactionalStateStoreClient,
    },
    rpc,
};
use outrigger_state::{
    ApplyError, Change, Concurrency, Consistency, Delete, ExternalStore, GetError, Item, Listed,
    Listing, PARTITION_KEY, Refusal, Set, StoreQuery, StoreStatus, Ttl,
};
use prost::Message;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::OnceCell;
use tonic::Code;

/// How long a read may take.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Metadata keys for the TTL of a write and the expiry time of a read.
const TTL: &str = "ttlInSeconds";
const EXPIRES_AT: &str = "ttlExpireTime";

/// A state store behind a socket.
#[derive(Clone)]
pub(crate) struct PluggableStore {
    link: Arc<Link>,
    location: Option<Arc<str>>,
    /// The most changes of a transaction, once the store has been asked.
    operations_max: Arc<OnceCell<Option<usize>>>,
    /// The metadata of reads and transactions.
    metadata: BTreeMap<String, String>,
    /// The consistency that the request asks of reads.
    consistency: Consistency,
}

fn client(channel: Channel) -> StateStoreClient<Channel> {
    StateStoreClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl PluggableStore {
    pub(crate) fn new(link: Arc<Link>) -> Self {
        Self {
            location: link.location().map(Arc::from),
            link,
            operations_max: Arc::default(),
            metadata: BTreeMap::new(),
            consistency: Consistency::Unspecified,
        }
    }

    fn get_request(&self, key: &str) -> pb::GetRequest {
        let is_strong = match self.consistency {
            Consistency::Strong => true,
            Consistency::Eventual => false,
            // Actors, caches and the outbox must read the last write, and DynamoDB's default does not. Cosmos DB refuses
            // a stronger level than its account has.
            Consistency::Unspecified => self.link.is_to_companion() && !self.is_partitioned(),
        };
        pb::GetRequest {
            key: key.to_owned(),
            metadata: self.metadata.clone(),
            consistency: consistency(is_strong),
        }
    }

    /// Whether the component has the transaction service and reports the feature for this store.
    fn has_transactions(&self) -> bool {
        self.link.has(TRANSACTIONS) && self.link.features().contains(&"TRANSACTIONAL")
    }

    async fn get_one(&self, key: &str) -> Result<Option<Item>, CallFailure> {
        let request = self.get_request(key);
        let due = self.read_deadline();
        let work = |channel| async move { client(channel).get(request).await };
        let response = self.link.call(due, work).await?;
        Ok(item(response.data, response.etag, response.content_type, &response.metadata))
    }

    async fn get_bulk(&self, keys: &[String]) -> Result<Vec<Option<Item>>, CallFailure> {
        let items = keys.iter().map(|key| self.get_request(key));
        let request = pb::BulkGetRequest { items: items.collect(), options: None };
        let work = |channel| async move { client(channel).bulk_get(request).await };
        let mut by_key = HashMap::with_capacity(keys.len());
        for entry in self.link.call(self.read_deadline(), work).await?.items {
            if !entry.error.is_empty() {
                return Err(CallFailure::Unreachable(format!("{}: {}", entry.key, entry.error)));
            }
            by_key.insert(
                entry.key,
                item(entry.data, entry.etag, entry.content_type, &entry.metadata),
            );
        }
        Ok(keys.iter().map(|key| by_key.get(key).cloned().flatten()).collect())
    }

    fn read_deadline(&self) -> Deadline {
        Deadline::after(&**self.link.world(), READ_TIMEOUT)
    }

    async fn evaluate(&self, query: &StoreQuery) -> Result<Option<Listing>, GetError> {
        let response = match state_services::query(&self.link, query, self.read_deadline()).await {
            Ok(response) => response,
            Err(failure) if failure.is_unimplemented() => return Ok(None),
            Err(CallFailure::Refused(status))
                if status.code() == Code::InvalidArgument && status.details().is_empty() =>
            {
                return Err(GetError::Refused(Refusal::unsupported(status.message())));
            }
            Err(failure) => return Err(get_error(&self.link, &failure)),
        };

        let mut entries = Vec::with_capacity(response.items.len());
        for entry in response.items {
            if !entry.error.is_empty() {
                // The key may be another app's, so it is not named.
                return Err(GetError::Store(StoreFault::Damaged(entry.error)));
            }
            if let Some(item) = item(entry.data, entry.etag, entry.content_type, &BTreeMap::new()) {
                entries.push(Listed { key: entry.key, item });
            }
        }
        Ok(Some(Listing { entries, next: Some(response.token).filter(|token| !token.is_empty()) }))
    }

    /// Whether a transaction may have `count` changes.
    async fn fits(&self, count: usize, due: Deadline) -> Result<bool, ApplyError> {
        let ask = || Box::pin(state_services::operations_max(&self.link, due));
        let max = self.operations_max.get_or_try_init(ask).await;
        let max = max.map_err(|failure| get_error(&self.link, &failure).before_write())?;
        Ok(max.is_none_or(|max| count <= max))
    }

    /// Puts all `changes` into the partition of their transaction.
    fn place(&self, changes: &mut [Change]) -> Result<(), ApplyError> {
        let Some(partition) = self.metadata.get(PARTITION_KEY) else {
            if changes.len() < 2 {
                return Ok(());
            }
            // The keys would go to a partition in which no read looks for them.
            let why = format!("a transaction of several keys needs the metadata {PARTITION_KEY}");
            return Err(ApplyError::Refused(Refusal::unsupported(why)));
        };
        for Change::Set(Set { metadata, .. }) | Change::Delete(Delete { metadata, .. }) in changes {
            metadata.insert(PARTITION_KEY.to_owned(), partition.clone());
        }
        Ok(())
    }

    async fn transact(&self, mut changes: Vec<Change>, due: Deadline) -> Result<(), ApplyError> {
        if self.is_partitioned() {
            self.place(&mut changes)?;
        }
        let count = changes.len();
        if count < 2 || !self.has_transactions() {
            return self.apply_each(changes, due).await;
        }
        if !self.fits(count, due).await? {
            return Err(ApplyError::TooManyOperations { count });
        }
        self.send_transaction(changes, due).await
    }

    async fn send_transaction(
        &self,
        changes: Vec<Change>,
        due: Deadline,
    ) -> Result<(), ApplyError> {
        let suspect = only_suspect(&changes);
        let steps = changes.into_iter().map(|change| match change {
            Change::Set(set) => Step::Set(set_request(set)),
            Change::Delete(delete) => Step::Delete(delete_request(delete)),
        });
        let operations = steps.map(|step| pb::TransactionalStateOperation { request: Some(step) });
        let request = pb::TransactionalStateRequest {
            operations: operations.collect(),
            metadata: self.metadata.clone(),
        };
        let work = |channel| async move {
            TransactionalStateStoreClient::new(channel).transact(request).await
        };
        let result = self.link.call(due, work).await.map(drop);
        result.map_err(|failure| apply_error(&self.link, &failure, suspect, Extent::Whole))
    }

    /// Whether a bulk write of `count` changes can be a transaction.
    async fn can_be_atomic(&self, count: usize, due: Deadline) -> Result<bool, ApplyError> {
        if !self.has_transactions() || self.is_partitioned() {
            return Ok(false);
        }
        // Dapr asks for the limit only before a transaction, and a user's program may rely on that.
        // The store in Dapr's own integration tests panics when it is asked.
        if !self.link.is_to_companion() && !self.operations_max.initialized() {
            return Ok(true);
        }
        self.fits(count, due).await
    }

    /// Sends several sets, or several deletes, in one call: as a transaction if possible.
    async fn bulk(&self, changes: Vec<Change>, due: Deadline) -> Result<(), ApplyError> {
        if changes.len() < 2 {
            return self.apply_each(changes, due).await;
        }
        if self.can_be_atomic(changes.len(), due).await? {
            return self.send_transaction(changes, due).await;
        }
        // A store may apply the items in any order.
        let keys: HashSet<&str> = changes.iter().map(Change::key).collect();
        if keys.len() < changes.len() {
            return self.apply_each(changes, due).await;
        }

        let mut sets = Vec::new();
        let mut deletes = Vec::new();
        for change in changes.iter().cloned() {
            match change {
                Change::Set(set) => sets.push(set_request(set)),
                Change::Delete(delete) => deletes.push(delete_request(delete)),
            }
        }

        let result = if deletes.is_empty() {
            let request = pb::BulkSetRequest { items: sets, options: None };
            self.link
                .call(due, |channel| async move { client(channel).bulk_set(request).await })
                .await
                .map(drop)
        } else if sets.is_empty() {
            let request = pb::BulkDeleteRequest { items: deletes, options: None };
            self.link
                .call(due, |channel| async move { client(channel).bulk_delete(request).await })
                .await
                .map(drop)
        } else {
            return self.apply_each(changes, due).await;
        };
        match result {
            Err(failure) if failure.is_unimplemented() => self.apply_each(changes, due).await,
            result => result.map_err(|failure| {
                apply_error(&self.link, &failure, only_suspect(&changes), Extent::Part)
            }),
        }
    }

    /// Applies the changes one by one, in request order.
    async fn apply_each(&self, changes: Vec<Change>, due: Deadline) -> Result<(), ApplyError> {
        let extent = if changes.len() > 1 { Extent::Part } else { Extent::Whole };
        for change in changes {
            let suspect = Some(key_and_etag(&change));
            let result = match change {
                Change::Set(set) => {
                    let request = set_request(set);
                    let work = |channel| async move { client(channel).set(request).await };
                    self.link.call(due, work).await.map(drop)
                }
                Change::Delete(delete) => {
                    let request = delete_request(delete);
                    let work = |channel| async move { client(channel).delete(request).await };
                    self.link.call(due, work).await.map(drop)
                }
            };
            result.map_err(|failure| apply_error(&self.link, &failure, suspect, extent))?;
        }
        Ok(())
    }
}

impl ExternalStore for PluggableStore {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            let items = match keys {
                [] => Ok(Vec::new()),
                [key] => self.get_one(key).await.map(|item| vec![item]),
                keys => match self.get_bulk(keys).await {
                    Err(failure) if failure.is_unimplemented() => {
                        let reading = keys.iter().map(|key| self.get_one(key));
                        futures_util::future::try_join_all(reading).await
                    }
                    items => items,
                },
            };
            items.map_err(|failure| get_error(&self.link, &failure))
        })
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.transact(changes, due))
    }

    fn apply_bulk(
        &self,
        changes: Vec<Change>,
        due: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.bulk(changes, due))
    }

    fn list<'a>(
        &'a self,
        _prefix: &'a str,
        _after: Option<&'a str>,
        _limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        let why = "pluggable components cannot list their keys".to_owned();
        Box::pin(async { Err(GetError::Store(StoreFault::Unavailable(why))) })
    }

    fn can_list(&self) -> bool {
        false
    }

    fn query<'a>(
        &'a self,
        query: &'a StoreQuery,
    ) -> BoxFuture<'a, Result<Option<Listing>, GetError>> {
        Box::pin(self.evaluate(query))
    }

    fn operations_max(&self) -> Option<usize> {
        self.operations_max.get().copied().flatten()
    }

    fn has_exact_capabilities(&self) -> bool {
        self.link.is_to_companion()
    }

    /// A user's own program has always got the keys of actors without a partition, and must find them there.
    fn is_partitioned(&self) -> bool {
        self.link.is_to_companion() && self.link.features().contains(&"PARTITION_KEY")
    }

    fn location(&self) -> Option<&str> {
        self.location.as_deref()
    }

    fn for_request(
        &self,
        metadata: &BTreeMap<String, String>,
        consistency: Consistency,
    ) -> Option<Arc<dyn ExternalStore>> {
        Some(Arc::new(Self { metadata: metadata.clone(), consistency, ..self.clone() }))
    }

    fn capabilities(&self) -> &'static [&'static str] {
        self.link.features()
    }
}

fn key_and_etag(change: &Change) -> (String, String) {
    (change.key().to_owned(), change.etag().unwrap_or_default().to_owned())
}

/// The key and etag that an etag error of a transaction is about. The protocol does not name them, so they are known
/// only if one change alone has a condition.
fn only_suspect(changes: &[Change]) -> Option<(String, String)> {
    let mut conditional = changes
        .iter()
        .filter(|change| change.etag().is_some() || change.concurrency() != Concurrency::LastWrite);
    match (conditional.next(), conditional.next()) {
        (Some(only), None) => Some(key_and_etag(only)),
        _ => None,
    }
}

fn get_error(link: &Link, failure: &CallFailure) -> GetError {
    match own_status(failure, true).or_else(|| bad_request(link, failure)) {
        Some(status) => GetError::Status(status),
        None => GetError::Store(StoreFault::Unavailable(failure.to_string())),
    }
}

/// How much of a request a failure is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Whole,
    /// Other changes of the request may have happened.
    Part,
}

/// The error for a failed write. `suspect` is the key and etag that an etag error is about.
fn apply_error(
    link: &Link,
    failure: &CallFailure,
    suspect: Option<(String, String)>,
    extent: Extent,
) -> ApplyError {
    let is_whole = extent == Extent::Whole;
    if let Some(status) = own_status(failure, failure.did_nothing() && is_whole) {
        return ApplyError::Status(status);
    }
    if is_whole && let Some(status) = bad_request(link, failure) {
        return ApplyError::Status(status);
    }

    match failure {
        CallFailure::Refused(status) if is_about_etag(status) => match (status.code(), suspect) {
            (Code::InvalidArgument, Some((key, etag))) => ApplyError::EtagMalformed { key, etag },
            (Code::InvalidArgument, None) => ApplyError::SomeEtagMalformed,
            (_, Some((key, _))) => ApplyError::EtagMismatch { key },
            (_, None) => ApplyError::SomeEtagMismatch,
        },
        failure if failure.did_nothing() && is_whole => {
            ApplyError::Store(StoreFault::Unavailable(failure.to_string()))
        }
        failure => ApplyError::Store(StoreFault::Unknown(failure.to_string())),
    }
}

/// The statuses for a key or a value that a store of the companion cannot hold. That is no outage.
fn bad_request(link: &Link, failure: &CallFailure) -> Option<StoreStatus> {
    let CallFailure::Refused(status) = failure else { return None };
    if !link.is_to_companion() || status.code() != Code::InvalidArgument || is_about_etag(status) {
        return None;
    }
    let http = http::StatusCode::BAD_REQUEST.as_u16();
    Some(StoreStatus {
        grpc: status.code() as u16,
        http,
        message: failure.to_string(),
        may_retry: false,
    })
}

/// The statuses that a component asks the API to answer with, in an `ErrorInfo` that is marked as `kit_error`.
fn own_status(failure: &CallFailure, may_retry: bool) -> Option<StoreStatus> {
    let CallFailure::Refused(status) = failure else { return None };
    let rich = rpc::Status::decode(status.details()).ok()?;
    let detail = rich.details.iter().find(|any| any.type_url.ends_with("google.rpc.ErrorInfo"))?;
    let info = rpc::ErrorInfo::decode(detail.value.as_slice()).ok()?;
    if info.metadata.get("kit_error")? != "true" {
        return None;
    }
    let http =
        info.metadata.get("http_code")?.parse().ok().filter(|http| (400..600).contains(http))?;
    Some(StoreStatus { grpc: status.code() as u16, http, message: failure.to_string(), may_retry })
}

/// The item in a response; an absent key has neither data nor etag.
fn item(
    data: Bytes,
    etag: Option<pb::Etag>,
    content_type: String,
    metadata: &BTreeMap<String, String>,
) -> Option<Item> {
    let etag = etag.map(|etag| etag.value).unwrap_or_default();
    if data.is_empty() && etag.is_empty() {
        return None;
    }

    let expires_at = metadata.get(EXPIRES_AT).and_then(|text| text.parse::<Timestamp>().ok());
    let expires_at = expires_at.and_then(|at| u64::try_from(at.as_millisecond()).ok()).map(Wall);
    Some(Item {
        data,
        content_type: Some(content_type).filter(|kind| !kind.is_empty()),
        etag,
        expires_at,
        stamp: HybridStamp::default(),
    })
}

fn options(
    concurrency: Concurrency,
    etag: Option<&str>,
    is_strong: bool,
) -> Option<pb::StateOptions> {
    let concurrency = match concurrency {
        // Dapr's stores check an etag in either concurrency mode.
        Concurrency::LastWrite | Concurrency::IfAbsent if etag.is_some() => {
            StateConcurrency::ConcurrencyUnspecified
        }
        Concurrency::FirstWrite | Concurrency::IfAbsent => StateConcurrency::ConcurrencyFirstWrite,
        Concurrency::LastWrite => StateConcurrency::ConcurrencyLastWrite,
    };
    Some(pb::StateOptions { concurrency: concurrency.into(), consistency: consistency(is_strong) })
}

fn consistency(is_strong: bool) -> i32 {
    let consistency = if is_strong {
        StateConsistency::ConsistencyStrong
    } else {
        StateConsistency::ConsistencyUnspecified
    };
    consistency.into()
}

fn set_request(set: Set) -> pb::SetRequest {
    let options =
        options(set.concurrency, set.etag.as_deref(), set.consistency == Consistency::Strong);
    let mut metadata = set.metadata;
    let count = metadata.len();
    metadata.retain(|name, _| !name.eq_ignore_ascii_case(TTL));

    let ttl = match set.ttl {
        // Rounded up to whole seconds.
        Ttl::After(ttl) if !ttl.is_zero() => {
            Some((ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)).to_string())
        }
        // An app that asks for no expiry overrides the store's own default.
        _ => (metadata.len() < count).then(|| "-1".to_owned()),
    };
    metadata.extend(ttl.map(|ttl| (TTL.to_owned(), ttl)));
    pb::SetRequest {
        key: set.key,
        value: set.data,
        etag: set.etag.map(|value| pb::Etag { value }),
        metadata,
        options,
        content_type: set.content_type.unwrap_or_default(),
    }
}

fn delete_request(delete: Delete) -> pb::DeleteRequest {
    let options = options(
        delete.concurrency,
        delete.etag.as_deref(),
        delete.consistency == Consistency::Strong,
    );
    pb::DeleteRequest {
        key: delete.key,
        etag: delete.etag.map(|value| pb::Etag { value }),
        metadata: delete.metadata,
        options,
    }
}

/// Whether a status means that an etag is invalid or does not match.
fn is_about_etag(status: &tonic::Status) -> bool {
    let Ok(rich) = rpc::Status::decode(status.details()) else { return false };
    let about = |detail: &prost_types::Any| {
        detail.type_url.ends_with("google.rpc.BadRequest")
            && rpc::BadRequest::decode(detail.value.as_slice()).is_ok_and(|bad| {
                bad.field_violations.iter().any(|violation| violation.field == "etag")
            })
    };
    matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition)
        && rich.details.iter().any(about)
}

#[cfg(test)]
mod tests {
    use super::only_suspect;
    use outrigger_state::{Change, Delete, Set};

    #[test]
    fn a_key_is_blamed_only_if_no_other_has_a_condition() {
        let plain = || Change::Set(Set::new("plain", "1"));
        let tagged = |key: &str| Change::Delete(Delete::new(key).if_match("7"));
        let first = || Change::Set(Set::new("first", "1").first_write());
        assert_eq!(only_suspect(&[plain(), tagged("a")]), Some(("a".to_owned(), "7".to_owned())));
        assert_eq!(only_suspect(&[plain(), first()]), Some(("first".to_owned(), String::new())));
        assert_eq!(only_suspect(&[tagged("a"), tagged("b")]), None);
        assert_eq!(only_suspect(&[tagged("a"), first()]), None);
    }
}
