//! State operations shared by HTTP and gRPC: applies key prefix and TTL, and hands the request to the [layers].

mod direct;
mod faults;
mod layers;
mod shards;

pub(super) use faults::{apply_class, item_error, read_class};

use super::{
    CachedComponent,
    cached::components_of,
    component::{Outbox, StateComponent},
    fences::{MetadataFences, header_fences, without_prefix},
    heat::Access,
    metadata::size,
    pending::{Marks, Pending},
    per_app::PerApp,
    telemetry::{self, Finished},
};
use crate::{
    AnyStore, ApplyError, CONTEXT, Change, Concurrency, Consistency, Delete, EncryptionMark,
    Feature, Item, Set, Ttl, apply::Guard, cache::Cache, codes, metrics::CacheMetrics,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName};
use layers::{Commit, Layer, Read, STACK, STORED};
use outrigger_coordination::Fence;
use outrigger_kernel::{Deadline, Mono};
use outrigger_keyspace::{Space, Write};
use outrigger_resilience::{Class, GaveUp};
use outrigger_server::{
    Host, RareHeaders,
    clock::lifetime,
    errors::{Entry, Fault, malformed},
    http::{Exchange, Query},
    names,
    observation::{EdgeKind, Observation},
    policies::{OpenAttempts, given_up},
    trace::Trace,
};
use outrigger_work::idempotency::Receipt;
use shards::ShardPolicy;
use std::{
    collections::BTreeMap,
    fmt, iter,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

/// Most bytes of metadata that one request passes to a store. Each key gets a copy of the request's.
const METADATA_BYTES_MAX: usize = 32 << 20;

pub(super) static NO_METADATA: BTreeMap<String, String> = BTreeMap::new();

/// A state store, bound to one app. It is large, so it is set up in place rather than passed through builders.
pub(super) struct StateStore<'a> {
    pub(super) host: &'a Host,
    trace: &'a Trace,
    per_app: &'a PerApp,
    pub(super) component: Arc<StateComponent>,
    /// The cache through which the request has named it.
    pub(super) cached: Option<Arc<CachedComponent>>,
    /// The store's record that it is encrypted, if the request may need it.
    pub(super) mark: Option<Arc<EncryptionMark>>,
    pub(super) fences: MetadataFences,
    pub(super) joined: Option<JoinedCondition>,
    /// What its keys begin with, if not with the prefix of the component.
    pub(super) scope: Option<String>,
    /// The oldest revision that a read accepts; `None` for the newest.
    pub(super) oldest: Option<u64>,
    /// The revision that was read or written; 0 for none.
    pub(super) revision: AtomicU64,
    /// The consistency that a read asks for.
    consistency: Consistency,
    session: Session,
    /// The store with the request's metadata, if it takes metadata.
    for_request: Option<AnyStore>,
    /// The size of the request's metadata.
    request_bytes: usize,
    /// The size of all metadata for the store so far.
    passed_bytes: AtomicUsize,
    pub(super) pending: Pending,
    /// The request's idempotency key, if its commit is to store it.
    receipt: OnceLock<Receipt>,
}

/// The condition of another block whose writes join the commit.
pub(super) struct JoinedCondition {
    /// The key space as that block commits to it.
    pub(super) space: Space,
    pub(super) key: Bytes,
    /// The revision that the key must have; `None` if it must be absent.
    pub(super) revision: Option<u64>,
}

/// Whether a request is in a session of a store that has sites.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Session {
    /// The store has no sites, or the request has not joined a session.
    NotJoined,
    WithoutContext,
    /// The request names what it has seen, so no cache can answer it.
    WithContext,
}

/// The options of a change, besides key and value.
#[derive(Debug, Default)]
pub(super) struct WriteOptions {
    pub(super) etag: Option<String>,
    /// `None` if the client gave none: then an etag is checked, as with first-write concurrency.
    pub(super) concurrency: Option<Concurrency>,
    pub(super) consistency: Consistency,
    pub(super) metadata: BTreeMap<String, String>,
}

/// The kind of write.
#[derive(Clone, Copy)]
pub(super) struct WriteKind {
    /// Its name in metrics.
    pub(super) name: &'static str,
    pub(super) code: &'static Entry,
    /// What follows "could not" in its error message.
    pub(super) what: &'static str,
}

