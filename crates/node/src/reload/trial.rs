//! Tries some changes of a [feed](crate::feed). Resources change one by one there, and pods start at any time, so it has rules
//! that files do not need.

use super::{Applied, GUARD_MISSING_FOR, Prepared, prepare, vanished_guards};
use crate::{
    Node,
    feed::{
        COMPONENT, Cause, Feed, GATEWAY, Rejection, Selection, component_key, is_of_kind,
        plan::{Change, Plan},
    },
    pod_resources::{self, Staged, left_out, saga_names::refuse_both_names},
    resources::Loaded,
};
use outrigger_changes::Setup;
use outrigger_kernel::Deadline;
use outrigger_kubernetes::feed::key;
use outrigger_server::Components;
use outrigger_state::api::factory::actor_store::among;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const SAGA: &str = "Saga";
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
        let Self { node, feed, applied, .. } = *self;
        let selection = self.plan.selection(self.changes);
        for change in self.changes {
            self.admit(change, &selection)?;
        }

        let Staged { loaded, configuration, issues } =
            pod_resources::read(feed, node, applied.sidecar.settings(), &selection)
                .map_err(|error| feed.rejection(error))?;
        self.delay(&loaded, delays)?;

        let prepared = prepare(node, applied, loaded, configuration, issues)
            .await
            .map_err(|error| feed.rejection(error))?;
        let working = applied.sidecar.host().components.load_full();
        self.keep_components(&working, &prepared.built.components)?;
        self.keep_actors(&working, &prepared.built.components, &selection)?;
        let is_renamed =
            |old: &str, new: &str| self.plan.may_replace(&key(SAGA, old), &key(SAGA, new));
        refuse_both_names(node, &prepared.built.components, is_renamed)
            .map_err(|error| feed.rejection(error))?;
        Ok(prepared)
    }

    fn admit(&self, change: &Change, selection: &Selection) -> Result<(), Rejection> {
        let Change { key, version } = change;
        if !self.follows && !self.passed_over.contains(key) && !is_of_kind(key, GATEWAY) {
            return Err(Rejection::of(key, "hot reload is off, so only new pods get this change"));
        }

        if version.is_none()
            && is_of_kind(key, SAGA)
            && let Some(heir) =
                self.plan.lagging(SAGA, selection).find(|lagging| !selection.contains_key(*lagging))
        {
            return Err(Rejection::of(
                key,
                format!("it may have been renamed to {heir}, which is not loaded"),
            ));
        }
        Ok(())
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

    /// Refuses a change that leaves a working component out, as a typo in its type does.
    fn keep_components(&self, working: &Components, new: &Components) -> Result<(), Rejection> {
        let is_lost = |key: &String| {
            self.touches(key)
                && working.registered.iter().any(|built| component_key(&built.name) == *key)
        };
        left_out(new)
            .find(|rejection| rejection.key.as_ref().is_some_and(is_lost))
            .map_or(Ok(()), Err)
    }

    /// Refuses to give actors a store by default, while the one that they are meant to get may be the one that is missing.
    fn keep_actors(
        &self,
        working: &Components,
        new: &Components,
        selection: &Selection,
    ) -> Result<(), Rejection> {
        if let Some(store) = Setup::of(new).actor_store
            && store != among(working)
            && !self.touches(&component_key(&store))
            && let Some(key) = self.plan.lagging(COMPONENT, selection).next()
        {
            let reason =
                format!("actors would move to the store {store} while {key} is not loaded");
            return Err(Rejection { key: None, reason, cause: Cause::Failure });
        }
        Ok(())
    }

    fn touches(&self, key: &str) -> bool {
        self.changes.iter().any(|change| change.key == key)
    }
}
