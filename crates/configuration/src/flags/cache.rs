//! The in-memory cache of a store's feature flags, compiled and kept up to date.

use super::{
    document::{BadDocument, Document},
    flag::Flag,
    observed::Observed,
};
use crate::{Action, ApplyError, Change, Follower, GetError, Signature, Store, Version};
use arc_swap::ArcSwap;
use outrigger_conditions::ConditionError;
use outrigger_kernel::{Deadline, TaskHandle};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};
use tokio::sync::OnceCell;

/// Most flags of a store.
pub const FLAGS_MAX: usize = 10_000;

/// Most bytes that the documents and names of a store's flags have together. Every process that is asked for a flag has all of
/// them in memory, and may be asked for all of them at once.
pub const FLAGS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Kept for small changes of flags that are there, so that a full store can still switch one off.
const RESERVE_BYTES: usize = 1024 * 1024;
/// What a small change may add.
const SMALL_BYTES: usize = 4 * 1024;

/// Flags by name, as of one moment.
#[derive(Clone, Debug, Default)]
pub struct FlagSet(BTreeMap<String, Arc<Known>>);

#[derive(Debug)]
struct Known {
    flag: Flag,
    /// The size of its document and name.
    bytes: usize,
}

/// The flags of a configuration store.
pub struct Flags {
    pub(super) store: Store,
    /// Made when a flag is asked for first: most apps have none.
    pub(super) running: OnceCell<Running>,
    pub(super) observed: Mutex<Observed>,
}

pub(super) struct Running {
    pub(super) set: Arc<ArcSwap<FlagSet>>,
    watcher: Option<TaskHandle>,
}

/// Why something could not be done with a flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// There is no such flag.
    #[error("there is no flag {0:?}")]
    NotFound(String),
    /// The document is no flag.
    #[error(transparent)]
    Document(#[from] BadDocument),
    /// Too many flags.
    #[error("a store has at most {FLAGS_MAX} flags; delete those that have expired")]
    TooMany,
    /// Too large together.
    #[error(
        "the flags of a store have at most {FLAGS_BYTES_MAX} bytes together; delete those that have expired, or make this one smaller"
    )]
    TooLarge,
    /// Outcomes of a variant that is not there.
    #[error("the flag has no variant {0:?}; report outcomes by the names of its variants")]
    NoVariant(String),
    /// It could not be read.
    #[error(transparent)]
    Get(#[from] GetError),
    /// It could not be written.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

impl FlagError {
    /// Whether the same may succeed in a moment.
    #[must_use]
    pub fn is_passing(&self) -> bool {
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
        self.0.get(name).map(|known| &known.flag)
    }

    /// All flags, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Flag)> {
        self.0.iter().map(|(name, known)| (name.as_str(), &known.flag))
    }

    /// Whether a flag called `name` whose document has `bytes` can be there besides the others.
    fn check_room(&self, name: &str, bytes: usize) -> Result<(), FlagError> {
        let before = self.0.get(name).map(|known| known.bytes);
        if before.is_none() && self.0.len() >= FLAGS_MAX {
            return Err(FlagError::TooMany);
        }
        let (after, all) = (name.len() + bytes, self.0.values().map(|known| known.bytes));
        let sum = all.sum::<usize>() + after - before.unwrap_or_default();
        let small = before.is_some_and(|before| after <= before + SMALL_BYTES);
        let room = FLAGS_BYTES_MAX + if small { RESERVE_BYTES } else { 0 };
        if sum > room { Err(FlagError::TooLarge) } else { Ok(()) }
    }

    /// The same flags with what has changed.
    fn with(&self, changed: BTreeMap<String, Version>) -> Self {
        let mut flags = self.0.clone();
        for (name, version) in changed {
            let Some(text) = version.value else {
                flags.remove(&name);
                continue;
            };
            let (flag, bytes) = (Document::parse(&text), name.len() + text.len());
            match flag.and_then(|document| Flag::compile(&name, version.number, document)) {
                Ok(flag) => drop(flags.insert(name, Arc::new(Known { flag, bytes }))),
                Err(error) => {
                    tracing::error!(flag = name, %error, "a flag cannot be read; it stays as it was");
                }
            }
        }
        Self(flags)
    }
}

impl Flags {
    /// The flags of `store`. They have their own names: no flag is a key of the store, and no key a flag.
    #[must_use]
    pub fn of(store: &Store) -> Self {
        Self { store: store.flags(), running: OnceCell::new(), observed: Mutex::default() }
    }

    /// Whether both are the flags of the same store.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.store.is_same(&other.store)
    }

    /// The flags as they are known here, a few milliseconds behind the store at most while that is there. Only the first
    /// call reads the store, and only that one can fail.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn current(&self) -> Result<Arc<FlagSet>, GetError> {
        let running = self.running.get_or_try_init(|| Box::pin(self.start())).await?;
        Ok(running.set.load_full())
    }

    /// The same without waiting: `None` until [`Flags::current`] has read them once.
    #[must_use]
    pub fn known(&self) -> Option<Arc<FlagSet>> {
        self.running.get().map(|running| running.set.load_full())
    }

    async fn start(&self) -> Result<Running, GetError> {
        let mut follower = self.store.follow_from_nothing(&[]);
        let mut first = FlagSet::default();
        while follower.is_due() {
            first = first.with(follower.look().await?);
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
        let mut found = self.store.get(&[name.to_owned()]).await?;
        let version = found.remove(name).ok_or_else(|| FlagError::NotFound(name.to_owned()))?;
        let document = Document::parse(version.value.as_deref().unwrap_or_default())?;
        Ok((document, version))
    }

    /// The versions of a flag, newest first.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn history(&self, name: &str, limit: usize) -> Result<Vec<Version>, FlagError> {
        let past = self.store.history(name, limit).await?;
        if past.is_empty() { Err(FlagError::NotFound(name.to_owned())) } else { Ok(past) }
    }

    /// Gives a flag a document, iff it has the version `expected` (0: there is none); `None` for whatever it has. Answers the
    /// new version.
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
        let mut begun = None;
        if let Some(rollout) = document.rollout.as_mut().filter(|rollout| rollout.started.is_none())
        {
            rollout.started = Some(self.store.space().now().0);
            begun = rollout.started;
        }
        document.check_rollout()?;
        Flag::compile(name, 0, document.clone())?;
        let text = document.to_text();
        self.current().await?.check_room(name, text.len())?;
        let change = Change { expected, ..Change::set(name, text) };
        let mut standing = self.store.apply(&[change], signature, deadline).await?;
        if let Some(begun) = begun {
            self.forget_before(name, begun).await;
        }
        standing.remove(name).ok_or_else(|| FlagError::NotFound(name.to_owned()))
    }

    /// Removes a flag, as [`Flags::put`] sets one. Its history stays. Whether there was one.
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
        let standing = self.store.apply(&[change], signature, deadline).await?;
        if standing.is_empty() { Err(FlagError::NotFound(name.to_owned())) } else { Ok(()) }
    }
}

async fn watch(mut follower: Follower, set: Arc<ArcSwap<FlagSet>>) {
    loop {
        let changed = follower.changed().await;
        // This task alone writes it.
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