pub(super) const SAVE: WriteKind =
    WriteKind { name: "set", code: &codes::STATE_SAVE, what: "save state in state store" };
pub(super) const DELETE: WriteKind =
    WriteKind { name: "delete", code: &codes::STATE_DELETE, what: "delete state in state store" };
pub(super) const BULK_DELETE: WriteKind = WriteKind {
    name: "bulk_delete",
    code: &codes::STATE_BULK_DELETE,
    what: "delete state in state store",
};
pub(super) const TRANSACT: WriteKind = WriteKind {
    name: "transaction",
    code: &codes::STATE_TRANSACTION,
    what: "execute the transaction on",
};

/// Finds the store called `name`.
pub(super) fn find<'a>(
    host: &'a Host,
    trace: &'a Trace,
    name: &str,
) -> Result<StateStore<'a>, Fault> {
    let all = host.components.load();
    let (component, cached) = components_of(&all, name).map_err(|fault| {
        host.metrics.observe(&Observation::refused(EdgeKind::State, ("", name), &fault));
        fault.with("appID", &*host.app_id)
    })?;

    // A cache needs the mark for its flushes in any case.
    let mark = all.of::<EncryptionMark>().get(&*component.name);
    let mark = mark.filter(|mark| cached.is_some() || !mark.allows_writes()).cloned();

    let mut store = StateStore {
        host,
        trace,
        per_app: PerApp::of(host),
        component,
        cached,
        mark,
        fences: MetadataFences::default(),
        joined: None,
        scope: None,
        oldest: None,
        revision: AtomicU64::new(0),
        consistency: Consistency::Unspecified,
        session: Session::NotJoined,
        for_request: None,
        request_bytes: 0,
        passed_bytes: AtomicUsize::new(0),
        pending: Pending::default(),
        receipt: OnceLock::new(),
    };
    if let AnyStore::External(_) = store.component.store {
        store.pass_metadata(&NO_METADATA);
    }
    Ok(store)
}

/// Rejects anything but `strong` and `eventual`.
pub(super) fn check_consistency(consistency: Option<&str>) -> Result<Consistency, Fault> {
    match consistency {
        None | Some("") => Ok(Consistency::Unspecified),
        Some("eventual") => Ok(Consistency::Eventual),
        Some("strong") => Ok(Consistency::Strong),
        Some(other) => Err(malformed(&format!("consistency is strong or eventual, not {other:?}"))),
    }
}

/// Whether an operation of a transaction is an upsert (true) or a delete (false).
pub(super) fn is_upsert(operation: &str) -> Result<bool, Fault> {
    match operation {
        "upsert" => Ok(true),
        "delete" => Ok(false),
        other => {
            let message = format!("operation type {other} is not supported");
            Err(Fault::new(&codes::STATE_OPERATION, message))
        }
    }
}

/// Parsed once, since every read looks for it.
static REVISION: HeaderName = HeaderName::from_static(names::REVISION);

/// The revision that a request says it has seen.
fn seen_revision(headers: &HeaderMap) -> Result<Option<u64>, Fault> {
    let Some(value) = headers.get_rare(&REVISION) else { return Ok(None) };
    if value.is_empty() {
        return Ok(None);
    }

    if let Ok(text) = value.to_str()
        && let Ok(revision) = text.trim().parse()
    {
        return Ok(Some(revision));
    }
    Err(malformed(&format!(
        "{} must be the revision number from an earlier response",
        names::REVISION
    )))
}

