//! Reloads for a sidecar with a [feed](crate::feed). Its sets are complete, so nothing waits for files to come to rest.

use super::{
    Applied, Prepared, RETRY_INTERVAL, after_restart, commit, component_appeared, finish,
    list_failure, prepare, sockets,
};
use crate::{
    Node, Notice,
    feed::{
        Feed, Received, Rejection, Staged, component_key, left_out,
        plan::{Change, Plan},
    },
    resources::Loaded,
};
use outrigger_resilience::Pauses;
use outrigger_server::problems::Reported;
use outrigger_state::api::factory::actor_store;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::watch;

const LONGEST_PAUSE: Duration = Duration::from_secs(20);
const REFUSED: &str = "OUTR-0016";

/// Follows the feed of the only app of `node`.
pub(super) fn start(node: &Arc<Node>, feed: &Arc<Feed>, known: Applied, follows: bool) {
    let plan = Plan::new(feed.staged().unwrap_or_default());
    feed.keep_copy(&plan.in_force);
    let reloader = Reloader { feed: Arc::clone(feed), known, plan, follows, problem: None };
    node.spawn_until_closed("resource reload", reloader.run(Arc::downgrade(node)));
}

struct Reloader {
    feed: Arc<Feed>,
    known: Applied,
    plan: Plan,
    /// Whether hot reload is on.
    follows: bool,
    /// Listed while a change is refused.
    problem: Option<Reported>,
}

impl Reloader {
    async fn run(mut self, watched: Weak<Node>) {
        let mut sets = self.feed.received.subscribe();
        let mut pauses = Pauses::new(RETRY_INTERVAL, LONGEST_PAUSE);
        while let Some(node) = watched.upgrade() {
            Box::pin(self.converge(&node, &mut sets)).await;
            let pause =
                if self.problem.is_some() { pauses.fail() } else { node.settings.reload_interval };
            let world = Arc::clone(&node.world);
            let trigger = Arc::clone(&node.reload);
            drop(node);
            tokio::select! {
                _ = sets.changed() => pauses.reset(),
                () = world.sleep(pause) => {}
                () = trigger.notified() => {}
                () = component_appeared(&watched, std::slice::from_ref(&self.known), &*world) => {}
            }
        }
    }

    /// Applies all changes that can be applied.
    async fn converge(&mut self, node: &Node, sets: &mut watch::Receiver<Option<Arc<Received>>>) {
        self.plan.aim_at(sets.borrow_and_update().clone());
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
            let sockets = sockets(node, &self.known.sidecar);
            let trial = async {
                // Without a change, a pluggable component or a secret store may have become available.
                if is_rebuild
                    && sockets == self.known.sockets
                    && !self.has_secrets_again(node).await
                {
                    return None;
                }
                Some(Box::pin(self.try_out(node, &changes)).await)
            };
            let outcome = tokio::select! {
                outcome = trial => outcome,
                // Waiting for a system that was down before must not delay a new change.
                _ = sets.changed(), if is_settled => {
                    self.plan.aim_at(sets.borrow_and_update().clone());
                    is_rebuild_due = true;
                    continue;
                }
            };
            match outcome {
                Some(Ok(prepared)) => self.apply(node, prepared, &changes).await,
                Some(Err(rejection)) => self.refuse(&changes, &rejection),
                None => {}
            }
            if is_rebuild {
                self.known.sockets = sockets;
            }
        }
        // A gateway reads its certificates again later, and commands in the pod read the resources.
        if self.feed.staged().as_ref() != Some(&self.plan.in_force)
            && let Err(failure) = self.feed.stage(node, &self.plan.in_force)
        {
            Notice { code: Some(failure.code()), text: failure.to_string() }.log();
        }
    }

    async fn has_secrets_again(&self, node: &Node) -> bool {
        let sidecar = &self.known.sidecar;
        sidecar.secrets().has_recovered(&*node.world, &sidecar.host().components.load_full()).await
    }

    async fn try_out(&self, node: &Node, changes: &[Change]) -> Result<Prepared, Rejection> {
        let Self { feed, known, plan, .. } = self;
        if !self.follows && !changes.is_empty() {
            return Err(Rejection {
                key: None,
                reason: "hot reload is off, so only new pods get this change".to_owned(),
            });
        }
        let app = known.sidecar.settings();
        let selection = plan.selection(changes);
        let Staged { loaded, configuration, issues } =
            feed.read(node, app, &selection).map_err(|it| feed.rejection(it))?;
        // The store that the actors are meant to move to may be the one that is missing.
        let store_of_actors =
            |of: &Loaded| actor_store::name(&of.components(&app.id, &app.namespace)).to_owned();
        let store = store_of_actors(&loaded);
        if store != store_of_actors(&known.loaded)
            && changes.iter().all(|it| it.key != component_key(&store))
            && loaded.components(&app.id, &app.namespace).iter().any(|it| it.head.name == store)
            && let Some(key) = plan.lagging_component(&selection)
        {
            return Err(Rejection {
                key: None,
                reason: format!("actors would move to the store {store} while {key} is not loaded"),
            });
        }
        let prepared = prepare(node, known, loaded, configuration, issues)
            .await
            .map_err(|it| feed.rejection(it))?;
        // As with a typo in its type: the component would be gone, where its last version works.
        let working = known.sidecar.host().components.load_full();
        let is_lost = |key: &String| {
            changes.iter().any(|it| it.key == *key)
                && working.registered.iter().any(|it| component_key(&it.name) == *key)
        };
        let lost =
            left_out(&prepared.built.components).find(|it| it.key.as_ref().is_some_and(is_lost));
        lost.map_or(Ok(prepared), Err)
    }

    async fn apply(&mut self, node: &Node, prepared: Prepared, changes: &[Change]) {
        let describe = |it: &Change| {
            format!("{} {}", it.key, if it.version.is_some() { "applied" } else { "removed" })
        };
        let mut parts = Vec::from_iter(changes.iter().map(describe));
        if changes.is_empty() {
            parts.push("a pluggable component or a secret store has become available".to_owned());
        }
        let later = after_restart(&self.known.configuration, &prepared.configuration);
        if !later.is_empty() {
            parts.push(format!("{later} after a restart"));
        }
        self.plan.succeed(changes);
        // First, so that a crash cannot bring back a store that this process has already left.
        self.feed.keep_copy(&self.plan.in_force);
        Box::pin(commit(node, &mut self.known, prepared)).await;
        Notice::plain(format!("resources reloaded: {}", parts.join(", "))).log();
        finish(node);
    }

    fn refuse(&mut self, changes: &[Change], rejection: &Rejection) {
        let subject = match self.plan.fail(changes, rejection) {
            Some(key) => key,
            None if changes.is_empty() => "resources".to_owned(),
            None => return,
        };
        Notice {
            code: Some(REFUSED),
            text: format!("{subject} not reloaded: {}", rejection.reason),
        }
        .log();
    }

    fn report(&mut self, node: &Node) {
        let Some(received) = &self.plan.received else { return };
        let host = self.known.sidecar.host();
        let refused = self.plan.refusals();
        if refused.is_empty() {
            self.problem = None;
        } else if self.problem.is_none() {
            self.problem = Some(list_failure(node, host, REFUSED));
        }
        let components = host.components.load();
        let mut refusals =
            BTreeMap::from_iter(left_out(&components).filter_map(|it| Some((it.key?, it.reason))));
        refusals.extend(refused);
        self.feed.report(received, refusals, None);
    }
}
