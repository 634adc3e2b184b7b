//! The conformance tests, on fresh folders.

use crate::{Local, Options};
use outrigger_keyspace::{KeySpace, conformance::Suite};
use outrigger_sim::SimWorld;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tempfile::TempDir;

/// The folder of the engines, which grows to a gigabyte. Dropped engines close in the background, and a file that one of them
/// writes meanwhile would keep it from being removed.
struct Folder(TempDir);

impl Drop for Folder {
    fn drop(&mut self) {
        (0..100).find(|_| std::fs::remove_dir_all(self.0.path()).is_ok());
    }
}

/// A suite, and the temporary folder that holds its engines.
fn suite(seed: u64) -> (Folder, Suite) {
    let folder = tempfile::tempdir().unwrap();
    let parent = folder.path().to_owned();
    let opened = AtomicU64::new(0);
    let suite = Suite::new(SimWorld::new(seed), move |world| {
        let dir = parent.join(opened.fetch_add(1, Ordering::SeqCst).to_string());
        async move { Local::open(&dir, world, Options::default()).unwrap() as Arc<dyn KeySpace> }
    });
    (Folder(folder), suite)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exercise() {
    let (_folder, suite) = suite(1);
    suite.run_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behaves_as_the_model() {
    let (_folder, suite) = suite(2);
    suite.property(48).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_strictly_serializable() {
    let (_folder, suite) = suite(3);
    suite.histories(4).await;
}
