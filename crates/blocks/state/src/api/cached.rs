//! The component `state.cached`: another state store of the app, with a [`Cache`] in front of it.

use super::StateComponent;
use crate::{
    Cache, CacheSettings, EncryptionMark,
    cache::{Owner, QueueChoice, backlog, first_to_flush},
    codes,
    metrics::{CacheMetrics, PENDING_WRITES},
    tables::WRITTEN,
};
use futures_util::future::join_all;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault};
use outrigger_server::{
    Component, Components, Host, components,
    errors::Fault,
    metrics::Sample,
    problems::{ListedProblem, Severity, command_line},
};
use outrigger_work::Scan;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// How long a flush fails before that is a problem.
const FAILING_MAX: Duration = Duration::from_secs(5);
/// The same for a write that is pending without a failure.
const PENDING_MAX: Duration = Duration::from_secs(120);

/// A cache of the state store that its settings name.
#[derive(Debug)]
pub struct CachedComponent {
    pub(super) space: Space,
    settings: CacheSettings,
    pub(super) choice: Option<QueueChoice>,
    /// It starts once the component is in use, so a reload that is refused flushes nothing.
    running: OnceLock<(Arc<Cache>, CacheMetrics)>,
}

impl CachedComponent {
    /// A component whose log and pending writes are in `space`.
    #[must_use]
    pub fn new(space: Space, settings: CacheSettings) -> Self {
        Self { space, settings, choice: None, running: OnceLock::new() }
    }

    /// Its settings.
    #[must_use]
    pub fn settings(&self) -> &CacheSettings {
        &self.settings
    }

    /// The queue of its pending writes.
    pub(super) async fn queue(&self, snapshot: &dyn Snapshot) -> Result<Owner, StoreFault> {
        match &self.choice {
            Some(choice) => choice.peek(snapshot).await,
            None => Ok(self.settings.owner.clone()),
        }
    }

    pub(super) fn running(
        &self,
        host: &Host,
        store: &StateComponent,
        mark: Option<&Arc<EncryptionMark>>,
    ) -> &(Arc<Cache>, CacheMetrics) {
        self.running.get_or_init(|| {
            let metrics = CacheMetrics::of(&host.metrics, &self.settings.owner.1);
            let loads = metrics.loads.clone();
            let settings = self.settings.clone();
            (
                Cache::start_with_mark(
                    self.space.clone(),
                    store.store.clone(),
                    mark.cloned(),
                    self.choice.clone(),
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

/// The store called `name`, or the store of the cache of that name, with the cache.
pub(super) fn components_of(
    all: &Components,
    name: &str,
) -> Result<(Arc<StateComponent>, Option<Arc<CachedComponent>>), Fault> {
    let entries = [&codes::STATE_STORE_NOT_CONFIGURED, &codes::STATE_STORE_NOT_FOUND];
    let cached = all.of::<CachedComponent>().get(name).cloned();
    Ok((
        components::find(
            all,
            "state",
            cached.as_ref().map_or(name, |cache| &cache.settings().store),
            entries,
        )?,
        cached,
    ))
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
    let all = components.of::<CachedComponent>().values().filter_map(|cache| cache.running.get());
    join_all(all.map(|(cache, _)| cache.close())).await;
}

/// The pending writes of one cache.
pub(crate) struct Backlog {
    owner: Owner,
    pub(crate) writes: u64,
    /// Since when they are held up, and why, if that is a problem.
    trouble: Option<(Wall, String)>,
}

/// The backlogs of all caches that have ever written back, of the apps that are meant.
pub(crate) async fn backlogs(
    space: Option<&Space>,
    is_meant: impl Fn(&StorageName) -> bool,
) -> Result<Vec<Backlog>, StoreFault> {
    let Some(space) = space else { return Ok(Vec::new()) };
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let now = space.now();
    let mut all = Vec::new();
    for row in Scan::new(&*snapshot, &WRITTEN, WRITTEN.range(&())).rows().await? {
        if !is_meant(&row.key.0) {
            continue;
        }

        let (writes, flushed) = backlog(&*snapshot, &row.key).await?;
        let first = first_to_flush(&*snapshot, &row.key, 1).await?.pop();
        let trouble = match first.map(|first| Wall(first.at_ms)) {
            Some(_) if !flushed.cause.is_empty() => {
                Some((Wall(flushed.failing_since_ms), flushed.cause, FAILING_MAX))
            }
            at => at.map(|at| {
                (
                    at,
                    "no runtime of the app has this cache, or it does not keep up".to_owned(),
                    PENDING_MAX,
                )
            }),
        };

        let trouble = trouble.filter(|(since, _, limit)| now.since(*since) >= *limit);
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
        let Self { owner: (app, name), writes, .. } = &self;
        let (since, cause) = self.trouble.clone()?;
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
            gauge: PENDING_WRITES,
            labels: vec![self.owner.0.into(), self.owner.1],
            value: self.writes as f64,
        }
    }
}
