//! Reloads for a sidecar with a [feed](crate::feed). Its sets are complete, so nothing waits for files to come to rest.

use super::{
    Applied, Prepared, RETRY_INTERVAL, after_restart, commit, component_appeared, finish,
    list_failure, sockets,
    trial::{Delays, Trial},
};
use crate::{
    Node, Notice,
    feed::{
        COMPONENT, Cause, Feed, GATEWAY, Received, Rejection, component_key, is_of_kind,
        plan::{Change, Plan},
    },
    pod_resources::{left_out, stage},
    resources::DEFAULTS,
};
use outrigger_changes::ledger::{Ledger, Usage};
use outrigger_kernel::AppName;
use outrigger_resilience::LoopBackoff;
use outrigger_resources::Configuration;
use outrigger_server::problems::Reported;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::watch;

const LONGEST_PAUSE: Duration = Duration::from_secs(20);
const REFUSED: &str = "OUTR-0016";

/// Follows the feed of the only app of `node`.
pub(super) fn start(node: &Arc<Node>, feed: &Arc<Feed>, applied: Applied, follows: bool) {
    let mut plan = Plan::new(feed.staged().unwrap_or_default());
    plan.aim_at(feed.received.borrow().clone());
    let passed_over = feed.passed_over().unwrap_or_else(|| plan.outdated());
    feed.keep_passed_over(&passed_over);
    feed.ignores_changes.store(!follows, Relaxed);
    feed.keep_copy(&plan.in_force);

    let reloader = Reloader {
        feed: Arc::clone(feed),
        started_with: applied.configuration.clone(),
        delays: Delays::new(),
        applied,
        plan,
        follows,
        passed_over,
        usage: Usage::default(),
        problem: None,
    };
    node.spawn_until_closed("resource reload", reloader.run(Arc::downgrade(node)));
}

struct Reloader {
    feed: Arc<Feed>,
    /// Some parts of a configuration apply only at the start.
    started_with: Configuration,
    delays: Delays,
    applied: Applied,
    plan: Plan,
    /// Whether hot reload is on.
    follows: bool,
    /// The resources that this pod had to start with in an older version. They catch up even without hot reload.
    passed_over: BTreeSet<String>,
    usage: Usage,
    /// Listed while a change is refused.
    problem: Option<Reported>,
}

impl Reloader {
    async fn run(mut self, watched: Weak<Node>) {
        let mut sets = self.feed.received.subscribe();
        let mut backoff = LoopBackoff::new(RETRY_INTERVAL, LONGEST_PAUSE);
        while let Some(node) = watched.upgrade() {
            Box::pin(self.converge(&node, &mut sets)).await;
            let is_done = self.problem.is_none() && self.usage.is_recorded;
            let pause = if is_done { node.settings.reload_interval } else { backoff.fail() };
            let world = Arc::clone(&node.world);
            let trigger = Arc::clone(&node.reload);
            drop(node);
            tokio::select! {
                _ = sets.changed() => backoff.reset(),
                () = world.sleep(pause) => {}
                () = trigger.notified() => {}
                () = component_appeared(&watched, std::slice::from_ref(&self.applied), &*world) => {}
            }
        }
    }

    /// Applies all changes that can be applied: first the new ones, then those that were refused before, and last a rebuild
    /// without changes.
    async fn converge(
        &mut self,
        node: &Arc<Node>,
        sets: &mut watch::Receiver<Option<Arc<Received>>>,
    ) {
        self.record(node).await;
        self.aim_at_newest(node, sets).await;
        let mut is_rebuild_due = true;
        loop {
            let is_settled = self.plan.is_settled();
            if is_settled {
                self.report(node);
            }
            let attempt = self.plan.next_attempt();
            let is_rebuild = attempt.is_none();
            if is_rebuild && !std::mem::take(&mut is_rebuild_due) {
                break;
            }

            let changes = attempt.unwrap_or_default();
            let follows = self.follows;
            let sockets = sockets(node, &self.applied.sidecar);
            let trial = async {
                // Without a change, a pluggable component or a secret store may have become available.
                if is_rebuild
                    && sockets == self.applied.sockets
                    && !self.has_secrets_again(node).await
                {
                    return None;
                }
                let Self { feed, applied, plan, delays, passed_over, .. } = self;
                let trial =
                    Trial { node, feed, applied, plan, changes: &changes, follows, passed_over };
                Some(Box::pin(trial.run(delays)).await)
            };

            let outcome = tokio::select! {
                outcome = trial => outcome,
                // Waiting for a system that was down before must not delay a new change.
                _ = sets.changed(), if is_settled => {
                    self.aim_at_newest(node, sets).await;
                    is_rebuild_due = true;
                    continue;
                }
            };
            match outcome {
                Some(Ok(prepared)) => self.apply(node, prepared, &changes).await,
                Some(Err(rejection)) => self.refuse(node, &changes, &rejection).await,
                None => {}
            }

            if is_rebuild {
                self.applied.sockets = sockets;
            }
        }

        // A gateway reads its certificates again later, and commands in the pod read the resources.
        if self.feed.staged().as_ref() != Some(&self.plan.in_force)
            && let Err(failure) = stage(&self.feed, node, &self.plan.in_force)
        {
            Notice { code: Some(failure.code()), text: failure.to_string() }.log();
        }
    }

