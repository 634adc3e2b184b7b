//! The stored SLOs, and their status. The tallies of each interval are kept in memory until its counts change, so an evaluation
//! reads only what is new.

use super::burn::{BUDGET_MINUTES, Tallies, WINDOWS};
use crate::{
    counts::BOUNDS_US,
    history::{self, HOURS, MINUTES, Resolution},
    messages::slos::{Alert, BurnRate, SloFailure, SloSpec, SloStatus},
    objective::{Objective, Tally, objectives},
    tables::{ALERTS, AlertState, Edge, SLOS, StoredSlo},
    traces::title,
};
use outrigger_kernel::{Deadline, StorageName, Wall};
use outrigger_keyspace::{Direction, Level, Snapshot, Space, StoreFault, TransactError};
use outrigger_server::{Host, clock::rfc3339, observation::EdgeKind};
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Mutex;

/// The most SLOs of a store.
pub(crate) const SLOS_MAX: usize = 200;
/// How long an event may be overdue before its SLO pages. A consumer that has stopped reports no failures.
const OVERDUE_MAX: Duration = Duration::from_secs(5 * 60);

/// The SLOs of a store.
pub(crate) struct Slos {
    pub(crate) space: Space,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    objectives: Vec<Objective>,
    /// For each interval, the revision that was read, and the tally of each objective.
    intervals: BTreeMap<(Resolution, u64), (u64, Vec<Tally>)>,
    /// The last failure of each objective, and when it happened.
    failures: Vec<Option<(u64, SloFailure)>>,
    /// The apps that have done something or were called, in the intervals that were read.
    apps: BTreeSet<String>,
}

/// An SLO with its status.
pub(crate) struct Evaluated {
    pub(crate) objective: Objective,
    pub(crate) status: SloStatus,
    pub(crate) stored: AlertState,
}

impl Slos {
    pub(crate) fn new(space: Space) -> Self {
        Self { space, cache: Mutex::default() }
    }

    /// Adds or replaces an SLO. Returns false if there are too many.
    pub(crate) async fn put(
        &self,
        name: &str,
        spec: &SloSpec,
        deadline: Deadline,
    ) -> Result<bool, StoreFault> {
        let key = &(name.to_owned(),);
        let record = &StoredSlo { spec: serde_json::json!(spec).to_string() };
        let putting = self.space.transact(deadline, |tx| async move {
            let old = tx.get(&SLOS, key).await?;
            let webhook = |json: &str| serde_json::from_str::<SloSpec>(json).ok()?.webhook;
            if old.as_ref().is_some_and(|(old, _)| webhook(&old.spec) != spec.webhook)
                && let Some((alert, _)) = tx.get(&ALERTS, key).await?
                && !alert.severity.is_empty()
            {
                tx.put(&ALERTS, key, &AlertState { has_new_webhook: true, ..alert }, None);
            }

            let has_room = old.is_some()
                || tx.scan(&SLOS.range(&()), SLOS_MAX, Direction::Forward).await?.entries.len()
                    < SLOS_MAX;
            if has_room {
                tx.put(&SLOS, key, record, None);
            }
            Ok::<_, TransactError<StoreFault>>(has_room)
        });
        Ok(putting.await.map_err(TransactError::into_error)?.0)
    }

    /// Removes an SLO and its alert. Returns whether it existed.
    pub(crate) async fn delete(&self, name: &str, deadline: Deadline) -> Result<bool, StoreFault> {
        let key = &(name.chars().take(200).collect::<String>(),);
        let deleting = self.space.transact(deadline, |tx| async move {
            let exists = tx.get(&SLOS, key).await?.is_some();
            if exists {
                tx.delete(&SLOS, key);
                tx.delete(&ALERTS, key);
            }
            Ok::<_, TransactError<StoreFault>>(exists)
        });
        Ok(deleting.await.map_err(TransactError::into_error)?.0)
    }

    /// Makes the next evaluation read all counts again.
    pub(crate) async fn clear_cache(&self) {
        *self.cache.lock().await = Cache::default();
    }

    /// The apps and endpoints in the counts that evaluations have read.
    pub(crate) async fn counted_apps(&self) -> BTreeSet<String> {
        self.cache.lock().await.apps.clone()
    }

    /// Every SLO with its status now. `host` tells which events are overdue.
    pub(crate) async fn evaluate(
        &self,
        host: Option<&Arc<Host>>,
    ) -> Result<Vec<Evaluated>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let objectives = objectives(&*snapshot).await?;
        if objectives.is_empty() {
            return Ok(Vec::new());
        }

        let rows = Scan::new(&*snapshot, &ALERTS, ALERTS.range(&())).rows().await?;
        let mut alerts: BTreeMap<_, _> =
            rows.into_iter().map(|row| (row.key.0, row.value)).collect();
        let mut cache = self.cache.lock().await;
        cache.refresh(&*snapshot, objectives).await?;

        let now_ms = self.space.now().0;
        let mut evaluated = Vec::new();
        for (index, objective) in cache.objectives.iter().enumerate() {
            let stored = alerts.remove(&objective.name).unwrap_or_default();
            let last_failure = cache.failures[index].clone().map(|(_, failure)| failure);
            let status = SloStatus {
                last_failure,
                ..status(objective, &cache.tallies(index), &stored, now_ms)
            };
            evaluated.push(Evaluated { objective: objective.clone(), status, stored });
        }

        drop(cache);
        for slo in &mut evaluated {
            if let Some(host) = host
                && slo.objective.kind == EdgeKind::Delivery
            {
                slo.page_if_overdue(host).await?;
            }
            if let Some(alert) = &mut slo.status.alert
                && alert.severity == slo.stored.severity
            {
                alert.since = Some(rfc3339(Wall(slo.stored.since_ms)));
            }
        }
        Ok(evaluated)
    }
}

