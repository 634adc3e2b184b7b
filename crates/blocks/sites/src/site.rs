//! [`Site`], its identity, and the [`View`] with which each of its transactions begins.

use crate::{
    Vector,
    tables::{
        ACKNOWLEDGED, ANNOUNCED, CONFLICTS, FLOOR, HEARD, IDENTITY, Identity, LAST_WRITE, LOG,
        STAGED, STATE, State, VERSIONS,
    },
};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_keyspace::{KeyRange, Page, Record, Space, StoreFault, TransactError, Tx, Write};
use outrigger_state::{ApplyError, Encryption, GetError, Refusal};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The timeout of a transaction that no app has set one for.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a site.
#[derive(Clone, Debug)]
pub struct SiteSettings {
    /// The name of the store, which is the same at all sites.
    pub store: String,
    /// The name of this site.
    pub site: String,
    /// The names of the sites with which it exchanges logs.
    pub peers: Vec<String>,
    /// Whether the app resolves conflicts. Otherwise the last write wins.
    pub keeps_siblings: bool,
    /// The only site that takes writes, until another is promoted.
    pub writer: Option<String>,
    /// How long the log is kept for a peer that does not have it.
    pub keep_log: Duration,
    /// How values are encrypted.
    pub encryption: Encryption,
}

/// One site of a replicated store.
#[derive(Debug)]
pub struct Site {
    pub(crate) space: Space,
    pub(crate) settings: SiteSettings,
    /// The key of its single rows, and the start of all others.
    pub(crate) name: (String,),
    /// The entry `encryptedOnly`, or `false` once its absence has been logged.
    pub(crate) is_encrypted_only: OnceLock<bool>,
    /// The name under which two sites were last found running, and when.
    pub(crate) shared_name: Mutex<Option<(String, Mono)>>,
}

/// Why an operation of a site has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteError {
    /// The key space has failed.
    #[error(transparent)]
    Store(StoreFault),
    /// A request is refused.
    #[error(transparent)]
    Refused(Refusal),
    /// The condition of a change to this key does not hold.
    #[error("the etag given for {0:?} does not match")]
    Mismatch(String),
    /// A link has to end, for this reason.
    #[error("{0}")]
    Link(String),
}

impl<T: Into<StoreFault>> From<T> for SiteError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

impl SiteError {
    pub(crate) fn link(why: &str) -> Self {
        Self::Link(why.to_owned())
    }

    pub(crate) fn of_read(self) -> GetError {
        match self {
            Self::Store(fault) => GetError::Store(fault),
            Self::Refused(refusal) => GetError::Refused(refusal),
            other => StoreFault::Unavailable(other.to_string()).into(),
        }
    }

    pub(crate) fn of_write(self) -> ApplyError {
        match self {
            Self::Store(fault) => fault.into(),
            Self::Mismatch(key) => ApplyError::EtagMismatch { key },
            other => other.of_read().before_write(),
        }
    }
}

/// The result of the body of a transaction.
pub(crate) type Step<T> = Result<T, TransactError<SiteError>>;

pub(crate) fn abort<T>(error: SiteError) -> Step<T> {
    Err(TransactError::Refused(error))
}

/// What a site has seen, at the snapshot of a transaction. Only its identity is checked at the commit.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) id: u64,
    /// The writes that it has, with its own.
    pub(crate) vector: Vector,
    pub(crate) state: State,
}

impl View {
    /// The writes that its rows may show: also those of a copy that is being merged.
    pub(crate) fn context(&self) -> Vector {
        let mut context = self.vector.clone();
        self.state
            .copy
            .iter()
            .flat_map(|copy| &copy.merging)
            .for_each(|merging| context.join(&merging.vector));
        context
    }

    /// The context for a client. Sites apply writes in causal order, so one that has it has all of [`View::context`].
    pub(crate) fn client_context(&self) -> Vector {
        let mut context = self.context();
        context.revisions.retain(|id, revision| *revision > self.state.implied.get(*id));
        context
    }

    /// The site ids that versions may have.
    pub(crate) fn origins(&self) -> BTreeSet<u64> {
        self.context().revisions.into_keys().chain([self.id]).collect()
    }

    /// One of `peers` that had writes when this site first met it, which this site still lacks.
    pub(crate) fn behind<'a>(&self, peers: &'a [String]) -> Option<&'a String> {
        peers.iter().find(|peer| {
            self.state.first_met.get(*peer).is_some_and(|had| !had.is_within(&self.vector))
        })
    }

    /// Whether a read could miss old keys, or show a part of a transaction: the site is new and has not caught up with any of its
    /// `peers`, or it is merging a copy.
    pub(crate) fn is_incomplete(&self, peers: &[String]) -> bool {
        let is_new = self.state.began_empty
            && !self.state.first_met.values().any(|had| had.is_within(&self.vector));
        self.is_merging() || is_new && self.behind(peers).is_some()
    }

    pub(crate) fn is_merging(&self) -> bool {
        self.state.copy.as_ref().is_some_and(|copy| copy.merging.is_some())
    }

    /// Ends a link that began with another identity, since what it has told its peer may no longer hold.
    pub(crate) fn expect(&self, id: u64) -> Step<()> {
        if self.id == id {
            Ok(())
        } else {
            abort(SiteError::link("this site was restored or reset"))
        }
    }
}

