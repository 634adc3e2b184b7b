//! Keeps the pods of an app from leaving its data behind. The shared store decides, so it does not matter in which order
//! changes, pods and statuses arrive.
//!
//! | the store has | a new pod | until |
//! |---|---|---|
//! | work in an outbox or a write queue | must pass it on | a pod that had that queue has [handed it over](crate::reload::handover) |
//! | the name of the actors' store | must give it to actors | an operator allows leftovers |
//! | the names and consumer groups of sagas | must not skip or repeat their events | the Sagas are corrected |
//! | the name of a replaced default component | does not get that default | an operator allows leftovers |
//!
//! The records also hold for an app that seems stopped, since a silent pod may still run.

use super::{
    Cause, Rejection, Selection, component_key,
    siblings::{Question, Siblings},
};
use crate::{
    Node,
    components::backend::Backend,
    leftovers::{LEFT_BEHIND, renamed_sagas},
    resources::DEFAULTS,
    settings::app::AppSettings,
};
use outrigger_actors::api::{forget_store, recorded_store};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Space;
use outrigger_server::{Components, storage_name};
use outrigger_state::api::{
    factory::actor_store::among,
    history::{History, UnservedQueue, queues, unserved_queues},
};
use std::{collections::BTreeSet, fmt::Display, time::Duration};

const RESPONSE_WITHIN: Duration = Duration::from_secs(5);
const NO_RESPONSE: &str = "the store does not respond";
pub(crate) const ALLOW_LEFTOVERS: &str = "dapr.io/env: OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS=true";

/// The records of one app. An error of a method means that the store is away, and is no fault of any resource.
pub(crate) struct Records<'a> {
    node: &'a Node,
    app: &'a AppSettings,
    storage_name: String,
    /// Without a store, the components that need one report the error.
    space: Option<Space>,
}

/// Whether a new pod may start.
pub(super) enum Verdict {
    /// If it does, it releases the `drained` queues for the pods without hot reload, which never leave one themselves.
    Allowed {
        drained: Vec<String>,
    },
    Refused(Rejection),
}

/// What a running pod has to record.
#[derive(Default)]
pub(crate) struct Usage {
    /// The queues that it has had since its last record.
    queues: BTreeSet<String>,
    replaced_defaults: BTreeSet<&'static str>,
    pub(crate) is_recorded: bool,
}

impl<'a> Records<'a> {
    pub(crate) fn of(node: &'a Node, app: &'a AppSettings) -> Self {
        Self {
            node,
            app,
            storage_name: storage_name(&app.namespace, &app.id),
            space: node.engines.space(Backend::Engine).ok(),
        }
    }

    pub(super) async fn history(&self) -> Result<History, Rejection> {
        self.update(&|_| {}).await
    }

    /// The store of the pods that host actors.
    pub(crate) async fn actor_store(&self) -> Result<Option<String>, Rejection> {
        let Some(space) = &self.space else { return Ok(None) };
        self.ask(recorded_store(space, &self.storage_name)).await
    }

