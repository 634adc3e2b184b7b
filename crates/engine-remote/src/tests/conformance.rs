//! The conformance tests of the key space, over a socket.

use super::{connect, serve, share};
use outrigger_kernel::World;
use outrigger_keyspace::{KeySpace, conformance::Suite, memory::Memory};
use outrigger_sim::SimWorld;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tempfile::TempDir;

/// The suite for a client of the memory engine. The sockets are in the returned folder.
fn over_memory(seed: u64) -> (TempDir, Suite) {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path().to_owned();
    let opened = AtomicU64::new(0);
    let suite = Suite::new(SimWorld::new(seed), move |world: Arc<dyn World>| {
        let dir = parent.join(opened.fetch_add(1, Ordering::SeqCst).to_string());
        async move {
            std::fs::create_dir(&dir).unwrap();
            serve(&dir, Memory::new(world.clone()), &world);
            connect(&dir, &world).await as Arc<dyn KeySpace>
        }
    });
    (folder, suite)
}

/// The suite for a follower of a holder with the local engine.
fn over_local(seed: u64) -> (TempDir, Suite) {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path().to_owned();
    let opened = AtomicU64::new(0);
    let suite = Suite::new(SimWorld::new(seed), move |world: Arc<dyn World>| {
        let dir = parent.join(opened.fetch_add(1, Ordering::SeqCst).to_string());
        async move {
            let holder = share(&dir, &world).await.unwrap();
            let follower = share(&dir, &world).await.unwrap();
            assert!(holder.holds() && !follower.holds());
            let stays = async move {
                std::future::pending::<()>().await;
                drop(holder);
            };
            drop(world.spawn("holder", Box::pin(stays)));
            follower as Arc<dyn KeySpace>
        }
    });
    (folder, suite)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_small_exercises_over_memory() {
    let (_folder, suite) = over_memory(1);
    suite.run_small().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exercise_over_memory() {
    let (_folder, suite) = over_memory(1);
    suite.run_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_behaves_as_the_model() {
    let (_folder, suite) = over_memory(2);
    suite.property(48).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_strictly_serializable() {
    let (_folder, suite) = over_memory(3);
    suite.histories(6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exercise_over_local() {
    let (_folder, suite) = over_local(4);
    suite.run_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_behaves_as_the_model() {
    let (_folder, suite) = over_local(5);
    suite.property(16).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_is_strictly_serializable() {
    let (_folder, suite) = over_local(6);
    suite.histories(3).await;
}