impl Cache {
    async fn refresh(
        &mut self,
        snapshot: &dyn Snapshot,
        objectives: Vec<Objective>,
    ) -> Result<(), StoreFault> {
        if self.objectives != objectives {
            *self = Self { failures: vec![None; objectives.len()], objectives, ..Self::default() };
        }

        for step in [HOURS, MINUTES] {
            let intervals = history::intervals(snapshot, step).await?;
            self.intervals.retain(|(of, start_ms), _| {
                *of != step
                    || intervals
                        .binary_search_by_key(start_ms, |interval| interval.start_ms)
                        .is_ok()
            });
            for interval in intervals {
                let key = (step, interval.start_ms);
                if self
                    .intervals
                    .get(&key)
                    .is_none_or(|(revision, _)| *revision != interval.revision)
                {
                    let mut tallies = vec![Tally::default(); self.objectives.len()];
                    let add = |_, app: &StorageName, edge: &Edge| self.add(&mut tallies, app, edge);
                    history::read(snapshot, step, (interval.start_ms, interval.start_ms + 1), add)
                        .await?;
                    self.intervals.insert(key, (interval.revision, tallies));
                }
            }
        }
        Ok(())
    }

    fn note_app(&mut self, app: &str) {
        if !self.apps.contains(app) {
            self.apps.insert(app.to_owned());
        }
    }

    fn add(&mut self, tallies: &mut [Tally], app: &StorageName, edge: &Edge) {
        self.note_app(app);
        if edge.kind() == EdgeKind::Call && edge.counts.unresolved < edge.counts.total() {
            self.note_app(&edge.target);
        }

        for ((objective, sum), latest) in
            self.objectives.iter().zip(tallies).zip(&mut self.failures)
        {
            let Some(tally) = objective.tally(app, edge) else { continue };
            *sum = [*sum, tally].into_iter().sum();
            let is_later =
                |time_ms| latest.as_ref().is_none_or(|(latest_ms, _)| *latest_ms < time_ms);
            if let Some(last) =
                edge.counts.last_failure.as_ref().filter(|last| is_later(last.time_ms))
            {
                let what = title(app, edge.kind(), &edge.target, &edge.operation);
                *latest = Some((last.time_ms, SloFailure { what, failure: last.clone().into() }));
            }
        }
    }

    fn tallies(&self, objective: usize) -> Tallies {
        let of = |step| {
            let intervals = self.intervals.range((step, 0)..=(step, u64::MAX));
            intervals.map(|((_, start_ms), (_, tallies))| (*start_ms, tallies[objective])).collect()
        };
        Tallies { minutes: of(MINUTES), hours: of(HOURS) }
    }
}

fn status(objective: &Objective, tallies: &Tallies, stored: &AlertState, now_ms: u64) -> SloStatus {
    let percent = objective.percent;
    let month = tallies.last(BUDGET_MINUTES, now_ms);
    let rate = |minutes| tallies.last(minutes, now_ms).burn_rate(percent);
    let alert = tallies.firing(percent, now_ms).map(|rule| {
        let (long, minutes) = rule.long;
        let (short, _) = rule.short;
        let Tally { total, bad } = tallies.last(minutes, now_ms);
        let rate = rate(minutes).unwrap_or_default();
        let reason = format!("the error budget burns {rate:.1} times too fast over {long} and still does over {short}: {bad} of {total} are bad");
        Alert { severity: rule.severity.to_owned(), reason, since: None }
    });

    // The rest of a webhook's address is often its secret.
    let origin = |url: String| url.splitn(4, ['/', '?']).take(3).collect::<Vec<_>>().join("/");
    SloStatus {
        name: objective.name.clone(),
        app: objective.watched_app().to_owned(),
        kind: objective.kind,
        from: match objective.kind {
            EdgeKind::Call => objective.app.clone().map(String::from),
            _ => None,
        },
        target: objective.target.clone(),
        operation: objective.operation.clone(),
        target_percent: percent,
        latency_ms: objective.latency_bucket.map(|bucket| BOUNDS_US[bucket] as f64 / 1_000.0),
        is_degraded_bad: objective.is_degraded_bad,
        webhook: objective.webhook.as_ref().map(|url| origin(url.to_string())),
        webhook_failure: stored.webhook_failure.clone().map(Into::into),
        total: month.total,
        bad: month.bad,
        budget_remaining: month.burn_rate(percent).map(|spent| ((1.0 - spent) * 1e6).round() / 1e6),
        burn_rates: WINDOWS
            .map(|(window, minutes)| BurnRate { window: window.to_owned(), rate: rate(minutes) })
            .into(),
        alert,
        last_failure: None,
    }
}

impl Evaluated {
    async fn page_if_overdue(&mut self, host: &Arc<Host>) -> Result<(), StoreFault> {
        let Some(app) = &self.objective.app else { return Ok(()) };
        let overdue = outrigger_events::api::overdue(host, app).await?;
        let worst = overdue
            .into_iter()
            .filter(|(topic, _)| self.objective.has_target(topic))
            .max_by_key(|(_, time)| *time);
        let is_paging = self.status.alert.as_ref().is_some_and(|alert| alert.severity == "page");
        if let Some((topic, time)) = worst
            && time >= OVERDUE_MAX
            && !is_paging
        {
            let reason =
                format!("an event of {topic} has waited for {} minutes", time.as_secs() / 60);
            self.status.alert = Some(Alert { severity: "page".to_owned(), reason, since: None });
        }
        Ok(())
    }
}