    pub(super) async fn siblings(&self) -> Result<Siblings<'a>, Rejection> {
        self.ask(Siblings::find(self.node, &self.storage_name)).await
    }

    /// Whether a new pod may start with `components`. The queues of the components that are `excused` do not count.
    pub(super) async fn judge(
        &self,
        components: &Components,
        siblings: &Siblings<'_>,
        excused: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Verdict, Rejection> {
        let mut drained = Vec::new();
        if self.node.settings.allows_leftovers {
            return Ok(Verdict::Allowed { drained });
        }
        if let Err(objection) = check_actor_store(self.actor_store().await?.as_deref(), components)
        {
            return Ok(Verdict::Refused(objection));
        }
        let mut unserved = self.unserved(components).await?;
        let released = self.history().await?.released;
        unserved.retain(|it| !excused(&it.name));
        for UnservedQueue { id, name, content, .. } in unserved {
            let may_leave = if released.contains(&id) {
                // Pods without hot reload go on filling a queue that has been released for them.
                siblings.ask(&Question::HasWork { name: name.clone(), id }).await == Some(false)
            } else {
                drained.push(id.clone());
                siblings.ask(&Question::MayLeave { name: name.clone(), id }).await == Some(true)
            };
            if !may_leave {
                let reason = format!(
                    "{content} may wait in {name}, and these resources would leave them behind; let a pod with the former resources pass them on; to give them up, scale the app to zero and start it once with {ALLOW_LEFTOVERS} ({LEFT_BEHIND})"
                );
                return Ok(Verdict::Refused(Rejection::objection(&component_key(&name), reason)));
            }
        }
        Ok(Verdict::Allowed { drained })
    }

    /// Why a new pod must not run the sagas of `components`, if it must not.
    pub(super) async fn refusal_of_sagas(
        &self,
        components: &Components,
        siblings: &Siblings<'_>,
    ) -> Result<Option<Failure>, Rejection> {
        if self.node.settings.allows_leftovers {
            return Ok(None);
        }
        let app = renamed_sagas::App {
            id: &self.app.id,
            storage_name: self.storage_name.clone(),
            loaded: &[],
            has_siblings: !siblings.is_empty(),
        };
        let asking = renamed_sagas::verdict(self.node, &app, components, RESPONSE_WITHIN);
        Box::pin(asking).await.map(Result::err).ok_or_else(|| unchecked(NO_RESPONSE))
    }

    /// Records that the app goes on without the queues with these ids.
    pub(super) async fn release(&self, ids: &[String]) -> Result<(), Rejection> {
        let release = |history: &mut History| ids.iter().for_each(|id| history.release(id));
        self.update(&release).await.map(drop)
    }

    /// Lets the app have the default components with these names again.
    pub(super) async fn restore_defaults(&self, names: &[String]) -> Result<(), Rejection> {
        let restore =
            |history: &mut History| history.replaced_defaults.retain(|it| !names.contains(it));
        self.update(&restore).await.map(drop)
    }

    /// Lets later pods start with `components` too, whatever those leave behind.
    pub(super) async fn give_up_leftovers(&self, components: &Components) -> Result<(), Rejection> {
        let Some(space) = &self.space else { return Ok(()) };
        let used = self.actor_store().await?;
        if check_actor_store(used.as_deref(), components).is_err() {
            self.ask(forget_store(space, &self.storage_name)).await?;
        }
        let unserved = self.unserved(components).await?;
        let ids = Vec::from_iter(unserved.into_iter().map(|it| it.id));
        self.release(&ids).await
    }

    /// Records that this pod runs `components`, which are built from `selection`. Returns `None` if that is no news.
    pub(crate) async fn note(
        &self,
        usage: &mut Usage,
        components: &Components,
        selection: &Selection,
    ) -> Result<Option<History>, Rejection> {
        if usage.is_recorded {
            // A later record must not take back a default that an operator has restored.
            usage.replaced_defaults.retain(|name| selection.contains_key(&component_key(name)));
        }
        let own = self.space.as_ref().map(|it| queues(it, components)).unwrap_or_default();
        usage.is_recorded &= usage.queues == own;
        usage.queues.extend(own.iter().cloned());
        for (name, _) in DEFAULTS {
            if selection.contains_key(&component_key(name)) && usage.replaced_defaults.insert(name)
            {
                usage.is_recorded = false;
            }
        }
        if usage.is_recorded {
            return Ok(None);
        }
        let change = |history: &mut History| {
            history.released.retain(|id| !own.contains(id));
            usage.queues.difference(&own).for_each(|id| history.release(id));
            let names = &mut history.replaced_defaults;
            names.extend(usage.replaced_defaults.iter().map(|it| (*it).to_owned()));
            names.sort();
            names.dedup();
        };
        let history = self.update(&change).await?;
        usage.queues = own;
        usage.is_recorded = true;
        Ok(Some(history))
    }

    async fn unserved(&self, components: &Components) -> Result<Vec<UnservedQueue>, Rejection> {
        let Some(space) = &self.space else { return Ok(Vec::new()) };
        self.ask(unserved_queues(space, &self.app.namespace, &self.app.id, components)).await
    }

    async fn update(&self, change: &(dyn Fn(&mut History) + Sync)) -> Result<History, Rejection> {
        let Some(space) = &self.space else { return Ok(History::default()) };
        let deadline = Deadline::after(&*self.node.world, RESPONSE_WITHIN);
        self.ask(History::update(space, &self.storage_name, deadline, change)).await
    }

    async fn ask<T, E: Display>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Rejection> {
        let world = &*self.node.world;
        let deadline = Deadline::after(world, RESPONSE_WITHIN);
        let response = within(world, deadline, Box::pin(request)).await;
        response.map_err(|_| unchecked(NO_RESPONSE))?.map_err(unchecked)
    }
}

fn unchecked(why: impl Display) -> Rejection {
    let reason = format!("cannot check where the app has its data: {why}");
    Rejection { key: None, reason, cause: Cause::Failure }
}

/// The name of the store that `components` give to actors, if it exists.
pub(crate) fn actor_store_of(components: &Components) -> Option<&str> {
    let name = among(components);
    components.registered.iter().any(|it| it.name == name).then_some(name)
}

/// Fails unless `components` give actors the store that they have `used`.
pub(crate) fn check_actor_store(
    used: Option<&str>,
    components: &Components,
) -> Result<(), Rejection> {
    let Some(used) = used.filter(|it| actor_store_of(components) != Some(*it)) else {
        return Ok(());
    };
    let reason = format!(
        "its actors have their state in {used}; to leave that store, scale the app to zero until its resources are ready, and start it once with {ALLOW_LEFTOVERS}"
    );
    Err(Rejection::objection(&component_key(used), reason))
}
