//! The in-memory cache of a store's feature flags, compiled and kept up to date.

use super::{
    counters,
    document::{BadDocument, Document},
    flag::Flag,
    observed::Observed,
    pause::{paused_since, pauses},
    rollout::Rollout,
};
use crate::{
    Action, ApplyError, Change, Follower, GetError, Signature, Store, Version,
    last_known::READ_TIMEOUT_WITHOUT_COPY,
};
use arc_swap::ArcSwap;
use outrigger_conditions::ConditionError;
use outrigger_kernel::{Deadline, TaskHandle, Wall};
use outrigger_work::RETRY_DELAY;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, sync::Arc};
use tokio::sync::OnceCell;

/// Most flags of a store.
pub const FLAGS_MAX: usize = 10_000;

/// Most bytes of the documents and names of a store's flags together. Every process that evaluates a flag keeps all of
/// them in memory, and one request may evaluate all of them.
pub const FLAGS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Reserved for small changes of existing flags, so that a flag can be switched off even in a full store.
const RESERVE_BYTES: usize = 1024 * 1024;
/// Most bytes that a small change may add.
const SMALL_BYTES: usize = 4 * 1024;

/// A snapshot of all flags, by name.
#[derive(Clone, Debug, Default)]
pub struct FlagSet(BTreeMap<String, Arc<CachedFlag>>);

#[derive(Debug)]
struct CachedFlag {
    flag: Flag,
    /// The size of its document and name.
    bytes: usize,
}

/// The flags of a configuration store.
pub struct Flags {
    pub(super) store: Store,
    /// Started on first use: most apps have no flags.
    pub(super) running: OnceCell<Running>,
    pub(super) observed: Mutex<Observed>,
}

pub(super) struct Running {
    pub(super) set: Arc<ArcSwap<FlagSet>>,
    watcher: Option<TaskHandle>,
}

/// Why a flag operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// There is no such flag.
    #[error("there is no flag {0:?}")]
    NotFound(String),
    /// The document is invalid.
    #[error(transparent)]
    Document(#[from] BadDocument),
    /// Too many flags.
    #[error("a store has at most {FLAGS_MAX} flags; delete those that have expired")]
    TooMany,
    /// The flags are too large together.
    #[error(
        "the flags of a store have at most {FLAGS_BYTES_MAX} bytes together; delete those that have expired, or make this one smaller"
    )]
    TooLarge,
    /// Outcomes were reported for an unknown variant.
    #[error("the flag has no variant {0:?}; report outcomes by the names of its variants")]
    NoVariant(String),
    /// The read failed.
    #[error(transparent)]
    Get(#[from] GetError),
    /// The write failed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

impl FlagError {
    /// Whether the error is transient, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        let no_thread = |error: &BadDocument| {
            matches!(error, BadDocument::Condition(ConditionError::NoThread { .. }))
        };
        matches!(self, Self::Document(error) if no_thread(error))
    }
}

impl FlagSet {
    /// The flag called `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Flag> {
        self.0.get(name).map(|cached| &cached.flag)
    }

    /// All flags, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Flag)> {
        self.0.iter().map(|(name, cached)| (name.as_str(), &cached.flag))
    }

    /// Checks that a flag `name` with a document of `bytes` fits within the store's limits.
    fn check_room(&self, name: &str, bytes: usize) -> Result<(), FlagError> {
        let before = self.0.get(name).map(|cached| cached.bytes);
        if before.is_none() && self.0.len() >= FLAGS_MAX {
            return Err(FlagError::TooMany);
        }
        let after = name.len() + bytes;
        let sizes = self.0.values().map(|cached| cached.bytes);
        let sum = sizes.sum::<usize>() + after - before.unwrap_or_default();
        let small = before.is_some_and(|before| after <= before + SMALL_BYTES);
        let room = FLAGS_BYTES_MAX + if small { RESERVE_BYTES } else { 0 };
        if sum > room { Err(FlagError::TooLarge) } else { Ok(()) }
    }

    /// A copy of the set with the `changed` flags applied.
    fn with(&self, changed: BTreeMap<String, Version>) -> Self {
        let mut flags = self.0.clone();
        for (name, version) in changed {
            let Some(text) = version.value else {
                flags.remove(&name);
                continue;
            };
            let flag = Document::parse(&text);
            let bytes = name.len() + text.len();
            match flag.and_then(|document| Flag::compile(&name, version.number, document)) {
                Ok(flag) => drop(flags.insert(name, Arc::new(CachedFlag { flag, bytes }))),
                Err(error) => {
                    tracing::error!(flag = name, %error, "a flag cannot be read; it stays as it was");
                }
            }
        }
        Self(flags)
    }
}

impl Flags {
    /// The flags of `store`. Flag names and configuration keys are separate namespaces.
    #[must_use]
    pub fn of(store: &Store) -> Self {
        Self { store: store.flags(), running: OnceCell::new(), observed: Mutex::default() }
    }

    /// Since when the flag `name` has been switched off with this roll-out.
    pub(crate) async fn paused_since(
        &self,
        name: &str,
        rollout: &Rollout,
    ) -> Result<Option<Wall>, GetError> {
        paused_since(&self.store, name, rollout).await
    }

    /// The name under which they are stored.
    pub(crate) fn store_name(&self) -> &str {
        self.store.name()
    }

