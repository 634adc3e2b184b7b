//! The first resources of a sidecar.
//!
//! A restarted container goes on with its copy. A new pod takes the newest version of each resource that works, and that the
//! [records](super::records) and its [siblings](super::siblings) allow. From an older version it then reloads, like any other pod. If a resource has
//! none, the pod waits: it might otherwise run unprotected, keep data in the wrong place, or replace a pod that works.

use super::{
    Feed, Rejection, Selection, Staged, component_key, default_name, left_out, receive,
    records::{ALLOW_LEFTOVERS, Records, Verdict},
    siblings::{Question, Siblings},
};
use crate::{
    Node,
    components::{self, Built},
    leftovers::{is_revoked, renamed_sagas},
    logging::NOTICE,
    reload::handover::{POSTPONED, ping},
    settings::app::AppSettings,
};
use futures_util::future::join_all;
use outrigger_kernel::Deadline;
use outrigger_kubernetes::feed::{Set, Version};
use outrigger_resilience::Pauses;
use outrigger_server::Components;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Pods that do not respond for this long are taken to have crashed.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Why components do not respond, by name.
type Failures = BTreeMap<String, String>;

/// Connects to the controller, and waits until the resources of `app` can be built.
pub(crate) async fn first_build(
    feed: &Arc<Feed>,
    node: &Node,
    app: &AppSettings,
) -> (Staged, Built) {
    node.spawn_until_closed("feed", receive::run(Arc::clone(feed), Arc::clone(&node.world)));
    let mut starter = Starter { feed, node, app, patience: None };
    let copy = feed.staged();
    let mut sets = feed.received.subscribe();
    let mut pauses = Pauses::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut logged = None;
    loop {
        let mut waits = None;
        if let Some(copy) = &copy {
            match starter.build(copy).await {
                Ok(first) => return first,
                Err(rejection) => waits = Some(rejection.reason),
            }
        }
        let received = sets.borrow_and_update().clone();
        if let Some(received) = received {
            let mut choice = Choice::new(&received.set);
            match Box::pin(starter.start(&mut choice)).await {
                Ok(first) => return first,
                Err(rejection) => waits = Some(rejection.reason),
            }
            feed.report(&received, choice.refusals, waits.clone());
        }
        if waits != logged
            && let Some(reason) = &waits
        {
            tracing::warn!(target: NOTICE, "the sidecar waits for its resources: {reason}");
        }
        logged = waits;
        tokio::select! {
            _ = sets.changed() => {}
            () = pauses.wait(&*node.world) => {}
        }
    }
}

struct Starter<'a> {
    feed: &'a Feed,
    node: &'a Node,
    app: &'a AppSettings,
    /// Until when it waits for other pods that are silent.
    patience: Option<Deadline>,
}

impl Starter<'_> {
    async fn build(&self, selection: &Selection) -> Result<(Staged, Built), Rejection> {
        let Self { feed, node, app, .. } = *self;
        let staged = feed.read(node, app, selection).map_err(|it| feed.rejection(it))?;
        let built =
            Box::pin(components::build(node, app, &staged.configuration, &staged.loaded, None))
                .await;
        Ok((staged, built.map_err(|it| feed.rejection(it))?))
    }

    async fn start(&mut self, choice: &mut Choice<'_>) -> Result<(Staged, Built), Rejection> {
        let records = Records::of(self.node, self.app);
        if self.node.settings.allows_leftovers {
            records.restore_defaults(&choice.set.defaults).await?;
        }
        choice.replaced_defaults = records.history().await?.replaced_defaults;
        let (staged, built) = Box::pin(self.choose(choice, &records)).await?;
        if self.node.settings.allows_leftovers {
            records.give_up_leftovers(&built.components).await?;
        }
        for name in choice.set.defaults.iter().filter(|it| choice.replaced_defaults.contains(it)) {
            tracing::warn!(target: NOTICE, "the app has no {name}: its Component was deleted, and the default does not take its place; declare it again, or start the app once with {ALLOW_LEFTOVERS}");
        }
        Ok((staged, built))
    }

    /// Builds a selection that this pod has not run before.
    async fn build_new(&self, selection: &Selection) -> Result<(Staged, Built), Rejection> {
        let (staged, built) = self.build(selection).await?;
        renamed_sagas::refuse_both_names(self.node, &built.components, |_, _| false)
            .map_err(|it| self.feed.rejection(it))?;
        Ok((staged, built))
    }

    async fn choose(
        &mut self,
        choice: &mut Choice<'_>,
        records: &Records<'_>,
    ) -> Result<(Staged, Built), Rejection> {
        let siblings = records.siblings().await?;
        // The newest selection that is allowed, although a component of it does not work.
        let mut last_resort = None;
        loop {
            let selection = choice.selection()?;
            let rejection = 'trial: {
                let (staged, built) = match self.build_new(&selection).await {
                    Ok(first) => first,
                    Err(rejection) => break 'trial rejection,
                };
                let components = &built.components;
                if let Some(refusal) = records.refusal_of_sagas(components, &siblings).await? {
                    break 'trial self.feed.rejection(refusal);
                }
                // Calls to a component that is left out fail, so nothing overtakes its work.
                let excused = |name: &str| {
                    choice.is_left_out(name) || is_revoked(name, components, &staged.loaded)
                };
                let drained = match records.judge(components, &siblings, &excused).await? {
                    Verdict::Allowed { drained } => drained,
                    Verdict::Refused(objection) => break 'trial objection,
                };
                let failures = self.ping_all(components, choice, &siblings).await;
                if let Some(objection) = self.compare(&failures, choice, &siblings).await? {
                    break 'trial objection;
                }
                let Some(doubt) = choice.doubt(components, &failures) else {
                    records.release(&drained).await?;
                    return Ok((staged, built));
                };
                last_resort.get_or_insert((selection, drained));
                doubt
            };
            if !choice.step_back(&rejection) {
                let (selection, drained) = last_resort.ok_or(rejection)?;
                let first = self.build_new(&selection).await?;
                records.release(&drained).await?;
                return Ok(first);
            }
        }
    }

    /// Pings the components that may have changed. Beside other pods that is all of them: a changed Secret makes no second version.
    async fn ping_all(
        &self,
        components: &Components,
        choice: &Choice<'_>,
        siblings: &Siblings<'_>,
    ) -> Failures {
        let mut pings = Vec::new();
        for (name, probe) in &components.probes {
            if !siblings.is_empty() || choice.has_older(&component_key(name)) {
                pings.push(async move {
                    let why = ping(&*self.node.world, Some(probe)).await.err()?;
                    Some((name.clone(), self.feed.redact(&why)))
                });
            }
        }
        join_all(pings).await.into_iter().flatten().collect()
    }

    /// Objects to a component that fails here, and works in a pod that has another version. In an outage, it works in none.
    async fn compare(
        &mut self,
        failures: &Failures,
        choice: &Choice<'_>,
        siblings: &Siblings<'_>,
    ) -> Result<Option<Rejection>, Rejection> {
        let world = &*self.node.world;
        for (name, why) in failures {
            let key = component_key(name);
            let Some(version) = choice.required_version(&key) else { continue };
            let question = Question::works_otherwise(name, version, world.random());
            let Some(works) = siblings.ask(&question).await else {
                let end = self.patience.get_or_insert_with(|| Deadline::after(world, SILENCE_MAX));
                if end.expired(world.mono()) {
                    break;
                }
                let reason =
                    format!("the app's other pods do not respond, and neither does {name}: {why}");
                return Err(Rejection::of(&key, reason));
            };
            self.patience = None;
            if works {
                let reason = format!(
                    "the component {name} works in another pod, and would not with its new settings: {why} ({POSTPONED})"
                );
                return Ok(Some(Rejection::objection(&key, reason)));
            }
        }
        Ok(None)
    }
}

