//! Ends a runtime that still serves a component from the embedded store after others have moved it to its external system.
//!
//! A move is [refused](super::stand_in) while another runtime responds. One that was paused or cut off learns of it only here.

use super::{Builder, backend::Backend, stand_in};
use crate::Node;
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::Component;
use std::sync::Arc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Keeps the watch going for as long as the component of its name is in use.
#[derive(Debug)]
struct MoveWatch {
    _stop: DropGuard,
}

impl outrigger_server::Component for MoveWatch {}

impl Builder<'_> {
    /// Watches the record that has chosen the embedded store for `component`.
    pub(super) fn watch_for_move(&mut self, component: &Component) -> Result<(), Failure> {
        let space = self.node.engines.space(Backend::Engine)?;
        let moved = Arc::clone(&self.node.engines.moved);
        let stop = CancellationToken::new();
        let watch = MoveWatch { _stop: stop.clone().drop_guard() };
        self.assembly.built.insert(component.head.name.clone(), Arc::new(watch));
        let component = component.clone();
        let watching = async move {
            let recorded = Box::pin(stand_in::until_external(&space, &component));
            if stop.run_until_cancelled(recorded).await.is_some() {
                drop(moved.set(component.head.name));
            }
        };
        drop(self.node.world.spawn("watch for a move", Box::pin(watching)));
        Ok(())
    }
}

impl Node {
    /// Waits until a component that this process serves from the embedded store has moved. Then closes the API, and returns why
    /// the process has to end.
    pub async fn until_component_moves(&self) -> Failure {
        let name = self.engines.moved.wait().await;
        // A shutdown would keep the API open while the apps stop, and so accept more writes.
        self.sidecars().iter().for_each(|sidecar| sidecar.close_listeners());
        let what =
            format!("component {name} has moved to its external system, so this runtime ends");
        Failure::new("OUTR-0029", Exit::StoreFailed, what)
            .why("this runtime still serves it from the embedded store, which the others no longer read")
            .help("start this runtime again, with the same resource files as the others")
            .help("its last writes may be in the embedded store: for each state store that has moved, repeat `outrigger state copy`")
    }
}
