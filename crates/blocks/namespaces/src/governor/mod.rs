//! [`Governor`]: stands before the engine, where the commits of all runtimes pass.
//!
//! It refuses commits to ranges that no longer exist, applies quotas, and adds to a commit the copies of events whose topic is granted.

mod copies;
mod meter;
mod rate;

use crate::{
    CatalogFollower, NamespaceError,
    follower::CatalogIndex,
    pods,
    tables::{COMMON, Namespace, split_key},
};
use bytes::Bytes;
use meter::Meter;
use outrigger_command::output;
use outrigger_coordination::Registry;
use outrigger_kernel::{
    AppName, BoxFuture, DEFAULT_NAMESPACE, Wall, markers::Marker, namespace_or_default,
};
use outrigger_keyspace::{
    CommitError, CommitId, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot,
    Space, Status, StoreFault, Transaction, Watch, Write, accepted,
};
use outrigger_server::{Blocks, roles::Storage};
use parking_lot::Mutex;
use rate::Pacer;
use std::{collections::HashMap, path::Path, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Work in progress may pass the quota by as much again, and by at least this.
const RESERVE_BYTES_MIN: u64 = 16 << 20;
/// Keeps clients that retry at once from making refusals a flood of their own.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// What a commit is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Request,
    /// See [`accepted`].
    AcceptedWork,
}

impl Origin {
    /// An external store's outbox can accept work without end, so a quarter of the reserve is kept for what is already in the store.
    fn intake_limit(self, quota: u64) -> u64 {
        match self {
            Self::Request => quota,
            Self::AcceptedWork => quota.saturating_add(reserve(quota) / 4 * 3),
        }
    }

    /// Takes the mark off `transaction`, if it has one.
    fn take_from(transaction: &mut Transaction) -> Self {
        let is_mark = |write: &mut Write| matches!(write, Write::Delete { key } if split_key(key).1 == accepted::MARK);
        transaction.writes.pop_if(is_mark).map_or(Self::Request, |_| Self::AcceptedWork)
    }
}

/// What one range has used.
#[derive(Debug)]
struct Account {
    meter: Arc<Meter>,
    commits: Mutex<Pacer>,
    /// For commits that make room, such as acknowledgements and renewals of leases. They must not queue behind a flood.
    upkeep: Mutex<Pacer>,
    /// The size at which the range was first found beyond its reserve. A lowered quota can put it far beyond.
    overdrawn_at: Mutex<Option<u64>>,
}

impl Account {
    /// Beyond the reserve, only commits that make room are accepted. A bound host can claim that of any, so they too have a limit.
    async fn has_reserve(&self, quota: u64, makes_room: bool) -> bool {
        let limit = quota.saturating_add(reserve(quota));
        let bytes = self.meter.bytes_against(limit).await;
        let mut overdrawn_at = self.overdrawn_at.lock();
        if bytes < limit {
            *overdrawn_at = None;
            return true;
        }
        makes_room && bytes < overdrawn_at.get_or_insert(bytes).saturating_add(reserve(quota))
    }
}

/// An engine under the rules of its namespaces.
#[derive(Debug)]
pub struct Governor {
    catalog: Arc<CatalogFollower>,
    blocks: &'static Blocks,
    intake_tables: Vec<u16>,
    common: Arc<Meter>,
    accounts: Mutex<HashMap<u32, Arc<Account>>>,
}

impl Governor {
    /// Governs the engine of `store` until `stop`.
    #[must_use]
    pub fn new(store: Space, blocks: &'static Blocks, stop: CancellationToken) -> Arc<Self> {
        let catalog = CatalogFollower::new(store, stop);
        Arc::new(Self {
            common: Meter::new(COMMON, Arc::clone(&catalog), blocks),
            intake_tables: blocks.storage().flat_map(Storage::intake_tables).collect(),
            accounts: Mutex::default(),
            catalog,
            blocks,
        })
    }

    fn engine(&self) -> &dyn KeySpace {
        &**self.catalog.store.engine()
    }

