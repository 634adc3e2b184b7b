//! Defines, builds and drops the indexes of the embedded store. Each step is one commit, so any runtime can take the next.

use super::{contention, rows::Rows};
use crate::{
    indexed::{Declaration, Index, IndexStatus, Upkeep},
    indexed_prefixes::{BUILD_DELAY, Lease},
    store::Store,
    tables::{
        INDEX_BUILDS, INDEX_DEFINITIONS, IndexBuild, IndexBuilds, IndexDefinitions, IndexPhase,
    },
};
use bytes::Bytes;
use outrigger_coordination::Registry;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, StoreFault, TransactError, Tx, Write};
use outrigger_server::registry::versions::shown;
use outrigger_work::until_done;
use std::time::Duration;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The entries that one commit indexes.
const BATCH_ENTRIES: usize = 1_000;
/// How often a runtime looks at an index that it cannot advance now.
const POLL: Duration = Duration::from_secs(1);
/// After this time without progress, another runtime goes on with a build.
const TAKEOVER: Duration = Duration::from_secs(5);

type StepError = TransactError<StoreFault>;

pub(super) async fn step(store: &Store, declared: &Declaration) -> Result<Upkeep, StoreFault> {
    let space = store.space();
    let deadline = Deadline::after(&**space.world(), STEP_TIMEOUT);
    let stepping =
        space.transact(deadline, |tx| Step { store, declared, tx, now: space.now() }.take());
    let (upkeep, _) = stepping.await.map_err(TransactError::into_error)?;

    // A key that stays listed does no harm, so this must not hold up a build. The next step tries again.
    if let Err(fault) = contention::release_quiet(store, &declared.prefix).await {
        tracing::debug!(%fault, "the quiet keys of an indexed store cannot be put in order now");
    }
    Ok(upkeep)
}

struct Step<'a> {
    store: &'a Store,
    declared: &'a Declaration,
    tx: Tx,
    now: Wall,
}