impl Site {
    /// The site whose rows are in `space`. It exchanges nothing by itself.
    #[must_use]
    pub fn new(space: Space, settings: SiteSettings) -> Arc<Self> {
        Arc::new(Self {
            is_encrypted_only: OnceLock::new(),
            shared_name: Mutex::default(),
            space,
            name: (settings.store.clone(),),
            settings,
        })
    }

    pub(crate) fn world(&self) -> &dyn World {
        &**self.space.world()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.world(), TIMEOUT)
    }

    /// The name of the store, and then `rest`.
    pub(crate) fn and<T>(&self, rest: T) -> (String, T) {
        (self.name.0.clone(), rest)
    }

    /// `None` if the site needs a new identity.
    async fn view(&self, tx: &Tx) -> Step<Option<View>> {
        let last_write = LAST_WRITE.key(&self.name);
        let (identity, last, state) = futures_util::join!(
            tx.get(&IDENTITY, &self.name),
            tx.peek_raw(&last_write),
            tx.peek(&STATE, &self.name)
        );
        let Some((Identity { id }, stored)) = identity? else { return Ok(None) };
        let state = state?.unwrap_or_default();
        let mut vector = state.applied.clone();
        vector.add(id, last?.map_or(0, |value| value.revision));
        Ok((tx.gaps_since(stored.revision) == 0).then_some(View { id, vector, state }))
    }

    /// Takes a new identity. The writes of the old one then count like those of another site.
    async fn rename(&self, tx: &Tx) -> Step<()> {
        let mut state =
            tx.get(&STATE, &self.name).await?.map(|(state, _)| state).unwrap_or_default();
        let identity = tx.get(&IDENTITY, &self.name).await?;
        state.is_restored |= identity.is_some();
        if let Some(((old, _), (_, last))) = identity.zip(tx.get(&LAST_WRITE, &self.name).await?) {
            state.applied.add(old.id, last.revision);
        }
        tx.put(&STATE, &self.name, &state, None);
        tx.put(&IDENTITY, &self.name, &Identity { id: self.world().random() }, None);
        tx.delete(&LAST_WRITE, &self.name);
        tx.making_room();
        Ok(())
    }

    /// Runs a transaction, and returns its result and its revision.
    pub(crate) async fn transact<T, F: Future<Output = Step<T>>>(
        &self,
        deadline: Deadline,
        body: impl Fn(Tx, View) -> F,
    ) -> Result<(T, u64), SiteError> {
        let body = &body;
        let attempt = |tx: Tx| async move {
            match self.view(&tx).await? {
                Some(view) => body(tx, view).await.map(Some),
                None => Box::pin(self.rename(&tx)).await.map(|()| None),
            }
        };

        loop {
            let (done, committed) = Box::pin(self.space.transact(deadline, attempt))
                .await
                .map_err(TransactError::into_error)?;
            if let Some(done) = done {
                return Ok((done, committed.revision));
            }
        }
    }

    /// The same with the default timeout, and without the revision.
    pub(crate) async fn run<T, F: Future<Output = Step<T>>>(
        &self,
        body: impl Fn(Tx, View) -> F,
    ) -> Result<T, SiteError> {
        Ok(self.transact(self.deadline(), body).await?.0)
    }

    pub(crate) async fn look(&self) -> Result<View, SiteError> {
        self.run(|_, view| std::future::ready(Ok(view))).await
    }

    /// Its id, and the writes that it has; `None` while it merges a copy.
    ///
    /// # Errors
    /// When the key space fails.
    pub async fn seen(&self) -> Result<Option<(u64, Vector)>, SiteError> {
        Ok(Some(self.look().await?)
            .filter(|view| !view.is_merging())
            .map(|view| (view.id, view.vector)))
    }

    /// Deletes all that this site has. It is a new site then, and gets everything from its peers.
    ///
    /// # Errors
    /// When the key space fails.
    pub async fn reset(&self) -> Result<(), SiteError> {
        let name = &self.name;
        let ranges = [
            VERSIONS.range(name),
            STAGED.range(name),
            LOG.range(name),
            ACKNOWLEDGED.range(name),
            HEARD.range(name),
            CONFLICTS.range(name),
            ANNOUNCED.range(name),
        ];
        let keys = [IDENTITY.key(name), LAST_WRITE.key(name), FLOOR.key(name)];

        // It may have forgotten its own demotion.
        let value = State { is_restored: true, ..State::default() }.encode_record();
        let writes = ranges
            .map(|range| Write::DeleteRange { range })
            .into_iter()
            .chain(keys.map(|key| Write::Delete { key }))
            .chain([Write::Put { key: STATE.key(name), value, expires_at: None }]);
        Ok(self.space.write(writes.collect()).await.map(drop)?)
    }

    /// Replaces the state, if it is unchanged since the transaction began.
    pub(crate) async fn store(&self, tx: &Tx, state: &State) -> Step<()> {
        tx.get_raw(&STATE.key(&self.name)).await?;
        tx.put(&STATE, &self.name, state, None);
        Ok(())
    }
}

pub(crate) fn rolled_back(site: &str) -> SiteError {
    SiteError::Link(format!(
        "the site {site} has lost writes that another has, as when its files are put back: run outrigger site reset there"
    ))
}

/// What `page` has left of `range`; `None` if it is the last.
pub(crate) fn rest_after(range: &KeyRange, page: &Page) -> Option<KeyRange> {
    match page.entries.last() {
        Some(last) if page.more => Some(range.after(&last.key)),
        _ => None,
    }
}
