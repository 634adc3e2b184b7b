//! Tries some changes of a [feed](crate::feed). Resources change one by one there, so the planner also gets what is still missing.

use super::{Applied, GUARD_MISSING_FOR, Prepared, prepare, vanished_guards};
use crate::{
    Node,
    feed::{
        COMPONENT, Cause, Feed, GATEWAY, Rejection, SAGA, is_of_kind, name_in,
        plan::{Change, Plan},
    },
    pod_resources::{self, Staged, left_out, objection},
    resources::Loaded,
};
use outrigger_changes::{Occasion, Partial, review};
use outrigger_kernel::{AppName, Deadline};
use outrigger_server::Components;
use outrigger_state::api::factory::actor_store;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// For how long a replica of the controller may lag without noticing. After that, an older generation is from a restore of etcd.
const STALE_FOR: Duration = Duration::from_secs(120);

/// When each [delay](Cause::Delay) ends, by its reason.
pub(super) type Delays = BTreeMap<String, Deadline>;

pub(super) struct Trial<'a> {
    pub(super) node: &'a Node,
    pub(super) feed: &'a Feed,
    pub(super) applied: &'a Applied,
    pub(super) plan: &'a Plan,
    pub(super) changes: &'a [Change],
    /// Whether hot reload is on.
    pub(super) follows: bool,
    /// The keys of the resources that change even without it.
    pub(super) passed_over: &'a BTreeSet<String>,
}

impl Trial<'_> {
    pub(super) async fn run(&self, delays: &mut Delays) -> Result<Prepared, Rejection> {
        let Self { node, feed, applied, plan, changes, .. } = *self;
        if let Some(Change { key, .. }) = changes.iter().find(|change| self.is_ignored(&change.key))
        {
            return Err(Rejection::of(key, "hot reload is off, so only new pods get this change"));
        }

        let selection = plan.selection(changes);
        let Staged { loaded, configuration, issues } =
            pod_resources::read(feed, node, applied.sidecar.settings(), &selection)
                .map_err(|error| feed.rejection(error))?;
        self.delay(&loaded, delays)?;

        let prepared = prepare(node, applied, loaded, configuration, issues)
            .await
            .map_err(|error| feed.rejection(error))?;

        let host = applied.sidecar.host();
        let app = node.changing(AppName::new(&host.namespace, &host.app_id), Some(host));
        let old = host.components.load_full();
        let new = &prepared.built.components;
        let of_part = review::of_part(&app, &old, new, partial(plan, changes, &old, new));
        match objection(feed, &host.app_id, &of_part, Occasion::RunningPod) {
            Some(objection) => Err(objection),
            None => Ok(prepared),
        }
    }

    fn is_ignored(&self, key: &str) -> bool {
        !self.follows && !self.passed_over.contains(key) && !is_of_kind(key, GATEWAY)
    }

    /// Holds back what may well be undone in a moment.
    fn delay(&self, loaded: &Loaded, delays: &mut Delays) -> Result<(), Rejection> {
        let world = &*self.node.world;
        let guards = vanished_guards(&self.applied.loaded, loaded).into_iter().map(|guard| {
            (
                format!(
                    "the protection {} stays for a moment, in case it is being replaced",
                    guard.head().name
                ),
                GUARD_MISSING_FOR,
            )
        });

        let rollbacks =
            self.changes.iter().filter(|change| self.plan.is_rollback(change)).map(|change| {
                (
                    format!(
                        "the controller has an older generation of {} than this sidecar",
                        change.key
                    ),
                    STALE_FOR,
                )
            });

        let mut outcome = Ok(());
        for (reason, time) in guards.chain(rollbacks) {
            let end = delays.entry(reason.clone()).or_insert_with(|| Deadline::after(world, time));
            if !end.expired(world.mono()) {
                outcome = Err(Rejection { key: None, reason, cause: Cause::Delay });
            }
        }
        outcome
    }
}

/// The facts about `changes` of `plan`, which lead from the `old` components to the `new` ones.
pub(crate) fn partial(
    plan: &Plan,
    changes: &[Change],
    old: &Components,
    new: &Components,
) -> Partial {
    let selection = plan.selection(changes);
    let component = |key: &String| name_in(key, COMPONENT).map(str::to_owned);
    let saga = |key: &String| name_in(key, SAGA).map(str::to_owned);
    let with_reason = |Rejection { key, reason, .. }: Rejection| Some((component(&key?)?, reason));
    let lagging_component = plan.lagging(COMPONENT, &selection).find_map(component);
    let missing_saga = plan.lagging(SAGA, &selection).find(|key| !selection.contains_key(*key));
    let deleted_sagas = plan.deleted(&selection).filter_map(saga).collect();
    Partial {
        changed: changes.iter().filter_map(|change| component(&change.key)).collect(),
        left_out: left_out(new).filter_map(with_reason).collect(),
        lagging_component,
        missing_saga: missing_saga.and_then(saga),
        deleted_sagas,
        actor_store: Some(actor_store::among(old).to_owned()),
    }
}
