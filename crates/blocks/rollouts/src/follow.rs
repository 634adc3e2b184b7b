//! What each runtime does for rollouts: it keeps its splits up to date, and for its own app it counts, reports and judges.

use crate::{
    store::Rollouts,
    tables::{App, Phase, ROLLOUTS, Report, Rollout},
    tally::Tally,
};
use outrigger_calls::WorkKind;
use outrigger_kernel::{AppName, Deadline, Mono, namespace_or_default, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::{Host, placement::Placement};
use outrigger_work::until_done;
use outrigger_workflow::Workflows;
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The pause between two turns.
const TURN_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause between two reports, and between two looks at the SLO.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// How soon the other runtimes have read a change.
const NOTICED_WITHIN: Duration = Duration::from_millis(250);
/// How long the store must have worked before the lack of reports counts.
const STEADY_AFTER: Duration = Duration::from_secs(15);
/// After this time without an instance, the versions that a rollout has replaced may be deployed again like any other.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

pub(crate) fn app_of(namespace: &str, id: &str) -> App {
    (namespace_or_default(namespace).to_owned(), id.to_owned())
}

/// A registered instance of an app.
pub(crate) struct Instance {
    pub(crate) version: String,
    pub(crate) is_ready: bool,
}

/// The instances of `app`; `None` while this runtime has not read the registry.
pub(crate) fn instances(host: &Host, app: &App) -> Option<Vec<Instance>> {
    let nodes = (host.registry.get()?.read)();
    if !nodes.iter().any(|node| node.own && node.incarnation > 0) {
        return None;
    }

    let apps = nodes
        .into_iter()
        .flat_map(|node| node.apps)
        .filter(|hosted| app_of(&hosted.namespace, &hosted.id) == *app);
    Some(
        apps.map(|hosted| Instance {
            version: hosted.profile.version,
            is_ready: hosted.profile.ready,
        })
        .collect(),
    )
}

pub(crate) struct Follower {
    host: Arc<Host>,
    rollouts: Rollouts,
    app: App,
    tally: Arc<Tally>,
    /// The rollout of its own app.
    own_rollout: watch::Sender<Option<Rollout>>,
}

impl Follower {
    pub(crate) fn new(host: &Arc<Host>, rollouts: Rollouts) -> Self {
        let tally = Tally::new(&host.world);
        host.metrics.observe_deliveries_with(Arc::clone(&tally) as _);
        host.metrics.watch_work_with(tally.watch(WorkKind::Calls));
        Self {
            host: Arc::clone(host),
            rollouts,
            app: app_of(&host.namespace, &host.app_id),
            tally,
            own_rollout: watch::Sender::default(),
        }
    }

    fn version(&self) -> String {
        self.host.metadata.profile().borrow().version.clone()
    }

    /// Has this version held back if it appears during the rollout of another, before any caller finds it ready.
    async fn introduce_itself(&self) -> Result<(), StoreFault> {
        let version = self.version();
        while let Some((rollout, _)) = self.rollouts.read(&self.app).await?
            && rollout.is_stranger(&version)
        {
            if self
                .rollouts
                .replace(&self.app, Some(&rollout), Some(&rollout.holding_back(&version)))
                .await?
            {
                tracing::warn!(
                    "the version {version:?} gets no work until it is rolled out, since the rollout of {} is running",
                    rollout.version
                );
                self.host.world.sleep(NOTICED_WITHIN).await;
            }
        }
        Ok(())
    }

    /// Reads all rollouts, and puts them in force here.
    pub(crate) async fn read(&self) -> Result<(), StoreFault> {
        self.introduce_itself().await?;
        let (mut rollouts, revision) = self.rollouts.all().await?;
        let neighbours = Placement::of(&self.host).borrow().neighbours.clone();
        for neighbour in &neighbours {
            rollouts.extend(crate::store::of_neighbour(neighbour).await?);
        }

        let had_work = |(namespace, id): &App, rollout: &Rollout| {
            let split = self.host.directory.split(&AppName::new(namespace, id).address());
            split.is_some_and(|split| !split.losers.contains(&rollout.version))
        };
        let gone_back: Vec<_> = rollouts
            .iter()
            .filter(|(app, rollout)| rollout.phase() == Phase::RolledBack && had_work(app, rollout))
            .collect();
        self.host.directory.set_splits(
            revision,
            rollouts
                .iter()
                .map(|((namespace, id), rollout)| (AppName::new(namespace, id), rollout.split())),
        );
        for ((namespace, id), _) in gone_back {
            self.host.components.load().calls.clear_caches((id, namespace), self.host.world.mono());
        }

        let own_rollout =
            rollouts.into_iter().find(|(app, _)| *app == self.app).map(|(_, rollout)| rollout);
        let round = own_rollout
            .as_ref()
            .filter(|rollout| rollout.is_running())
            .map(|rollout| rollout.round);
        self.tally.set_round(
            round,
            own_rollout.as_ref().is_some_and(|rollout| rollout.version == self.version()),
        );
        if let Some(channel) = &self.host.app {
            channel.set_watch(round.map(|_| self.tally.watch(WorkKind::Calls)));
        }

        self.stand_by(own_rollout.as_ref());
        self.own_rollout.send_replace(own_rollout);
        Ok(())
    }

    fn stand_by(&self, rollout: Option<&Rollout>) {
        let rank = rollout.map_or(0, |rollout| rollout.rank(&self.version()));
        let is_ahead = |Instance { version, is_ready }: &Instance| {
            *is_ready && rollout.is_some_and(|rollout| rollout.rank(version) < rank)
        };
        let is_on_standby = rank > 0
            && instances(&self.host, &self.app)
                .is_none_or(|instances| instances.iter().any(is_ahead));
        self.host
            .standby
            .send_if_modified(|standby| std::mem::replace(standby, is_on_standby) != is_on_standby);
    }

    pub(crate) async fn run(&self) -> Infallible {
        let world = &*self.host.world;
        let mut changes = self.rollouts.0.watch(ROLLOUTS.range(&()));
        let reading = async {
            loop {
                let beyond_border = Placement::watch_neighbours(
                    Placement::of(&self.host),
                    crate::store::of_namespace,
                );
                until_done(world, "rollouts", || self.read()).await;
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = beyond_border => {}
                }
            }
        };

        let checking =
            self.rollouts.check_workflows(&self.host, &self.app, self.own_rollout.subscribe());
        tokio::select! {
            biased;
            never = reading => never,
            never = self.take_part() => never,
            never = Box::pin(checking) => never,
        }
    }

    async fn take_part(&self) -> Infallible {
        let world = &*self.host.world;
        let mut own_rollout = self.own_rollout.subscribe();
        let mut turn = Turn {
            instance: world.random(),
            steady_since: world.mono(),
            losers_seen: world.mono(),
            ..Turn::default()
        };

        loop {
            let rollout = own_rollout.borrow_and_update().clone();
            let Some(rollout) =
                rollout.filter(|rollout| rollout.is_running() || !rollout.losers.is_empty())
            else {
                drop(own_rollout.changed().await);
                continue;
            };
            self.stand_by(Some(&rollout));

            let began = world.mono();
            let done = if rollout.is_running() {
                self.report_and_judge(&rollout, &mut turn).await
            } else {
                self.forget_replaced(&rollout, &mut turn).await
            };
            if done.is_err()
                || world.mono().since(turn.ended.replace(world.mono()).unwrap_or(began))
                    > 2 * REPORT_INTERVAL
            {
                turn.steady_since = world.mono();
            }
            drop(within(world, Deadline::after(world, TURN_INTERVAL), own_rollout.changed()).await);
        }
    }

    async fn report_and_judge(&self, rollout: &Rollout, turn: &mut Turn) -> Result<(), StoreFault> {
        let host = &self.host;
        let now = self.host.world.mono();
        let is_due = turn.reported.as_ref().is_none_or(|(at, _)| now.since(*at) >= REPORT_INTERVAL);
        let is_ready = host.health.is_ready()
            && host
                .app
                .as_ref()
                .is_none_or(|channel| channel.is_healthy() && channel.closed_since().is_none());
        let (round, counts) = self.tally.read();
        let last = turn.reported.as_ref().map(|(_, report)| report);
        let has_worker = Workflows::of(host).map(|workflows| workflows.workers() > 0);
        if is_due
            || last.is_some_and(|last| has_worker > last.has_worker)
            || last.is_none_or(|last| {
                last.round != round || last.counts != counts || is_ready && last.ready_ms == 0
            })
        {
            let ready_ms = if is_ready {
                self.rollouts.0.now().0
            } else {
                last.map_or(0, |last| last.ready_ms)
            };
            let started_ms = last.map_or_else(|| self.rollouts.0.now().0, |last| last.started_ms);

            // A worker that restarts is no missing worker.
            let had_worker =
                last.is_some_and(|last| last.round == round && last.has_worker == Some(true));
            let has_worker = has_worker.map(|has_worker| has_worker || had_worker);
            let report = Report {
                round,
                version: self.version(),
                ready_ms,
                counts,
                started_ms,
                has_worker,
                checks_workflows: has_worker == Some(true),
            };
            self.rollouts.report(&self.app, turn.instance, &report).await?;
            turn.reported = Some((now, report));
        }

        let mut page = None;
        if let Some(slo) = &rollout.slo
            && now.since(turn.slo_read) >= REPORT_INTERVAL
        {
            page = Box::pin(outrigger_insight::api::slos::page_of(host, slo)).await.ok().flatten();
            turn.slo_read = now;
        }
        let is_steady = now.since(turn.steady_since) >= STEADY_AFTER;
        self.rollouts.advance(&self.app, page.as_deref(), is_steady).await
    }

    async fn forget_replaced(&self, rollout: &Rollout, turn: &mut Turn) -> Result<(), StoreFault> {
        let is_replaced =
            |version: &String| rollout.phase() == Phase::Done && rollout.old.contains(version);
        let now = self.host.world.mono();
        if !rollout.losers.iter().any(is_replaced)
            || instances(&self.host, &self.app).is_none_or(|instances| {
                instances.iter().any(|instance| is_replaced(&instance.version))
            })
        {
            turn.losers_seen = now;
        } else if now.since(turn.losers_seen.max(turn.steady_since)) >= FORGOTTEN_AFTER
            && self.rollouts.0.now().0 >= rollout.since_ms + 60_000
        {
            let losers =
                rollout.losers.iter().filter(|loser| !is_replaced(loser)).cloned().collect();
            self.rollouts
                .replace(&self.app, Some(rollout), Some(&Rollout { losers, ..rollout.clone() }))
                .await?;
        }
        Ok(())
    }
}

/// What one turn leaves for the next.
#[derive(Default)]
struct Turn {
    instance: u64,
    reported: Option<(Mono, Report)>,
    slo_read: Mono,
    /// Since when no turn has failed or come late.
    steady_since: Mono,
    ended: Option<Mono>,
    losers_seen: Mono,
}