impl Step<'_> {
    async fn take(self) -> Result<Upkeep, StepError> {
        let key = self.store.index_key(&self.declared.prefix);
        let stored =
            self.tx.get(&INDEX_BUILDS, &key).await?.map(|(builds, _)| builds).unwrap_or_default();
        let mut builds = stored.clone();
        self.update_claims(&mut builds);

        let upkeep = if !builds.by_name.keys().eq(stored.by_name.keys()) {
            // The wait of a new index counts from the next step, when this commit is certainly there.
            self.redefine(&stored, &builds).await?;
            let statuses =
                self.declared.indexes.iter().map(|index| status(&builds.by_name[index.name()]));
            Upkeep { statuses: statuses.collect(), pause: Some(Duration::ZERO) }
        } else if self.declared.indexes.is_empty() {
            let has_claim =
                builds.by_name.values().any(|build| build.claims.contains_key(&self.declared.app));
            Upkeep { statuses: Vec::new(), pause: has_claim.then_some(Declaration::CLAIM_RENEWAL) }
        } else {
            self.advance_all(&mut builds).await?
        };

        if builds != stored {
            if builds.by_name.is_empty() {
                self.tx.delete(&INDEX_BUILDS, &key);
            } else {
                self.tx.put(&INDEX_BUILDS, &key, &builds, None);
            }
        }
        Ok(upkeep)
    }

    /// Renews and ends the app's claims, and removes the indexes that are left without any.
    fn update_claims(&self, builds: &mut IndexBuilds) {
        let Declaration { app, indexes, .. } = self.declared;
        for index in indexes {
            let claims = &mut builds.by_name.entry(index.name().to_owned()).or_default().claims;
            if claims.get(app).is_none_or(|at| self.age(*at) >= Declaration::CLAIM_RENEWAL) {
                claims.insert(app.clone(), self.now.0);
            }
        }

        // The claims on declared indexes are recent now.
        builds.by_name.retain(|_, build| {
            build
                .claims
                .retain(|owner, at| owner != app || self.age(*at) < Declaration::CLAIM_LIFETIME);
            !build.claims.is_empty()
        });
    }

    /// Tells the writers which indexes there are now, and deletes the rows of the others.
    async fn redefine(&self, before: &IndexBuilds, after: &IndexBuilds) -> Result<(), StepError> {
        for name in before.by_name.keys().filter(|name| !after.by_name.contains_key(*name)) {
            self.tx.making_room();
            self.tx
                .write(Write::DeleteRange { range: self.rows(Index::named(name.clone())).range() });
        }

        let key = self.store.index_key(&self.declared.prefix);
        let names: Vec<_> = after.by_name.keys().cloned().collect();
        if names.is_empty() {
            self.tx.delete(&INDEX_DEFINITIONS, &key);
        } else {
            let definitions = IndexDefinitions { names, ..self.definitions().await? };
            self.tx.put(&INDEX_DEFINITIONS, &key, &definitions, None);
        }
        Ok(())
    }

    async fn definitions(&self) -> Result<IndexDefinitions, StepError> {
        let key = self.store.index_key(&self.declared.prefix);
        let stored = self.tx.get(&INDEX_DEFINITIONS, &key).await?;
        Ok(stored.map(|(definitions, _)| definitions).unwrap_or_default())
    }

    async fn advance_all(&self, builds: &mut IndexBuilds) -> Result<Upkeep, StepError> {
        // In this order: a runtime of an earlier release that the list of processes lacks will change the number.
        let upgraded_since =
            Registry::upgraded_since(self.tx.snapshot()).await.map_err(StepError::Refused)?;
        let has_earlier_release = self.has_earlier_release().await.map_err(StepError::Refused)?;

        let mut statuses = Vec::new();
        let mut pause = Declaration::CLAIM_RENEWAL;
        for index in &self.declared.indexes {
            let build = builds.by_name.entry(index.name().to_owned()).or_default();
            if has_earlier_release {
                build.set_phase(IndexPhase::Declared);
                let why = "a runtime of a release before 0.5 uses the store, and does not maintain indexes";
                statuses.push(IndexStatus::Blocked(why.to_owned()));
                continue;
            }

            // One batch is enough for a commit, so the other indexes take their steps later.
            if !pause.is_zero() {
                pause = pause.min(self.advance(index, build, upgraded_since).await?);
            }
            statuses.push(status(build));
        }
        Ok(Upkeep { statuses, pause: Some(pause) })
    }

    /// Returns the time until its next step.
    async fn advance(
        &self,
        index: &Index,
        build: &mut IndexBuild,
        upgraded_since: u64,
    ) -> Result<Duration, StepError> {
        let has_begun = matches!(build.phase(), IndexPhase::Building | IndexPhase::Ready);
        if has_begun && build.upgraded_since != upgraded_since {
            build.set_phase(IndexPhase::Declared);
        }

        let age = self.age(build.since_ms);
        match build.phase() {
            IndexPhase::Ready => return Ok(Declaration::CLAIM_RENEWAL),
            IndexPhase::Waiting if age < BUILD_DELAY => return Ok(POLL),
            IndexPhase::Building if build.builder != self.declared.runtime && age < TAKEOVER => {
                return Ok(POLL);
            }
            IndexPhase::Declared => build.set_phase(IndexPhase::Waiting),
            IndexPhase::Waiting => {
                // Writers that did not know the index have left outdated rows.
                self.tx.write(Write::DeleteRange { range: self.rows(index.clone()).range() });
                build.set_phase(IndexPhase::Building);
                build.upgraded_since = upgraded_since;
                build.after = Bytes::new();
                build.entries = 0;
            }
            IndexPhase::Building => self.index_batch(index, build).await?,
        }
        build.since_ms = self.now.0;
        build.builder = self.declared.runtime;
        Ok(Duration::ZERO)
    }

    /// Adds the rows that the next entries lack.
    async fn index_batch(&self, index: &Index, build: &mut IndexBuild) -> Result<(), StepError> {
        let prefix = &self.declared.prefix;
        let mut range = self.store.region().range(prefix);
        if !build.after.is_empty() {
            range = range.after(&build.after);
        }
        let page = self.tx.snapshot().scan(&range, BATCH_ENTRIES, Direction::Forward).await?;

        let rows = self.rows(index.clone());
        let definitions = self.definitions().await?;
        let mut wanted = Vec::new();
        for entry in &page.entries {
            if let Some(key) = self.store.indexed_key(prefix, &entry.key) {
                let row = rows.current_row(&definitions, key, &entry.value.bytes);
                wanted.push((row, entry.value.expires_at));
            }
        }
        build.entries += wanted.len() as u64;

        // A write that makes this commit run again has written its own row. That row is skipped then, so busy keys cannot stop a build.
        let keys: Vec<_> = wanted.iter().map(|(row, _)| row.key.clone()).collect();
        let present = self.tx.snapshot().get_many(&keys).await?;
        for ((row, expires_at), present) in wanted.into_iter().zip(present) {
            if present.is_none() {
                self.tx.depend_on(row.key.clone());
                self.tx.write(row.put(expires_at));
            }
        }

        match page.entries.last() {
            Some(last) if page.more => build.after = last.key.clone(),
            _ => {
                // A key that stayed here could not be erased.
                build.after = Bytes::new();
                build.set_phase(IndexPhase::Ready);
            }
        }
        Ok(())
    }

    async fn has_earlier_release(&self) -> Result<bool, StoreFault> {
        let processes = Registry::new(self.store.space().clone()).processes().await;
        let processes = processes.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
        // These releases cannot be told apart, and the earliest report no version.
        let earlier = shown("");
        Ok(processes.iter().any(|process| shown(&process.instance.version) == earlier))
    }

    fn rows(&self, index: Index) -> Rows {
        Rows::new(self.store, &self.declared.prefix, index)
    }

    /// A time in the future counts too, so that nothing waits for a clock that was set back.
    fn age(&self, at_ms: u64) -> Duration {
        self.now.distance(Wall(at_ms))
    }
}

