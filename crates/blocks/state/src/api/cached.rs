//! The component `state.cached`: another state store of the app, with a [`Cache`] in front of it.

use super::{
    StateComponent, codes,
    operation::{StateStore, TRANSACT, WriteKind, read_class},
};
use crate::{
    Cache, CacheSettings, Change, Concurrency, EncryptionMark, GetError, Item,
    apply::Guard,
    cache::backlog,
    metrics::{CacheMetrics, PENDING_WRITES},
    tables::{PENDING, WRITTEN},
};
use futures_util::future::join_all;
use outrigger_coordination::Fence;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Level, Space, StoreFault, Write};
use outrigger_resilience::GaveUp;
use outrigger_server::{
    Component, Components, Host,
    errors::{Effect, Fault},
    metrics::Sample,
    problems::{ListedProblem, Severity, command_line},
};
use outrigger_work::{Limit, Scan};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// How long a flush fails, and how long a write is pending without a failure, before that is a problem.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(120));

/// A cache of the state store that its settings name.
#[derive(Debug)]
pub struct CachedComponent {
    pub(super) space: Space,
    settings: CacheSettings,
    /// It starts once the component is in use, so a reload that is refused flushes nothing.
    running: OnceLock<(Arc<Cache>, CacheMetrics)>,
}

impl CachedComponent {
    /// A component whose log and pending writes are in `space`.
    #[must_use]
    pub fn new(space: Space, settings: CacheSettings) -> Self {
        Self { space, settings, running: OnceLock::new() }
    }

    /// Its settings.
    #[must_use]
    pub fn settings(&self) -> &CacheSettings {
        &self.settings
    }

    fn running(
        &self,
        host: &Host,
        store: &StateComponent,
        mark: Option<&Arc<EncryptionMark>>,
    ) -> &(Arc<Cache>, CacheMetrics) {
        self.running.get_or_init(|| {
            let metrics = CacheMetrics::of(&host.metrics, &self.settings.owner.1);
            let (loads, settings) = (metrics.loads.clone(), self.settings.clone());
            (
                Cache::start_with_mark(
                    self.space.clone(),
                    store.store.clone(),
                    mark.cloned(),
                    settings,
                    Box::new(move || loads.add(1)),
                ),
                metrics,
            )
        })
    }
}

impl Component for CachedComponent {}

impl Drop for CachedComponent {
    fn drop(&mut self) {
        self.running.get().into_iter().for_each(|(cache, _)| cache.stop());
    }
}

pub(crate) fn start_all(host: &Host, components: &Components) {
    for cached in components.of::<CachedComponent>().values() {
        if let Some(store) = components.of::<StateComponent>().get(&*cached.settings.store) {
            cached.running(host, store, components.of::<EncryptionMark>().get(&*store.name));
        }
    }
}

pub(crate) async fn close_all(host: &Host) {
    let components = host.components.load_full();
    let all = components.of::<CachedComponent>().values().filter_map(|it| it.running.get());
    join_all(all.map(|(cache, _)| cache.close())).await;
}

