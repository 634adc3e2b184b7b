//! Keeps a component from leaving its data in the embedded store behind, only because a server has begun to listen.
//!
//! It refuses, where staying would be a guess: other instances of the app, or a copy, may have written to that server already.

use super::{Builder, backend};
use crate::settings::node::ComponentsMode;
use outrigger_command::failure::Failure;
use outrigger_events::is_broker_used;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, Space};
use outrigger_resources::{Component, type_catalog::Block};
use outrigger_server::factory::{Backend, EMBEDDED, unusable};
use outrigger_state::Store;
use std::time::Duration;

/// How long the embedded store has to respond. A cluster may be electing its leader.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

impl Builder<'_> {
    /// Checks a `component` that is about to be served externally.
    ///
    /// That it `was_external` is no consent, since a command such as `state copy` records that too.
    pub(super) async fn check_leaves_no_data(
        &mut self,
        component: &Component,
        was_external: bool,
    ) -> Result<(), Failure> {
        let name = &component.head.name;
        let Some(block @ (Block::State | Block::Pubsub)) = Block::of(&component.type_name) else {
            return Ok(());
        };
        let is_asked_for = self.node.settings.components != ComponentsMode::Auto
            || backend::embedded_entry(component) == Some(false)
            || matches!(self.offers.get(&component.type_name), Some(Ok(_)));
        let previous = self.assembly.previous;
        let is_in_use = previous
            .is_some_and(|all| all.registered.iter().any(|it| it.name == *name && it.external));
        if is_asked_for || is_in_use {
            return Ok(());
        }
        let world = &*self.node.world;
        let space = self.node.engines.space(Backend::Engine).ok();
        let lookup = Box::pin(async move { has_data(space?, block, name).await });
        let why = match within(world, Deadline::after(world, LOOKUP_TIMEOUT), lookup).await {
            Ok(Some(false)) => return Ok(()),
            Ok(Some(true)) => "the embedded store has its data, which its server would hide",
            // External components work during an outage of the embedded store.
            _ if was_external => return Ok(()),
            _ => "the embedded store may have its data, and does not respond",
        };
        let steps = if block == Block::State {
            format!(
                "stop all instances, set that entry to \"false\", and run `outrigger state copy embedded:{name} {name}`"
            )
        } else {
            "let the subscribers handle the waiting events there, stop all instances, and set that entry to \"false\"".to_owned()
        };
        Err(unusable(component, &why)
            .help(format!("to stay in the embedded store, add the entry {EMBEDDED}: \"true\""))
            .help(format!("to move, {steps}")))
    }
}

/// `None` if the store does not tell. A broker without waiting events counts too, since other instances may still subscribe there.
async fn has_data(space: Space, block: Block, name: &str) -> Option<bool> {
    if block == Block::State {
        let page = Store::new(space, name).list("", None, 1).await.ok()?;
        return Some(!page.entries.is_empty() || page.next.is_some());
    }
    let snapshot = space.snapshot(Level::Linearizable).await.ok()?;
    is_broker_used(&*snapshot, name).await.ok()
}