fn status(build: &IndexBuild) -> IndexStatus {
    match build.phase() {
        IndexPhase::Declared | IndexPhase::Waiting => IndexStatus::Building(None),
        IndexPhase::Building => IndexStatus::Building(Some(build.entries)),
        IndexPhase::Ready => IndexStatus::Ready,
    }
}

impl Store {
    /// After a commit that has exceeded its `lease`: has the indexes built again that it did not know, since they may lack its entries.
    #[cold]
    pub(crate) fn restart_builds_unknown_to(&self, lease: Lease) {
        let store = self.clone();
        let restarting = async move {
            until_done(&**store.space().world(), "state indexes", || store.restart_builds(&lease))
                .await;
        };
        drop(self.space().world().spawn("state indexes", Box::pin(restarting)));
    }

    async fn restart_builds(&self, exceeded: &Lease) -> Result<(), StoreFault> {
        let space = self.space();
        let deadline = Deadline::after(&**space.world(), STEP_TIMEOUT);
        let current = self.indexed_prefixes().renew(space, deadline).await?;
        for prefix in current.prefixes() {
            if !exceeded.prefixes().contains(prefix) {
                let restarting = space.transact(deadline, |tx| restart(tx, self.index_key(prefix)));
                restarting.await.map_err(TransactError::into_error)?;
            }
        }
        Ok(())
    }
}

async fn restart(tx: Tx, key: (String, String)) -> Result<(), StepError> {
    if let Some((mut builds, _)) = tx.get(&INDEX_BUILDS, &key).await? {
        tx.making_room();
        builds.restart();
        tx.put(&INDEX_BUILDS, &key, &builds, None);
    }
    Ok(())
}