    fn account(&self, range: u32) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        let new = || {
            let meter = Meter::new(range, Arc::clone(&self.catalog), self.blocks);
            Arc::new(Account {
                meter,
                commits: Mutex::default(),
                upkeep: Mutex::default(),
                overdrawn_at: Mutex::default(),
            })
        };
        Arc::clone(accounts.entry(range).or_insert_with(new))
    }

    /// Whether a commit to the common range may publish to a granted topic.
    fn may_need_copies(&self, transaction: &Transaction) -> bool {
        self.catalog.index.load().as_ref().is_none_or(|index| !index.topics.is_empty())
            && transaction.writes.iter().any(copies::concerns_grants)
    }

    async fn admit(
        &self,
        index: &CatalogIndex,
        range: u32,
        transaction: &Transaction,
        origin: Origin,
    ) -> Result<(), CommitError> {
        let Some((name, namespace)) = index.namespace_of(range) else {
            return Err(CommitError::Unavailable(
                "the namespace of this runtime was deleted or restored".to_owned(),
            ));
        };
        if namespace.next_range == Some(range) {
            return Ok(());
        }

        let account = self.account(range);
        let bytes = added_bytes(&transaction.writes);
        if let Some(quota) = namespace.bytes_max
            && bytes > 0
        {
            let limit = origin.intake_limit(quota);
            let is_full =
                !transaction.makes_room && account.meter.bytes_against(limit).await >= limit;
            if is_full
                && Box::pin(self.is_intake(transaction)).await.map_err(CommitError::unreadable)?
            {
                return Err(over_quota(name, quota));
            }
            if !account.has_reserve(quota, transaction.makes_room).await {
                return Err(over_quota(name, quota));
            }
        }

        if let Some(rate) = namespace.commit_rate_max {
            let world = self.catalog.store.world();
            let pacer = if transaction.makes_room { &account.upkeep } else { &account.commits };
            let wait = pacer.lock().admit(bytes, rate, world.mono());
            match wait {
                Some(Duration::ZERO) => {}
                Some(wait) => world.sleep(wait).await,
                None => {
                    world.sleep(rate::WAIT_MAX).await;
                    return Err(CommitError::Unavailable(format!(
                        "the namespace {name} is over its quota of {rate} commits per second {}",
                        Marker::Throttled
                    )));
                }
            }
        }
        account.meter.note(bytes);
        Ok(())
    }

    /// Whether `transaction` only begins something: it adds rows to [intake tables](Storage::intake_tables), and changes none that exists.
    async fn is_intake(&self, transaction: &Transaction) -> Result<bool, ReadError> {
        let mut adds = false;
        let mut keys = Vec::new();
        for write in &transaction.writes {
            let table = split_key(write.start()).1.first_chunk().copied().map(u16::from_be_bytes);
            if !table.is_some_and(|table| self.intake_tables.contains(&table)) {
                continue;
            }
            match write {
                Write::DeleteRange { .. } => return Ok(false),
                Write::Delete { .. } => {}
                Write::Put { .. } | Write::PutStamped { .. } | Write::Add { .. } => adds = true,
            }
            keys.push(write.start().clone());
        }

        Ok(adds
            && self
                .engine()
                .snapshot(Level::Linearizable)
                .await?
                .get_many(&keys)
                .await?
                .iter()
                .all(Option::is_none))
    }

    async fn commit_in(
        &self,
        range: u32,
        mut transaction: Transaction,
        origin: Origin,
    ) -> Result<Committed, CommitError> {
        let index = self
            .catalog
            .get(|catalog| range == COMMON || catalog.namespace_of(range).is_some())
            .await
            .map_err(CommitError::unreadable)?;
        let mut admitted = if range == COMMON {
            // Without the delay of other refusals, since the runtime keeps writing until it has this one.
            check_registrations(&index, &transaction)?;
            Box::pin(self.check_not_among_pods(&index, &transaction)).await?;
            Ok(())
        } else {
            self.admit(&index, range, &transaction, origin).await
        };
        if admitted.is_ok() && !index.topics.is_empty() {
            admitted = Box::pin(self.add_copies(&index, &mut transaction, origin)).await;
        }

        match admitted {
            Ok(()) => self.engine().commit(transaction).await,
            Err(refusal) => self.refuse(transaction.id, refusal).await,
        }
    }

    /// Releases before 0.4 do not know the ranges of pods, and would run their apps without their data.
    async fn check_not_among_pods(
        &self,
        index: &CatalogIndex,
        transaction: &Transaction,
    ) -> Result<(), CommitError> {
        for write in &transaction.writes {
            let Some((namespace, id)) = registered_app(write) else { continue };
            let app = AppName::new(&namespace, &id);
            if index.catalog.contains_key(&pods::name_of(app.namespace())) {
                pods::check_not_among_pods(&self.catalog.store, app)
                    .await
                    .map_err(NamespaceError::into_refusal)?;
            }
        }
        Ok(())
    }

    /// A refusal says that nothing has changed, which is wrong for the duplicate of a commit that was accepted.
    async fn refuse(
        &self,
        id: Option<CommitId>,
        refusal: CommitError,
    ) -> Result<Committed, CommitError> {
        self.catalog.store.world().sleep(REFUSAL_DELAY).await;
        if id.is_none() {
            return Err(refusal);
        }

        // An engine looks for the id first. If it does not know the id, a read from the future is a conflict.
        let question = Transaction {
            id,
            read_revision: u64::MAX,
            read_keys: vec![Bytes::from_static(b"\0")],
            ..Transaction::default()
        };
        match self.engine().commit(question).await {
            Err(CommitError::Conflict) => Err(refusal),
            answer => answer,
        }
    }
}

