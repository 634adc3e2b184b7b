//! Tests on the memory engine, with a simulated clock.

mod busy;
mod counting;
mod failing;
mod promtool;
mod quotes;
mod review;
mod slos;

use crate::{
    counts::add_latency,
    history::{self, FINEST, Increments},
    tables::Edge,
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::observation::EdgeKind;
use outrigger_sim::SimWorld;

fn space() -> Space {
    let world = SimWorld::new(1);
    Space::new(Memory::new(world.clone()), world)
}

/// An edge whose operations took 4 ms each.
fn edge(kind: EdgeKind, target: &str, operation: &str, ok: u64, failed: u64) -> Edge {
    let mut edge = Edge {
        kind: kind.into(),
        target: target.into(),
        operation: operation.into(),
        ..Edge::default()
    };
    add_latency(&mut edge.counts.ok, 4_000, ok);
    add_latency(&mut edge.counts.failed, 4_000, failed);
    edge
}

/// Stores `edges` of the app `shop` at the present time.
async fn store(space: &Space, edges: Vec<Edge>) {
    let increments = Increments::from([(
        (FINEST.start_of(space.now().0), StorageName::from_text("shop")),
        edges,
    )]);
    history::add(space, &increments, &[]).await.unwrap();
}