    /// Whether both are the flags of the same store.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.store.is_same(&other.store)
    }

    /// The cached flags, at most a few milliseconds behind the store while that is available. Only the first call reads
    /// the store, and only that call can fail.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn current(&self) -> Result<Arc<FlagSet>, GetError> {
        match self.cached() {
            Some(cached) => Ok(cached),
            None => {
                self.store
                    .space()
                    .unless_unavailable(READ_TIMEOUT_WITHOUT_COPY, self.load())
                    .await?
            }
        }
    }

    /// Loads the flags in the background, so that they are known when the store goes away.
    pub fn preload(self: &Arc<Self>) {
        let flags = Arc::downgrade(self);
        let world = self.store.space().world();
        let clock = Arc::clone(world);
        let loading = async move {
            while let Some(flags) = flags.upgrade() {
                if flags.load().await.is_ok() {
                    return;
                }
                drop(flags);
                clock.sleep(RETRY_DELAY).await;
            }
        };
        drop(world.spawn("loading flags", Box::pin(loading)));
    }

    /// Whether the store of the flags depends on another process or machine.
    #[must_use]
    pub fn can_be_unavailable(&self) -> bool {
        self.store.space().can_be_unavailable()
    }

    /// Another name for [`Self::can_be_unavailable`].
    #[must_use]
    pub fn can_be_away(&self) -> bool {
        self.can_be_unavailable()
    }

    async fn load(&self) -> Result<Arc<FlagSet>, GetError> {
        let running = self.running.get_or_try_init(|| Box::pin(self.start())).await?;
        Ok(running.set.load_full())
    }

    /// The cached flags, without waiting: `None` until [`Flags::current`] has loaded them.
    #[must_use]
    pub fn cached(&self) -> Option<Arc<FlagSet>> {
        self.running.get().map(|running| running.set.load_full())
    }

    async fn start(&self) -> Result<Running, GetError> {
        let mut follower = self.store.follow_from_nothing(&[]);
        let mut first = FlagSet::default();
        while follower.has_unread() {
            first = first.with(follower.read_changes().await?);
        }
        let set = Arc::new(ArcSwap::from_pointee(first));
        let world = self.store.space().world();
        let watcher = world.spawn("flags", Box::pin(watch(follower, Arc::clone(&set))));
        Ok(Running { set, watcher: Some(watcher) })
    }

    /// The document of a flag and its version.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn read(&self, name: &str) -> Result<(Document, Version), FlagError> {
        self.store.space().check_outage().map_err(GetError::from)?;
        let mut versions = self.store.get(&[name.to_owned()]).await?;
        let version = versions.remove(name).ok_or_else(|| FlagError::NotFound(name.to_owned()))?;
        let document = Document::parse(version.value.as_deref().unwrap_or_default())?;
        Ok((document, version))
    }

    /// The versions of a flag, newest first.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn history(&self, name: &str, limit: usize) -> Result<Vec<Version>, FlagError> {
        let versions = self.store.history(name, limit).await?;
        if versions.is_empty() { Err(FlagError::NotFound(name.to_owned())) } else { Ok(versions) }
    }

    /// Sets the document of a flag, if the flag has the version `expected` (0: it does not exist; `None`: no
    /// condition). Returns the new version. If this enables the flag, its roll-out resumes at the step that it had reached.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn put(
        &self,
        name: &str,
        mut document: Document,
        expected: Option<u64>,
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<Version, FlagError> {
        if document.enabled
            && let Some(rollout) = &mut document.rollout
            && let Some(paused) = self.paused_since(name, rollout).await?
        {
            rollout.resume(paused, self.store.space().now());
        }

        let mut started = None;
        if let Some(rollout) = document.rollout.as_mut().filter(|rollout| rollout.started.is_none())
        {
            rollout.started = Some(self.store.space().now().0);
            started = rollout.started;
        }
        document.check_rollout()?;
        Flag::compile(name, 0, document.clone())?;

        let text = document.to_text();
        self.current().await?.check_room(name, text.len())?;
        let change = Change { expected, ..Change::set(name, text) };
        let mut current = self.store.apply(&[change], signature, deadline).await?;
        if let Some(started) = started {
            counters::remove_before(&self.store, name, started).await;
        }
        current.remove(name).ok_or_else(|| FlagError::NotFound(name.to_owned()))
    }

    /// Deletes a flag, with `expected` as in [`Flags::put`]. Its history stays.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn delete(
        &self,
        name: &str,
        expected: Option<u64>,
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<(), FlagError> {
        let change = Change { expected, ..Change::new(name, Action::Delete) };
        let current = self.store.apply(&[change], signature, deadline).await?;
        if current.is_empty() { Err(FlagError::NotFound(name.to_owned())) } else { Ok(()) }
    }

    /// Deletes the earlier versions of the flag `name`, which may be deleted itself. Returns `false`, and deletes nothing, if one of
    /// them has the beginning of a pause: without it, the roll-out would skip steps that were never tested.
    pub(crate) async fn delete_history(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<bool, FlagError> {
        let newest = self.store.history(name, 2).await?;
        let Some(current) = newest.first() else {
            return Err(FlagError::NotFound(name.to_owned()));
        };
        let document = current.value.as_deref().and_then(|text| Document::parse(text).ok());
        if let Some(rollout) = document.and_then(|document| document.rollout)
            && rollout.started.is_some()
            && rollout.stopped.is_none()
            && let [current, previous] = &newest[..]
            && pauses(current, &rollout)
            && pauses(previous, &rollout)
        {
            return Ok(false);
        }
        self.store.trim_history(name, current.number, deadline).await?;
        Ok(true)
    }
}

async fn watch(mut follower: Follower, set: Arc<ArcSwap<FlagSet>>) {
    loop {
        let changed = follower.changed().await;
        // Only this task writes the set.
        let next = set.load().with(changed);
        set.store(Arc::new(next));
    }
}

impl Drop for Flags {
    fn drop(&mut self) {
        let watcher = self.running.get_mut().and_then(|running| running.watcher.take());
        if let Some(watcher) = watcher {
            watcher.abort();
        }
    }
}

impl fmt::Debug for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Flags of {:?}", self.store)
    }
}
