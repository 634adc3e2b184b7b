//! The first resources of a sidecar.
//!
//! A restarted container goes on with its copy. A new pod takes the newest version of each resource that works. If a resource has
//! none, the pod waits: it might otherwise run unprotected, keep data in the wrong place, or replace a pod that works.

use super::{Feed, Rejection, Selection, Staged, actor_store, component_key, left_out, receive};
use crate::{
    Node,
    components::{self, Built},
    leftovers::renamed_sagas,
    logging::NOTICE,
    reload::handover::ping,
    settings::app::AppSettings,
};
use outrigger_kubernetes::feed::Set;
use outrigger_resilience::Pauses;
use outrigger_server::storage_name;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// Connects to the controller, and waits until the resources of `app` can be built.
pub(crate) async fn first_build(
    feed: &Arc<Feed>,
    node: &Node,
    app: &AppSettings,
) -> (Staged, Built) {
    node.spawn_until_closed("feed", receive::run(Arc::clone(feed), Arc::clone(&node.world)));
    let starter = Starter { feed, node, app };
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
            let mut choice = Choice::new(&received.set, &app.id);
            match starter.choose(&mut choice).await {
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
}

impl Starter<'_> {
    async fn build(&self, selection: &Selection) -> Result<(Staged, Built), Rejection> {
        let Self { feed, node, app } = *self;
        let staged = feed.read(node, app, selection).map_err(|it| feed.rejection(it))?;
        let built =
            Box::pin(components::build(node, app, &staged.configuration, &staged.loaded, None))
                .await;
        Ok((staged, built.map_err(|it| feed.rejection(it))?))
    }

    /// Builds a selection that this pod has not run before, and checks that it can run beside the app's other pods.
    async fn build_new(
        &self,
        selection: &Selection,
        store_of_actors: Option<&str>,
    ) -> Result<(Staged, Built), Rejection> {
        let Self { feed, node, .. } = *self;
        let (staged, built) = self.build(selection).await?;
        renamed_sagas::refuse_both_names(node, &built.components, |_, _| false)
            .map_err(|it| feed.rejection(it))?;
        actor_store::check(store_of_actors, &built.components)?;
        Ok((staged, built))
    }

    async fn choose(&self, choice: &mut Choice<'_>) -> Result<(Staged, Built), Rejection> {
        // Read first, so that a slow store is not taken for the fault of a resource.
        let name = storage_name(&self.app.namespace, &self.app.id);
        let store_of_actors = Box::pin(actor_store::required_at_start(self.node, &name)).await?;
        let store_of_actors = store_of_actors.as_deref();
        // The newest selection that can be built, although a component of it does not work.
        let mut last_resort = None;
        loop {
            let selection = choice.selection()?;
            let rejection = match self.build_new(&selection, store_of_actors).await {
                Ok(first) => {
                    let Some(doubt) = self.doubt(&first.1.components, choice).await else {
                        return Ok(first);
                    };
                    last_resort.get_or_insert(selection);
                    doubt
                }
                Err(rejection) => rejection,
            };
            if !choice.step_back(&rejection) {
                return self.build_new(&last_resort.ok_or(rejection)?, store_of_actors).await;
            }
        }
    }

    /// A changed component that does not work. Running pods refuse such a change, and a new pod must not part from them.
    async fn doubt(
        &self,
        components: &outrigger_server::Components,
        choice: &Choice<'_>,
    ) -> Option<Rejection> {
        let is_doubted =
            |key: &String| choice.set.offers.get(key).is_some_and(|it| it.versions.len() > 1);
        let unserved = left_out(components).find(|it| it.key.as_ref().is_some_and(is_doubted));
        if unserved.is_some() {
            return unserved;
        }
        for (name, probe) in &components.probes {
            let key = component_key(name);
            if is_doubted(&key)
                && let Err(why) = ping(&*self.node.world, Some(probe)).await
            {
                return Some(Rejection::of(&key, self.feed.redact(&why)));
            }
        }
        None
    }
}

/// A search through the offered versions, from the newest on.
struct Choice<'a> {
    set: &'a Set,
    /// How many versions have been given up, by key.
    skipped: BTreeMap<String, usize>,
    /// Why the newest was.
    refusals: BTreeMap<String, Rejection>,
}

impl<'a> Choice<'a> {
    fn new(set: &'a Set, app_id: &String) -> Self {
        let held = set.offers.iter().filter(|(_, offer)| offer.item.held_for.contains(app_id));
        Self {
            set,
            skipped: held.map(|(key, _)| (key.clone(), 1)).collect(),
            refusals: BTreeMap::new(),
        }
    }

    fn position(&self, key: &str) -> usize {
        self.skipped.get(key).copied().unwrap_or_default()
    }

    fn selection(&self) -> Result<Selection, Rejection> {
        let mut selection = Selection::new();
        for (key, offer) in &self.set.offers {
            if let Some(version) = offer.versions.get(self.position(key)) {
                selection.insert(key.clone(), Arc::clone(version));
            } else if !offer.item.is_optional {
                return Err(match &offer.item.problem {
                    Some(problem) => Rejection::of(key, format!("{key}: {problem}")),
                    None => Rejection::held(key),
                });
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