impl StateStore<'_> {
    pub(super) fn host(&self) -> &Host {
        self.host
    }

    /// Sets the consistency of reads: the newest state, unless the request says `eventual` or names a revision.
    pub(super) fn set_consistency(
        &mut self,
        consistency: Option<&str>,
        headers: &HeaderMap,
    ) -> Result<(), Fault> {
        let consistency = check_consistency(consistency)?;
        let seen = seen_revision(headers)?;

        self.oldest = match (consistency, seen) {
            (Consistency::Strong, _) => None,
            (Consistency::Eventual, None) => Some(0),
            (_, seen) => seen,
        };
        self.consistency = consistency;
        self.join_session(headers);
        Ok(())
    }

    /// Passes the request's context to a store that has sites.
    pub(super) fn join_session(&mut self, headers: &HeaderMap) {
        let AnyStore::External(store) = &self.component.store else { return };
        let context = headers.get(CONTEXT).map_or(&b""[..], |value| value.as_bytes());
        let Some(store) = store.for_session(&String::from_utf8_lossy(context)) else { return };
        self.for_request = Some(AnyStore::External(store));
        self.session =
            if context.is_empty() { Session::WithoutContext } else { Session::WithContext };
    }

    /// Waits for the request's context, and notes the store's, for work that passes the request's store by.
    pub(super) async fn renew_session(&self) -> Result<(), Fault> {
        if self.session != Session::NotJoined {
            self.read(Ok(self.store().read(&[], None).await), &codes::STATE_GET, "read")?;
        }
        Ok(())
    }

    /// The headers that the store has for the response.
    pub(super) fn response_headers(&self) -> Vec<(&'static str, String)> {
        match &self.for_request {
            Some(AnyStore::External(store)) => store.response_headers(),
            _ => Vec::new(),
        }
    }

    /// Passes the metadata of a read or a transaction, and the consistency set before, to a store that takes them.
    pub(super) fn pass_metadata(&mut self, metadata: &BTreeMap<String, String>) {
        self.pending.choose(metadata);

        // A pending write keeps no metadata.
        if self.writes_back() {
            return;
        }
        let AnyStore::External(store) = &self.component.store else { return };
        let Some(store) = store.for_request(metadata, self.consistency) else { return };
        self.for_request = Some(AnyStore::External(store));
        self.request_bytes = size(metadata);
    }

    pub(super) fn cache(&self) -> Option<&(Arc<Cache>, CacheMetrics)> {
        Some(self.cached.as_ref()?.running(self.host(), &self.component, self.mark.as_ref()))
    }

    /// The name by which the request has asked for it.
    pub(super) fn name(&self) -> &str {
        self.cached.as_ref().map_or(&self.component.name, |cache| &cache.settings().owner.1)
    }

    pub(super) fn writes_back(&self) -> bool {
        self.cached.as_ref().is_some_and(|cache| cache.settings().writes_back)
    }

    /// Makes the fences in `metadata` conditions of this request's write.
    pub(super) fn note_fences(&self, metadata: &BTreeMap<String, String>) -> Result<(), Fault> {
        metadata.iter().try_for_each(|(name, value)| {
            self.fences.note(self.host, self.passes_metadata_on(), name, value)
        })
    }

    /// Notes the fences in the query, where a name may be repeated, and returns those of the headers.
    pub(super) fn fences_of(&self, x: &Exchange<'_>) -> Result<Vec<Fence>, Fault> {
        let query = x.raw_query();
        if !query.is_empty() {
            for (name, value) in Query(query).pairs() {
                let name = without_prefix(&name);
                self.fences.note(self.host, self.passes_metadata_on(), name, &value)?;
            }
        }
        header_fences(x.host, &x.parts.headers)
    }

    /// Counts a use of each of these physical keys, for the list of the hottest.
    pub(super) fn count_uses<'k>(&self, keys: impl Iterator<Item = &'k str>, access: Access) {
        self.per_app.heat.count_uses(&self.component.name, keys, access, self.host.world.mono());
    }

    /// The hottest physical keys, each with its reads and writes.
    pub(super) fn hottest_keys(&self) -> Vec<(String, [u64; 2])> {
        self.per_app.heat.ranking(&self.component.name, self.host.world.mono())
    }

    fn marks(&self) -> Option<&Marks> {
        self.per_app.marks.get()
    }

    /// The store itself, for what is not cached.
    pub(super) fn without_cache(self) -> Self {
        Self { cached: None, ..self }
    }

    /// Whether a read must not be answered by a cache.
    pub(super) fn needs_fresh_values(&self) -> bool {
        self.consistency == Consistency::Strong
            || self.session == Session::WithContext
            || self.oldest > Some(0)
            || self.request_bytes > 0
            || self.pending.yields()
    }

    pub(super) fn store(&self) -> &AnyStore {
        self.for_request.as_ref().unwrap_or(&self.component.store)
    }

    /// Whether the store itself, or the subscribers of its outbox, get the metadata of a change.
    pub(super) fn passes_metadata_on(&self) -> bool {
        self.outbox().is_some()
            || (self.for_request.is_some() && self.session == Session::NotJoined)
    }

    /// Notes what the metadata of a change asks of the runtime. Returns it if the store takes it, and else none.
    fn metadata_for_store(
        &self,
        metadata: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Fault> {
        if metadata.is_empty() && self.for_request.is_none() {
            return Ok(metadata);
        }
        self.pending.choose(&metadata);
        self.note_fences(&metadata)?;

        if self.for_request.is_none() {
            return Ok(BTreeMap::new());
        }
        self.count_metadata(size(&metadata))?;
        Ok(metadata)
    }

    fn count_metadata(&self, bytes: usize) -> Result<(), Fault> {
        let before = self.passed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > METADATA_BYTES_MAX {
            return Err(malformed(&format!(
                "the metadata of all keys together has more than {METADATA_BYTES_MAX} bytes: send fewer keys, or less metadata"
            )));
        }
        Ok(())
    }

    /// The revision that was read or written, if the store has revisions.
    pub(super) fn revision(&self) -> Option<u64> {
        let revision = self.revision.load(Ordering::Relaxed);
        (revision > 0).then_some(revision)
    }

    /// The store's outbox, if it has one.
    pub(super) fn outbox(&self) -> Option<&Outbox> {
        self.component.outbox.as_ref()
    }

    /// The key space in which its writes are committed with their conditions; `None` for an external store, and with write-back.
    pub(super) fn space(&self) -> Option<&Space> {
        match &self.component.store {
            AnyStore::Embedded(store) if !self.writes_back() => Some(store.space()),
            _ => None,
        }
    }

    /// Where a change can store the request's idempotency key, for [`once`](outrigger_server::idempotency::once).
    pub(super) fn commit(&self) -> (Option<&Space>, &OnceLock<Receipt>) {
        (self.space(), &self.receipt)
    }

    /// The error of a store that cannot list its keys.
    pub(super) fn no_queries(&self) -> Fault {
        let message = "state store does not support querying";
        let name = &self.component.name;
        Fault::new(&codes::STATE_NO_QUERIES, message).about("state", name, false)
    }

    /// Reads one key.
    pub(super) async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, Fault> {
        let physical = self.physical(key)?;
        if let Some(store) = self.direct() {
            let started = self.host.world.mono();
            self.per_app.heat.count_uses(
                &self.component.name,
                iter::once(&*physical),
                Access::Read,
                started,
            );
            let found = store.read_one(&physical, self.oldest).await;

            // The first mark may have been made during the read, and the value be that of its saga. Then the layers read again.
            if !self.pending.matters(self.marks()) {
                return match self.end_direct_read(key, started, found) {
                    Ok(Some(item)) if self.may_be_encrypted(&item) => self.decrypt(key, Some(item)),
                    other => other,
                };
            }
        }

        // Boxed, so that the future of a direct read is small.
        Box::pin(self.get_through(STACK, physical, key, deadline)).await
    }

    /// Reads one key, without decrypting its value.
    pub(super) async fn get_stored(
        &self,
        key: &str,
        deadline: Deadline,
    ) -> Result<Option<Item>, Fault> {
        self.get_physical(self.physical(key)?, key, deadline).await
    }

    /// The same for the `physical` form of `key`.
    pub(super) async fn get_physical(
        &self,
        physical: String,
        key: &str,
        deadline: Deadline,
    ) -> Result<Option<Item>, Fault> {
        self.get_through(STORED, physical, key, deadline).await
    }

    async fn get_through(
        &self,
        layers: impl Layer,
        physical: String,
        key: &str,
        deadline: Deadline,
    ) -> Result<Option<Item>, Fault> {
        self.count_uses(iter::once(&*physical), Access::Read);
        let read = Read { keys: &[physical], single: Some(key), deadline };
        layers.read(self, read).await?.pop().unwrap_or(Ok(None))
    }

    /// Reads several keys in one snapshot, in the order asked for. A value that cannot be decrypted, or whose shard is unreachable, is an
    /// error of its key.
    pub(super) async fn get_many(
        &self,
        keys: &[String],
        deadline: Deadline,
    ) -> Result<Vec<Result<Option<Item>, Fault>>, Fault> {
        self.count_metadata(self.request_bytes.saturating_mul(keys.len()))?;
        let physical = keys.iter().map(|key| self.physical(key)).collect::<Result<Vec<_>, _>>()?;
        self.count_uses(physical.iter().map(String::as_str), Access::Read);
        STACK.read(self, Read { keys: &physical, single: None, deadline }).await
    }

    /// The change that sets a key to a value.
    pub(super) fn set(
        &self,
        key: &str,
        data: Bytes,
        content_type: Option<String>,
        write_options: WriteOptions,
    ) -> Result<Change, Fault> {
        let WriteOptions { etag, concurrency, consistency, metadata } = write_options;
        let is_ttl =
            |(name, _): &(&String, &String)| name.eq_ignore_ascii_case(names::TTL_IN_SECONDS);
        let ttl = match metadata.iter().find(is_ttl).map(|(_, text)| text) {
            None => self.component.ttl_default_seconds.map_or(Ttl::Never, Ttl::from_seconds),
            Some(text) => lifetime(text)
                .map_err(|error| malformed(&format!("the lifetime of key {key}: {error}")))?
                .map_or(Ttl::Never, Ttl::After),
        };

        let metadata = self.metadata_for_store(metadata)?;
        let key = self.physical(key)?;
        let (etag, concurrency) = condition(etag, concurrency);
        Ok(Change::Set(Set {
            key,
            data,
            content_type,
            etag,
            concurrency,
            ttl,
            consistency,
            metadata,
        }))
    }

    /// The change that removes a key.
    pub(super) fn delete(&self, key: &str, write_options: WriteOptions) -> Result<Change, Fault> {
        let WriteOptions { etag, concurrency, consistency, metadata } = write_options;
        let metadata = self.metadata_for_store(metadata)?;
        let key = self.physical(key)?;
        let (etag, concurrency) = condition(etag, concurrency);
        Ok(Change::Delete(Delete { key, etag, concurrency, consistency, metadata }))
    }

    /// Applies the changes atomically, and only if all `fences` hold, and those in the metadata of the request.
    pub(super) fn apply(
        &self,
        kind: WriteKind,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        deadline: Deadline,
    ) -> impl Future<Output = Result<(), Fault>> {
        self.apply_with(kind, changes, fences, Vec::new(), deadline)
    }

    /// Like `apply`, and writes `also` in the same commit.
    pub(super) async fn apply_with(
        &self,
        kind: WriteKind,
        mut changes: Vec<Change>,
        mut fences: Vec<Fence>,
        also: Vec<Write>,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        self.count_uses(changes.iter().map(Change::key), Access::Write);
        self.fences.add_to(&mut fences);
        if changes.is_empty() && also.is_empty() {
            return Ok(());
        }
        self.check_support(&changes)?;

        let unchanged = self.joined.as_ref().map(|joined| (joined.key.clone(), joined.revision));
        let guard = Guard { receipt: self.receipt.get().cloned(), absent: Vec::new(), unchanged };
        let Some(store) = self.direct_for_write() else {
            let mut commit = Commit { kind, changes, fences, guard, also, deadline };
            // Boxed, so that the future of a direct write is small.
            return Box::pin(STACK.write(self, &mut commit)).await;
        };

        self.encrypt(kind, &mut changes)?;
        let started = self.host.world.mono();
        let applied = store.apply_guarded(changes, (&fences, &guard), also, deadline).await;
        self.end_direct_write(kind, started, applied)
    }

    /// Refuses a condition or a lifetime that the store would ignore, before a cache can accept it.
    fn check_support(&self, changes: &[Change]) -> Result<(), Fault> {
        let require = |feature| {
            self.component.store.may_support(feature).map_err(|lacking| {
                let message = format!("could not write to {}: {lacking}", self.component.name);
                Fault::new(&codes::STATE_UNSUPPORTED, message)
            })
        };

        for change in changes {
            if change.etag().is_some() || change.concurrency() != Concurrency::LastWrite {
                require(Feature::Etags)?;
            }
            if matches!(change, Change::Set(Set { ttl: Ttl::After(ttl), .. }) if !ttl.is_zero()) {
                require(Feature::Lifetimes)?;
            }
        }
        Ok(())
    }

    /// The result of a write, with the error that the app gets.
    pub(super) fn written<T>(
        &self,
        WriteKind { code: entry, what, .. }: WriteKind,
        result: Result<Result<T, ApplyError>, GaveUp>,
    ) -> Result<T, Fault> {
        let what = || format!("could not {what} {}", self.name());
        let fault = |gave_up: &GaveUp| Fault::new(entry, format!("{}: {gave_up}", what()));
        let result = result.map_err(|gave_up| given_up(fault(&gave_up), &gave_up))?;
        result.map_err(|error| self.apply_fault(error, entry, &what()))
    }

    /// Notes the revision of a write, or returns its error, with the effect that its `attempts` may have had.
    fn end_write(
        &self,
        kind: WriteKind,
        attempts: &OpenAttempts,
        result: Result<Result<u64, ApplyError>, GaveUp>,
    ) -> Result<(), Fault> {
        let revision = self.written(kind, result).map_err(|fault| attempts.overall(fault))?;
        self.revision.store(revision, Ordering::Relaxed);
        Ok(())
    }

    /// Runs an operation under the store's policy and records its metrics. `attempt` is given its deadline.
    pub(super) async fn run<T, E: fmt::Display, F>(
        &self,
        operation: &'static str,
        shard: Option<ShardPolicy>,
        deadline: Deadline,
        class: fn(&Result<T, E>) -> Class,
        attempt: impl FnMut(Deadline) -> F,
    ) -> Result<Result<T, E>, GaveUp>
    where
        F: Future<Output = Result<T, E>>,
    {
        let Self { host, component, .. } = self;
        let (policy, name) = match &shard {
            Some(shard) => (&*shard.policy, &*shard.name),
            None => (&component.outbound, &*component.name),
        };

        let started = host.world.mono();
        let result = policy.run(host, ("Statestore", name), deadline, class, attempt).await;
        self.record(operation, started, class, result.as_ref());
        result
    }

    /// Records an operation that has just ended.
    fn record<T, E: fmt::Display>(
        &self,
        operation: &'static str,
        started: Mono,
        class: fn(&Result<T, E>) -> Class,
        result: Result<&Result<T, E>, &GaveUp>,
    ) {
        let Self { host, component, .. } = self;
        let ok = matches!(result, Ok(Ok(_)));
        if ok {
            // An app that can use the store again must not find it listed as unreachable.
            let is_read = matches!(operation, "get" | "bulk_get" | "list");
            host.component_answered(&component.name, is_read);
        }

        let failure: Option<&dyn fmt::Display> = match result {
            Err(gave_up) => Some(gave_up),
            Ok(answer @ Err(error)) if class(answer) != Class::Ignored => Some(error),
            Ok(_) => None,
        };
        let took = host.world.mono().since(started);
        telemetry::record(host, self.trace, component, operation, Finished { took, ok, failure });
    }

    pub(super) fn physical(&self, key: &str) -> Result<String, Fault> {
        if let Some(scope) = &self.scope {
            return Ok([scope, key].concat());
        }
        let Self { host, component, .. } = self;
        component
            .prefix
            .physical(&host.app_id, &host.namespace, &component.name, key)
            .map_err(|error| self.illegal_key(key, &error))
    }

    /// What the physical keys of the app begin with.
    pub(super) fn key_start(&self) -> String {
        let Self { host, component, .. } = self;
        self.scope.clone().unwrap_or_else(|| {
            component.prefix.start(&host.app_id, &host.namespace, &component.name)
        })
    }

    /// The key without its prefix, as the app knows it.
    pub(super) fn logical_key<'a>(&self, physical: &'a str) -> &'a str {
        if let Some(scope) = &self.scope {
            return physical.strip_prefix(scope).unwrap_or(physical);
        }
        let Self { host, component, .. } = self;
        let prefix = &component.prefix;
        let name = &component.name;
        prefix.strip(&host.app_id, &host.namespace, name, physical).unwrap_or(physical)
    }
}

/// The etag that the key must have, and the concurrency mode. With last-write concurrency no etag is compared.
fn condition(
    etag: Option<String>,
    concurrency: Option<Concurrency>,
) -> (Option<String>, Concurrency) {
    let etag = if concurrency == Some(Concurrency::LastWrite) { None } else { etag };
    (etag, concurrency.unwrap_or_default())
}