fn reserve(quota: u64) -> u64 {
    quota.max(RESERVE_BYTES_MIN)
}

/// The namespace and the id of the app that `write` makes known.
fn registered_app(write: &Write) -> Option<(String, String)> {
    let Write::Put { key, .. } = write else { return None };
    Registry::known_app(key)
}

/// The namespaces, other than the default one, whose apps `transaction` registers in the common range.
fn registered_namespaces(transaction: &Transaction) -> impl Iterator<Item = String> {
    transaction
        .writes
        .iter()
        .filter_map(Registry::registered_namespace)
        .filter(|namespace| namespace_or_default(namespace) != DEFAULT_NAMESPACE)
}

/// Releases before 0.4 know no isolation, and would run the apps of an isolated namespace without their data.
fn check_registrations(index: &CatalogIndex, transaction: &Transaction) -> Result<(), CommitError> {
    let has_left =
        |name: &String| index.catalog.get(name).is_some_and(Namespace::has_left_common_range);
    match registered_namespaces(transaction).find(has_left) {
        Some(name) => Err(NamespaceError::Ignored(name).into_refusal()),
        None => Ok(()),
    }
}

fn over_quota(name: &str, quota: u64) -> CommitError {
    CommitError::Full(format!(
        "{}: the namespace {name} may store {}; delete data, or raise that with `outrigger namespace quota`",
        StoreFault::OVER_QUOTA,
        output::size(quota)
    ))
}

fn added_bytes(writes: &[Write]) -> u64 {
    let bytes = |write: &Write| match write {
        Write::Put { key, value, .. } => key.len() + value.len(),
        Write::PutStamped { prefix, suffix, value, .. } => {
            prefix.len() + suffix.len() + value.len()
        }
        Write::Add { key, .. } => key.len(),
        Write::Delete { .. } | Write::DeleteRange { .. } => 0,
    };
    writes.iter().map(bytes).sum::<usize>() as u64
}

impl KeySpace for Governor {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.engine().snapshot(level)
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let origin = Origin::take_from(&mut transaction);
        // Only changes of the catalog span several ranges, and they begin in the common one.
        let range = transaction.writes.first().map_or(COMMON, |first| split_key(first.start()).0);
        if range == COMMON {
            self.common.keep_measuring();
            if !self.may_need_copies(&transaction)
                && registered_namespaces(&transaction).next().is_none()
                && transaction.writes.iter().all(|write| registered_app(write).is_none())
            {
                return self.engine().commit(transaction);
            }
        }
        Box::pin(self.commit_in(range, transaction, origin))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine().watch(range)
    }

    fn now(&self) -> Wall {
        self.engine().now()
    }

    fn knows_time(&self) -> bool {
        self.engine().knows_time()
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        self.engine().commits_after(revision)
    }

    fn status(&self) -> Status {
        self.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine().checkpoint(target)
    }
}
