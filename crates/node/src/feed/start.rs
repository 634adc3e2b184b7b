//! The first resources of a sidecar.
//!
//! A restarted container goes on with its copy. A new pod takes the newest version of each resource that works, and that the
//! [records](super::records) allow. From an older version it then reloads, like any other pod. If a resource has
//! none, the pod waits: it might otherwise run unprotected, keep data in the wrong place, or replace a pod that works.

use super::{
    Feed, Rejection, Selection, Staged, component_key, default_name, left_out, receive,
    records::Records,
};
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

    async fn start(&self, choice: &mut Choice<'_>) -> Result<(Staged, Built), Rejection> {
        let records = Records::of(self.node, self.app);
        choice.replaced_defaults = records.history().await?.replaced_defaults;
        let (staged, built) = Box::pin(self.choose(choice, &records)).await?;
        if self.node.settings.allows_leftovers {
            records.give_up_leftovers(&built.components).await?;
        }
        for name in choice.set.defaults.iter().filter(|it| choice.replaced_defaults.contains(it)) {
            tracing::warn!(target: NOTICE, "the app has no {name}: its Component was deleted, and the default does not take its place; declare it again");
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
        &self,
        choice: &mut Choice<'_>,
        records: &Records<'_>,
    ) -> Result<(Staged, Built), Rejection> {
        // The newest selection that is allowed, although a component of it does not work.
        let mut last_resort = None;
        loop {
            let selection = choice.selection()?;
            let rejection = match self.build_new(&selection).await {
                Ok((staged, built)) => {
                    if let Some(objection) =
                        records.objection(&built.components, &staged.loaded).await?
                    {
                        objection
                    } else if let Some(doubt) = self.doubt(&built.components, choice).await {
                        last_resort.get_or_insert(selection);
                        doubt
                    } else {
                        return Ok((staged, built));
                    }
                }
                Err(rejection) => rejection,
            };
            if !choice.step_back(&rejection) {
                return self.build_new(&last_resort.ok_or(rejection)?).await;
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
