//! Makes all runtimes of a store agree on whether the embedded store stands in for a state store or broker.
//!
//! The first runtime that serves a component records its choice in the store, and the others follow it, whatever listens
//! by then. A record changes in one direction only: to the external system, by the entry `embedded: "false"`. So a copy of
//! that choice in the [data folder](crate::served_externally) is never stale, and serves during an outage of the store.
//! That change is a [move](super::moves).
//!
//! A type that 0.3 served uses its server whenever that listens. Its record only prevents an empty stand-in.

use super::{
    Builder,
    backend::{self, Choice},
    choices::{
        DataError, RecordError, asks_to_move, choice, choose_once, deadline, folder_line, has_data,
        key, moved_line, stand_in_line, wait_for_store,
    },
    listens,
    unrecorded::{Successor, Unrecorded},
};
use crate::{engines::fence::IS_EXTERNAL, resources::is_in_dapr_home};
use outrigger_command::failure::Failure;
use outrigger_events::api::adopts_embedded_broker;
use outrigger_kernel::AppName;
use outrigger_keyspace::TransactError;
use outrigger_resources::{
    Component,
    type_catalog::{self, Block, HostPort},
};
use outrigger_server::{
    factory::{Assembly, Backend, unusable},
    scoping::Scoping,
};
use outrigger_settings::node::ComponentsMode;
use outrigger_state::{AppKeys, KEY_SEPARATOR, api::StateComponent};

impl Builder<'_> {
    /// What must serve `component`, whether or not its server listens.
    pub(super) async fn settled_choice(
        &self,
        component: &Component,
    ) -> Result<Option<Choice>, Failure> {
        let name = &component.head.name;
        let external = self.node.engines.served_externally();
        let is_open = self.node.settings.components == ComponentsMode::Auto
            && self.may_have_stand_in(component);
        if !self.keeps_first_choice(component) {
            // A part is never replaced by the embedded store, to which its whole would move real keys.
            let is_external = external.knows(name)
                || self.assembly.parts.contains(name)
                || is_open && self.is_only_external(component).await;
            return Ok(is_external.then_some(Choice::External));
        }

        if !is_open {
            return Ok(None);
        }
        if asks_to_move(component) || external.knows(&folder_line(component)) {
            return Ok(Some(Choice::External));
        }
        self.agree(component).await.map(Some)
    }

    /// Makes this process depend on the record that has chosen the embedded store for `component`, while that is in use.
    pub(super) fn fence(&mut self, component: &Component) {
        let engines = &self.node.engines;
        let name = &component.head.name;
        engines
            .served_externally()
            .remember(&stand_in_line(component, &self.assembly.storage_name()));
        // The prefix is known, because that record has been read.
        let record = [engines.home.prefix(), IS_EXTERNAL.key(&key(component))].concat();
        let stand_in = engines.fence.add(name, record.into());
        // Nothing looks it up here. The app's components only keep it alive.
        self.assembly.built.insert(name.clone(), stand_in);
    }

    /// `component`, which its external system serves, if that has yet to be recorded.
    pub(super) fn to_record(&self, component: &Component) -> Option<Unrecorded> {
        let folder = self.node.engines.served_externally();
        let app = self.assembly.storage_name();
        let is_auto = self.node.settings.components == ComponentsMode::Auto;
        let follows_record = (is_auto
            || self.keeps_first_choice(component) && self.node.feed().is_none())
            && self.may_have_stand_in(component);
        let has_left_stand_in = folder.knows(&stand_in_line(component, &app))
            && !folder.knows(&moved_line(component, &app));
        let needs_record = if has_left_stand_in {
            // The file may name another host by now. Only the folder can tell that this is a move without waiting for the store.
            follows_record || asks_to_move(component)
        } else {
            follows_record && !folder.knows(&folder_line(component))
        };
        if !needs_record {
            return None;
        }
        let successor = self.successor(component);
        Some(Unrecorded { component: component.clone(), app, successor, has_left_stand_in })
    }

    /// `component`, which has been built, is a state store or a broker.
    fn successor(&self, component: &Component) -> Successor {
        let Assembly { built, app_id, namespace, .. } = &self.assembly;
        let name = &component.head.name;
        if let Some(state) = built.of::<StateComponent>().get(name) {
            let keys = AppKeys {
                prefix: state.prefix.start(app_id, namespace, name),
                // As in the embedded store. That of `state` may lack the namespace.
                actor_prefix: format!("{}{KEY_SEPARATOR}", self.assembly.storage_name()),
            };
            let is_decided = Scoping::applies_to(built, name).is_ok();
            let actor_prefix =
                is_decided.then(|| state.scope_prefix(built, AppName::new(namespace, app_id)));
            return Successor::Store { store: state.store.clone(), keys, actor_prefix };
        }

        let apps = self.node.engines.served_externally().endings(&stand_in_line(component, ""));
        Successor::Broker {
            adopts_events: adopts_embedded_broker(built, name),
            app_ids: apps
                .iter()
                .map(|app| AppName::from_storage_name(app).id().to_owned())
                .collect(),
        }
    }

    fn keeps_first_choice(&self, component: &Component) -> bool {
        backend::is_late_addition(&component.type_name) || self.has_companion_for(component)
    }

    fn may_have_stand_in(&self, component: &Component) -> bool {
        let addresses = type_catalog::addresses(component);
        let is_local = !addresses.is_empty() && addresses.iter().all(HostPort::is_loopback);
        matches!(Block::of(&component.type_name), Some(Block::State | Block::Pubsub))
            && backend::embedded_entry(component) != Some(true)
            && !self.offers.contains_key(&component.type_name)
            && (is_local
                || self.keeps_first_choice(component) && is_in_dapr_home(&component.origin))
    }

    /// At a reload, what serves `component` so far.
    fn choice_in_use(&self, component: &Component) -> Option<Choice> {
        let mut all = self.assembly.previous?.registered.iter();
        all.find(|built| {
            built.name == component.head.name && built.type_name == component.type_name
        })
        .map(|built| choice(built.external))
    }

    /// Whether the store says that another runtime has used the external system, and has no data of `component` itself.
    async fn is_only_external(&self, component: &Component) -> bool {
        if self.choice_in_use(component).is_some() {
            return false;
        }
        let Ok(space) = self.node.engines.space(Backend::Engine) else { return false };
        let space = &space;
        let lookup = space.transact(deadline(space), |tx| async move {
            let recorded = tx.peek::<_, _, DataError>(&IS_EXTERNAL, &key(component)).await?;
            Ok::<_, RecordError>(recorded == Some(true) && !has_data(space, component).await?)
        });
        matches!(Box::pin(lookup).await, Ok((true, _)))
    }

    /// Follows the record, or makes it. A start waits for the store, because a guess could split the data.
    async fn agree(&self, component: &Component) -> Result<Choice, Failure> {
        let space = self.node.engines.space(Backend::Engine)?;
        loop {
            let has_server = !is_in_dapr_home(&component.origin)
                && type_catalog::addresses(component).iter().any(listens);
            let error = match Box::pin(choose_once(&space, component, has_server)).await {
                Ok(chosen) => return Ok(chosen),
                Err(error) => error,
            };
            if self.assembly.previous.is_some() || matches!(error, TransactError::Corrupt(_)) {
                return self.choice_in_use(component).ok_or_else(|| unusable(component, &error));
            }
            wait_for_store(self.node, component, error).await;
        }
    }
}
