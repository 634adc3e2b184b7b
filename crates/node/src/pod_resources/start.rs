//! The first resources of a sidecar.
//!
//! A restarted container goes on with its copy. A new pod takes the newest version of each resource that works, and that the
//! planner and its [siblings](crate::siblings) allow. From an older version it then reloads, like any other pod. If a resource has
//! none, the pod waits: it might otherwise run unprotected, keep data in the wrong place, or replace a pod that works.

use super::{Staged, left_out, objection, read};
use crate::{
    Node,
    components::{self, Built},
    feed::{
        COMPONENT, Cause, Feed, Rejection, Selection, component_key, default_name, is_of_kind,
        receive,
    },
    siblings::{Question, Siblings},
    workflow_stores::Proposal,
};
use futures_util::future::join_all;
use outrigger_changes::{
    ALLOW_LEFTOVERS_IN_POD, App, Occasion, Outage,
    ledger::Ledger,
    ping,
    review::{self, Outside},
};
use outrigger_kernel::{AppName, Deadline};
use outrigger_kubernetes::feed::{Set, Version};
use outrigger_resilience::LoopBackoff;
use outrigger_server::Components;
use outrigger_settings::app::AppSettings;
use outrigger_telemetry::logging::NOTICE;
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
    let mut starter = Starter { feed, node, app, silence_ends: None };
    let copy = feed.staged();
    let mut sets = feed.received.subscribe();
    let mut backoff = LoopBackoff::new(FIRST_PAUSE, LONGEST_PAUSE);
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
            () = backoff.wait(&*node.world) => {}
        }
    }
}

struct Starter<'a> {
    feed: &'a Feed,
    node: &'a Node,
    app: &'a AppSettings,
    /// Until when it waits for other pods that are silent.
    silence_ends: Option<Deadline>,
}

impl Starter<'_> {
    async fn build(&self, selection: &Selection) -> Result<(Staged, Built), Rejection> {
        let Self { feed, node, app, .. } = *self;
        let staged = read(feed, node, app, selection).map_err(|error| feed.rejection(error))?;
        let built =
            Box::pin(components::build(node, app, &staged.configuration, &staged.loaded, None))
                .await;
        let built = built.map_err(|error| feed.rejection(error))?;
        let proposal =
            Proposal { node, app, loaded: &staged.loaded, new: &built.components, old: None };
        proposal.admit().await.map_err(|error| feed.rejection(error))?;
        Ok((staged, built))
    }

    async fn start(&mut self, choice: &mut Choice<'_>) -> Result<(Staged, Built), Rejection> {
        let app = self.node.changing(AppName::new(&self.app.namespace, &self.app.id), None);
        let ledger = Ledger(&app);
        if app.allows_leftovers {
            ledger.restore_defaults(&choice.set.defaults).await?;
        }
        choice.replaced_defaults = ledger.history().await?.replaced_defaults;

        let (staged, built) = Box::pin(self.choose(choice, &app)).await?;
        for name in
            choice.set.defaults.iter().filter(|name| choice.replaced_defaults.contains(name))
        {
            tracing::warn!(target: NOTICE, "the app has no {name}: its Component was deleted, and the default does not take its place; declare it again, or start the app once with {ALLOW_LEFTOVERS_IN_POD}");
        }
        Ok((staged, built))
    }

    async fn choose(
        &mut self,
        choice: &mut Choice<'_>,
        app: &App<'_>,
    ) -> Result<(Staged, Built), Rejection> {
        let siblings = find_siblings(self.node, app.name).await?;
        let occasion = Occasion::NewPod { is_confirmed: app.allows_leftovers };
        // The newest selection that is allowed, although a component of it does not work.
        let mut last_resort = None;
        loop {
            let selection = choice.selection()?;
            let rejection = 'trial: {
                let (staged, built) = match self.build(&selection).await {
                    Ok(first) => first,
                    Err(rejection) => break 'trial rejection,
                };
                let components = &built.components;
                let failures = self.ping_all(components, choice, &siblings).await;
                let outside = Outside {
                    // Calls to a component that is left out fail, so nothing overtakes its work.
                    withdrawn: choice.left_out(),
                    outages: Vec::from_iter(self.compare(&failures, choice, &siblings).await?),
                    ..Outside::new(components, &siblings)
                };

                let plan = review::from_outside(app, outside).await?;
                if let Some(objection) = objection(self.feed, &self.app.id, &plan, occasion) {
                    break 'trial objection;
                }
                let Some(suspect) = choice.suspect(components, &failures) else {
                    review::accept(app, &plan).await?;
                    return Ok((staged, built));
                };
                last_resort.get_or_insert((selection, plan));
                suspect
            };

            if !choice.step_back(&rejection) {
                let (selection, plan) = last_resort.ok_or(rejection)?;
                let first = self.build(&selection).await?;
                review::accept(app, &plan).await?;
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
                    Some((name.clone(), self.feed.redact(&why.to_string())))
                });
            }
        }
        join_all(pings).await.into_iter().flatten().collect()
    }

    /// Finds a component that fails here, and works in a pod that has another version. In an outage, it works in none.
    async fn compare(
        &mut self,
        failures: &Failures,
        choice: &Choice<'_>,
        siblings: &Siblings<'_>,
    ) -> Result<Option<Outage>, Rejection> {
        let world = &*self.node.world;
        for (name, why) in failures {
            let key = component_key(name);
            let Some(version) = choice.required_version(&key) else { continue };
            let question = Question::works_otherwise(name, version, world.random());
            let Some(works) = siblings.ask(&question).await else {
                let end =
                    self.silence_ends.get_or_insert_with(|| Deadline::after(world, SILENCE_MAX));
                if end.expired(world.mono()) {
                    break;
                }
                let reason =
                    format!("the app's other pods do not respond, and neither does {name}: {why}");
                return Err(Rejection::of(&key, reason));
            };

            self.silence_ends = None;
            if works {
                return Ok(Some(Outage { component: name.clone(), why: why.clone() }));
            }
        }
        Ok(None)
    }
}

