//! Which changes a running sidecar tries next.
//!
//! Resources in Kubernetes change one by one, so one that is broken must not hold up the others. Changes are first tried together,
//! since they may need each other, and then alone. Each attempt is a whole reload, so what is in force has always passed all checks
//! as a whole.

use super::{Received, Rejection, Selection, component_key, default_name, is_of_kind};
use outrigger_kubernetes::feed::Version;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Another version of a resource, or its removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) key: String,
    pub(crate) version: Option<Arc<Version>>,
}

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) in_force: Selection,
    /// `None` until the controller has been reached.
    pub(crate) received: Option<Arc<Received>>,
    /// The names of the default components that the app must not get. While they are unknown, it gets no further default.
    pub(crate) replaced_defaults: Option<Vec<String>>,
    /// The changes that are to blame for a failure, with the reason.
    refused: Vec<(Change, Rejection)>,
    /// The attempts that have failed since anything has changed.
    failed: Vec<Vec<Change>>,
    /// The best changes of all resources, when these last failed together.
    refused_together: Vec<Change>,
}

impl Plan {
    pub(crate) fn new(in_force: Selection) -> Self {
        Self { in_force, ..Self::default() }
    }

    /// Starts over with `received`, which may be the same as before.
    pub(crate) fn aim_at(&mut self, received: Option<Arc<Received>>) {
        self.received = received;
        self.failed.clear();
        let wanted = self.wanted().concat();
        self.refused.retain(|(change, _)| wanted.contains(change));
    }

    /// The changes to try together next. An attempt can take seconds to fail, so the order is: all new changes, those
    /// together with the refused ones, each new one alone, and each refused one alone.
    pub(crate) fn next_attempt(&self) -> Option<Vec<Change>> {
        let wanted = self.wanted();
        let new = Vec::from_iter(
            wanted
                .iter()
                .filter_map(|changes| changes.iter().find(|change| self.reason(change).is_none()))
                .cloned(),
        );

        let best = self.best();
        let alone = new.clone().into_iter().chain(wanted.concat()).map(|change| vec![change]);
        [new, best]
            .into_iter()
            .chain(alone)
            .find(|changes| !changes.is_empty() && !self.failed.contains(changes))
    }

    /// Whether all that is left to try has been refused before, both alone and together. The halves of a rename pass only together.
    pub(crate) fn is_settled(&self) -> bool {
        let best = self.best();
        let is_tried_together =
            best.len() < 2 || self.failed.contains(&best) || best == self.refused_together;
        is_tried_together
            && self.wanted().iter().flatten().all(|change| self.reason(change).is_some())
    }

    /// The keys of the resources that have yet to change.
    pub(crate) fn outdated(&self) -> BTreeSet<String> {
        self.wanted().into_iter().flatten().map(|change| change.key).collect()
    }

    /// What is in force after `changes`.
    pub(crate) fn selection(&self, changes: &[Change]) -> Selection {
        let mut selection = self.in_force.clone();
        for Change { key, version } in changes {
            match version {
                Some(version) => selection.insert(key.clone(), Arc::clone(version)),
                None => selection.remove(key),
            };
        }
        selection
    }

    pub(crate) fn succeed(&mut self, changes: &[Change]) {
        self.in_force = self.selection(changes);
        self.aim_at(self.received.clone());
    }

    /// Returns the key of the change that is to blame, if that or the reason is news.
    pub(crate) fn fail(&mut self, changes: &[Change], rejection: &Rejection) -> Option<String> {
        self.failed.push(changes.to_vec());
        if changes == self.best() {
            self.refused_together = changes.to_vec();
        }
        let blamed = changes
            .iter()
            .find(|change| changes.len() == 1 || rejection.key.as_ref() == Some(&change.key))?;

        // The reason of a change alone stands, so that two reasons do not take turns.
        if self.reason(blamed).is_some_and(|earlier| changes.len() > 1 || earlier == rejection) {
            return None;
        }
        self.refused.retain(|(change, _)| change != blamed);
        self.refused.push((blamed.clone(), rejection.clone()));
        Some(blamed.key.clone())
    }

    /// Why resources are not as the controller wants them, by key.
    pub(crate) fn refusals(&self) -> BTreeMap<String, Rejection> {
        let refusal = |changes: &Vec<Change>| {
            let best = changes.first()?;
            Some((best.key.clone(), self.reason(best)?.clone()))
        };
        self.wanted().iter().filter_map(refusal).collect()
    }

    /// The keys of the resources of `kind` whose newest generation is not in `selection`.
    pub(crate) fn lagging<'a>(
        &'a self,
        kind: &'a str,
        selection: &'a Selection,
    ) -> impl Iterator<Item = &'a String> {
        let offers = self.received.iter().flat_map(|received| &received.set.offers);
        let lagging = offers.filter(move |(key, offer)| {
            is_of_kind(key, kind)
                && (offer.item.problem.is_some() || offer.versions.first() != selection.get(*key))
        });
        lagging.map(|(key, _)| key)
    }

    /// The keys of the resources in `selection` that have been deleted.
    pub(crate) fn deleted<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = &'a String> {
        selection.keys().filter(|key| {
            self.received.as_ref().is_some_and(|received| !received.set.offers.contains_key(*key))
        })
    }

    /// Whether `change` goes back to an earlier generation of the same object.
    pub(crate) fn is_rollback(&self, change: &Change) -> bool {
        change.version.as_ref().is_some_and(|version| self.is_older(&change.key, version))
    }

    fn is_replaced(&self, default: &str) -> bool {
        self.in_force.contains_key(&component_key(default))
            || self
                .replaced_defaults
                .as_ref()
                .is_none_or(|names| names.iter().any(|name| name == default))
    }

    fn is_older(&self, key: &str, version: &Version) -> bool {
        self.in_force.get(key).is_some_and(|current| {
            current.uid == version.uid && current.generation > version.generation
        })
    }

    fn reason(&self, change: &Change) -> Option<&Rejection> {
        self.refused.iter().find(|(refused, _)| refused == change).map(|(_, reason)| reason)
    }

    /// The best change of each resource.
    fn best(&self) -> Vec<Change> {
        self.wanted().into_iter().filter_map(|changes| changes.into_iter().next()).collect()
    }

    /// For each resource, the changes that would be an improvement, the best first.
    fn wanted(&self) -> Vec<Vec<Change>> {
        let Some(received) = &self.received else { return Vec::new() };
        let offers = &received.set.offers;
        let mut wanted = Vec::new();
        for (key, offer) in offers {
            if default_name(key).is_some_and(|name| self.is_replaced(name)) {
                continue;
            }
            let current = self.in_force.get(key);

            // The last good version can lag behind this sidecar, and going back might undo a restriction.
            let is_outdated = |version: &Version| {
                version.generation != offer.item.generation && self.is_older(key, version)
            };
            let better = offer
                .versions
                .iter()
                .take_while(|version| Some(*version) != current && !is_outdated(version));
            wanted.push(Vec::from_iter(better.map(|candidate| Change {
                key: key.clone(),
                version: Some(Arc::clone(candidate)),
            })));
        }

        let removed = self.in_force.keys().filter(|key| !offers.contains_key(*key));
        wanted.extend(removed.map(|key| vec![Change { key: key.clone(), version: None }]));
        wanted
    }
}
