//! The conformance tests pass on the reference engine, and fail on a broken one.

mod planting;

use super::Suite;
use crate::{KeySpace, memory::Memory};
use outrigger_sim::SimWorld;
use std::sync::Arc;

fn suite(seed: u64) -> Suite {
    Suite::new(SimWorld::new(seed), |world| async { Memory::new(world) as Arc<dyn KeySpace> })
}

#[tokio::test(start_paused = true)]
async fn the_memory_engine_passes_every_exercise() {
    suite(1).run_all().await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_engine_behaves_as_the_model() {
    suite(2).property(256).await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_engine_is_strictly_serializable() {
    suite(3).histories(20).await;
}