pub(crate) async fn find_siblings<'a>(
    node: &'a Node,
    app: AppName<'_>,
) -> Result<Siblings<'a>, Rejection> {
    let found = node.changing(app, None).while_store_responds(Siblings::find(node, app)).await?;
    found.map_err(|error| {
        let reason = format!("cannot find the app's other pods: {error}");
        Rejection { key: None, reason, cause: Cause::Failure }
    })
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
        self.set.offers.get(key).is_some_and(|offer| offer.versions.len() > 1)
    }

    /// The chosen version of a resource that the pod cannot do without.
    fn required_version(&self, key: &str) -> Option<&Arc<Version>> {
        self.set
            .offers
            .get(key)
            .filter(|offer| !offer.item.is_optional)?
            .versions
            .get(self.position(key))
    }

    /// The names of the components that exist, and that the pod does without for lack of a version.
    fn left_out(&self) -> Vec<String> {
        let offers = self.set.offers.iter();
        let lacking =
            offers.filter(|(key, offer)| is_of_kind(key, COMPONENT) && offer.versions.is_empty());
        lacking.filter_map(|(key, _)| Some(key.split_once('/')?.1.to_owned())).collect()
    }

    /// A component that does not work, and whose older version may.
    fn suspect(&self, components: &Components, failures: &Failures) -> Option<Rejection> {
        let failed = failures.iter().map(|(name, why)| Rejection::of(&component_key(name), why));
        left_out(components)
            .chain(failed)
            .find(|rejection| rejection.key.as_ref().is_some_and(|key| self.has_older(key)))
    }

    fn selection(&self) -> Result<Selection, Rejection> {
        let mut selection = Selection::new();
        for (key, offer) in &self.set.offers {
            if default_name(key)
                .is_some_and(|name| self.replaced_defaults.iter().any(|replaced| replaced == name))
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