impl StateStore<'_> {
    fn cache(&self) -> Option<&(Arc<Cache>, CacheMetrics)> {
        Some(self.cached.as_ref()?.running(self.host(), &self.component, self.mark.as_ref()))
    }

    /// The name by which the request has asked for it.
    pub(super) fn name(&self) -> &str {
        self.cached.as_ref().map_or(&self.component.name, |it| &it.settings.owner.1)
    }

    pub(super) fn writes_back(&self) -> bool {
        self.cached.as_ref().is_some_and(|it| it.settings.writes_back)
    }

    /// Reads physical keys under the store's policy, unless its cache has them.
    pub(super) async fn read_cached(
        &self,
        (operation, keys): (&'static str, &[String]),
        deadline: Deadline,
    ) -> Result<Result<(Vec<Option<Item>>, u64), GetError>, GaveUp> {
        let shard = || self.shard_policy(keys.iter().map(String::as_str));
        let Some((cache, metrics)) = self.cache() else {
            return self
                .run(operation, shard(), deadline, read_class, |_| {
                    self.store().read(keys, self.oldest)
                })
                .await;
        };
        let is_bypassed = self.needs_fresh_values();
        if !is_bypassed && let Some((items, age)) = cache.cached(keys) {
            metrics.hits.add(1);
            metrics.age.observe(age);
            return Ok(Ok((items, 0)));
        }
        if is_bypassed || !cache.is_trusted() { &metrics.bypasses } else { &metrics.misses }.add(1);
        let reading = |_| async {
            let items = if is_bypassed {
                cache.read_fresh(self.store(), keys).await
            } else {
                cache.read(keys).await
            };
            Ok((items?, 0))
        };
        Box::pin(self.run(operation, shard(), deadline, read_class, reading)).await
    }

    /// Like [`StateStore::write`], through the cache or into it.
    pub(super) async fn write_cached(
        &self,
        kind: WriteKind,
        mut changes: Vec<Change>,
        conditions: (Vec<Fence>, Guard),
        also: Vec<Write>,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let Some((cache, _)) = self.cache() else {
            return self.write(kind, changes, conditions, also, deadline).await;
        };
        // A cache accepts writes while its store is down, so it is the flush that asks the store.
        if let Some(mark) = &self.mark {
            self.written(kind, Ok(mark.check_known()))?;
        }
        let is_conditional =
            |it: &Change| it.etag().is_some() || it.concurrency() != Concurrency::LastWrite;
        let is_plain =
            kind.0 != TRANSACT.0 && conditions.0.is_empty() && !changes.iter().any(is_conditional);
        if !self.writes_back() {
            let keys: Vec<_> = changes.iter().map(|it| it.key().to_owned()).collect();
            // The store may refuse a pending write for ever, so it is replaced, and the flush is what writes through.
            if is_plain
                && cache.has_backlog()
                && cache.pending(&keys).await.is_ok_and(|all| all.iter().any(Option::is_some))
            {
                self.encrypt(kind, &mut changes)?;
                self.written(kind, Ok(cache.write_back(changes, deadline).await))?;
                let flushed = cache.write_through(keys, deadline).await;
                let flushed = flushed.map_err(|_| {
                    StoreFault::Unknown("the write waits in the cache".to_owned()).into()
                });
                self.written(kind, Ok(flushed))?.end(false).await;
                return Ok(());
            }
            let writing = cache.write_through(keys, deadline).await;
            let writing = self.written(kind, Ok(writing.map_err(Into::into)))?;
            let is_atomic = changes.len() == 1 || kind.0 == TRANSACT.0 || self.space().is_some();
            let result = self.write(kind, changes, conditions, also, deadline).await;
            match &result {
                Err(fault) if fault.effect() == Some(Effect::Unknown) => drop(writing),
                // A store that splits a request keeps the changes before the one that it refuses.
                Err(fault) if fault.http().is_client_error() => {
                    writing.end(!is_atomic).await;
                }
                _ => writing.end(true).await,
            }
            return result;
        }
        if !is_plain {
            let message = format!(
                "{} writes back, so it has no transactions, etags, first-write or fences: set its writes to through",
                cache.settings().owner.1
            );
            return Err(Fault::new(&codes::STATE_UNSUPPORTED, message));
        }
        self.encrypt(kind, &mut changes)?;
        self.written(kind, Ok(cache.write_back(changes, deadline).await))
    }
}

/// The pending writes of one cache.
pub(crate) struct Backlog {
    /// The storage name of the app, and the name of the cache.
    owner: (String, String),
    pub(crate) writes: u64,
    /// Since when they are held up, and why, if that is a problem.
    trouble: Option<(Wall, String)>,
}

/// The backlogs of all caches that have ever written back, of the apps that are meant.
pub(crate) async fn backlogs(
    space: Option<&Space>,
    is_meant: impl Fn(&str) -> bool,
) -> Result<Vec<Backlog>, StoreFault> {
    let Some(space) = space else { return Ok(Vec::new()) };
    let (snapshot, now, mut all) =
        (space.snapshot(Level::Linearizable).await?, space.now(), Vec::new());
    for row in Scan::new(&*snapshot, &WRITTEN, WRITTEN.range(&())).rows().await? {
        if !is_meant(&row.key.0) {
            continue;
        }
        let (writes, flushed) = backlog(&*snapshot, &row.key).await?;
        let first = Scan::new(&*snapshot, &PENDING, PENDING.range(&row.key))
            .limit(Limit { rows: 1, ..Limit::NONE })
            .next()
            .await?;
        let trouble = match first.map(|first| Wall(first.value.at_ms)) {
            Some(_) if !flushed.cause.is_empty() => {
                Some((Wall(flushed.failing_since_ms), flushed.cause, PATIENCE.0))
            }
            at => at.map(|at| {
                (
                    at,
                    "no runtime of the app has this cache, or it does not keep up".to_owned(),
                    PATIENCE.1,
                )
            }),
        };
        let trouble = trouble.filter(|(since, _, patience)| now.since(*since) >= *patience);
        all.push(Backlog {
            owner: row.key,
            writes,
            trouble: trouble.map(|(since, cause, _)| (since, cause)),
        });
    }
    Ok(all)
}

impl Backlog {
    pub(crate) fn problem(self) -> Option<ListedProblem> {
        let (Self { owner: (app, name), writes, .. }, (since, cause)) =
            (&self, self.trouble.clone()?);
        let what = format!("{writes} writes of the cache {name} have not reached its store");
        let problem = ListedProblem::new(Severity::Error, "writes-not-flushed", app, what);
        Some(
            problem
                .since(since)
                .cause(cause)
                .next(command_line("metadata", &[], Some(app)))
                .about("target", &**name),
        )
    }

    pub(crate) fn sample(self) -> Sample {
        Sample {
            gauge: &PENDING_WRITES[0],
            labels: vec![self.owner.0, self.owner.1],
            value: self.writes as f64,
        }
    }
}