/// A search through the offered versions, from the newest on.
struct Choice<'a> {
    set: &'a Set,
    /// The names of the default components to leave out.
    replaced_defaults: Vec<String>,
    /// How many versions have been given up, by key.
    skipped: BTreeMap<String, usize>,
    /// Why the newest was.
    refusals: BTreeMap<String, Rejection>,
}

impl<'a> Choice<'a> {
    fn new(set: &'a Set) -> Self {
        Self {
            set,
            replaced_defaults: Vec::new(),
            skipped: BTreeMap::new(),
            refusals: BTreeMap::new(),
        }
    }

    fn position(&self, key: &str) -> usize {
        self.skipped.get(key).copied().unwrap_or_default()
    }

    fn has_older(&self, key: &str) -> bool {
        self.set.offers.get(key).is_some_and(|it| it.versions.len() > 1)
    }

    /// The chosen version of a resource that the pod cannot do without.
    fn required_version(&self, key: &str) -> Option<&Arc<Version>> {
        self.set.offers.get(key).filter(|it| !it.item.is_optional)?.versions.get(self.position(key))
    }

    /// Whether the component exists, and the pod does without it for lack of a version.
    fn is_left_out(&self, name: &str) -> bool {
        self.set.offers.get(&component_key(name)).is_some_and(|it| it.versions.is_empty())
    }

    /// A component that does not work, and whose older version may.
    fn doubt(&self, components: &Components, failures: &Failures) -> Option<Rejection> {
        let failed = failures.iter().map(|(name, why)| Rejection::of(&component_key(name), why));
        left_out(components)
            .chain(failed)
            .find(|it| it.key.as_ref().is_some_and(|key| self.has_older(key)))
    }

    fn selection(&self) -> Result<Selection, Rejection> {
        let mut selection = Selection::new();
        for (key, offer) in &self.set.offers {
            if default_name(key)
                .is_some_and(|name| self.replaced_defaults.iter().any(|it| it == name))
            {
                continue;
            }
            if let Some(version) = offer.versions.get(self.position(key)) {
                selection.insert(key.clone(), Arc::clone(version));
            } else if !offer.item.is_optional {
                let problem =
                    offer.item.problem.as_deref().unwrap_or("it has no version for this app");
                return Err(Rejection::of(key, format!("{key}: {problem}")));
            }
        }
        Ok(selection)
    }

    /// Goes to an older version of the resource at fault. If that has none, a change of another may have broken it, so all go back.
    /// Returns whether there is anything left to try.
    fn step_back(&mut self, rejection: &Rejection) -> bool {
        let with_older = self
            .set
            .offers
            .iter()
            .filter(|(key, offer)| self.position(key) + 1 < offer.versions.len());
        let mut keys = Vec::from_iter(with_older.map(|(key, _)| key.clone()));
        if let Some(key) = &rejection.key {
            self.refusals.entry(key.clone()).or_insert_with(|| rejection.clone());
            if keys.contains(key) {
                keys = vec![key.clone()];
            }
        }
        for key in &keys {
            *self.skipped.entry(key.clone()).or_default() += 1;
        }
        !keys.is_empty()
    }
}