    async fn aim_at_newest(
        &mut self,
        node: &Node,
        sets: &mut watch::Receiver<Option<Arc<Received>>>,
    ) {
        let outdated = self.plan.outdated();
        self.plan.aim_at(sets.borrow_and_update().clone());
        let is_undone =
            outdated.difference(&self.plan.outdated()).any(|key| is_of_kind(key, COMPONENT));
        if is_undone {
            // A pod with the undone change may have released a queue that this one goes on using.
            self.usage.is_recorded = false;
            self.record(node).await;
        }
    }

    async fn has_secrets_again(&self, node: &Node) -> bool {
        let sidecar = &self.applied.sidecar;
        sidecar.secrets().has_recovered(&*node.world, &sidecar.host().components.load_full()).await
    }

    async fn apply(&mut self, node: &Arc<Node>, prepared: Prepared, changes: &[Change]) {
        let describe = |change: &Change| {
            format!(
                "{} {}",
                change.key,
                if change.version.is_some() { "applied" } else { "removed" }
            )
        };
        let mut parts = Vec::from_iter(changes.iter().map(describe));
        if changes.is_empty() {
            parts.push("a pluggable component or a secret store has become available".to_owned());
        }

        let later = after_restart(&self.applied.configuration, &prepared.configuration);
        if !later.is_empty() {
            parts.push(format!("{later} after a restart"));
        }
        self.plan.succeed(changes);

        // First, so that a crash cannot bring back a store that this process has already left.
        self.feed.keep_copy(&self.plan.in_force);
        let outdated = self.plan.outdated();
        for change in changes.iter().filter(|change| !outdated.contains(&change.key)) {
            if self.passed_over.remove(&change.key) {
                self.feed.keep_passed_over(&self.passed_over);
            }
        }
        Box::pin(commit(node, &mut self.applied, prepared)).await;
        Notice::plain(format!("resources reloaded: {}", parts.join(", "))).log();
        finish(node);
        self.record(node).await;
    }

    /// Tells later pods what this one runs. No reload depends on that: without the record, a new pod only waits for longer.
    async fn record(&mut self, node: &Node) {
        let sidecar = &self.applied.sidecar;
        let settings = sidecar.settings();
        let app = node.changing(AppName::new(&settings.namespace, &settings.id), None);
        let mut replacing = Vec::from_iter(DEFAULTS.map(|(name, _)| name));
        replacing.retain(|name| self.plan.in_force.contains_key(&component_key(name)));
        let components = sidecar.host().components.load_full();
        match Box::pin(Ledger(&app).note_usage(&mut self.usage, &components, &replacing)).await {
            Ok(Some(history)) => self.plan.replaced_defaults = Some(history.replaced_defaults),
            Ok(None) => {}
            Err(_) => self.plan.replaced_defaults = None,
        }
    }

    async fn refuse(&mut self, node: &Node, changes: &[Change], rejection: &Rejection) {
        if rejection.cause == Cause::Objection && self.usage.is_recorded {
            // Another pod may have released a queue that has got work from this one since.
            self.usage.is_recorded = false;
            self.record(node).await;
        }

        let subject = match self.plan.fail(changes, rejection) {
            Some(key) => key,
            None if changes.is_empty() => "resources".to_owned(),
            None => return,
        };
        Notice {
            code: (rejection.cause != Cause::Delay).then_some(REFUSED),
            text: format!("{subject} not reloaded: {}", rejection.reason),
        }
        .log();
    }

    fn report(&mut self, node: &Node) {
        let Some(received) = &self.plan.received else { return };
        let host = self.applied.sidecar.host();
        let refused = self.plan.refusals();
        if refused.values().all(|rejection| rejection.cause != Cause::Delay) {
            self.delays.clear();
        }
        if refused.is_empty() {
            self.problem = None;
        } else if self.problem.is_none() {
            self.problem = Some(list_failure(node, host, REFUSED));
        }

        let components = host.components.load();
        let mut refusals = BTreeMap::from_iter(
            left_out(&components).filter_map(|rejection| Some((rejection.key.clone()?, rejection))),
        );
        let later = after_restart(&self.started_with, &self.applied.configuration);
        if !later.is_empty() {
            for key in self.plan.in_force.keys().filter(|key| is_of_kind(key, "Configuration")) {
                refusals.insert(
                    key.clone(),
                    Rejection::of(key, format!("these parts need a restart: {later}")),
                );
            }
        }
        refusals.extend(refused);

        // A Gateway would count as broken whenever a guarded route changes.
        refusals
            .retain(|key, rejection| rejection.cause != Cause::Delay || !is_of_kind(key, GATEWAY));
        self.feed.report(received, refusals, None);
    }
}
