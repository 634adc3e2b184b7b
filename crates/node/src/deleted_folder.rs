//! Notices a data folder that is deleted under its engine. Open files outlive their names, so the engine would go on acknowledging
//! writes that no restart finds.

use outrigger_engine_remote::Opened;
use outrigger_kernel::World;
use outrigger_keyspace::{KeyRange, KeySpace, Level};
use std::{
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

/// The file that every data folder has.
const FORMAT_FILE: &str = "FORMAT";
/// The least time between two checks. Without commits there are none.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// `opened`, which also counts as failed once it commits although `folder` is gone.
pub(super) fn failing_if_deleted(opened: Opened, folder: &Path, world: &Arc<dyn World>) -> Opened {
    let Opened { engine, failure, close } = opened;
    let watched = Arc::downgrade(&engine);
    let mut checked = engine.status().revision;
    let file = folder.join(FORMAT_FILE);
    let world = Arc::clone(world);
    let deleted = async move {
        while !matches!(file.try_exists(), Ok(false)) {
            world.sleep(CHECK_INTERVAL).await;
            checked = revision_after(checked, &watched).await;
        }
        "the data folder has been deleted or moved".to_owned()
    };

    let failure = Box::pin(async {
        tokio::select! {
            biased;
            why = failure => why,
            why = deleted => why,
        }
    });
    Opened { engine, failure, close }
}

/// Waits for a revision after `seen`. The watch is not kept, because every written key would be compared with it.
async fn revision_after(seen: u64, engine: &Weak<dyn KeySpace>) -> u64 {
    let Some(engine) = engine.upgrade() else { return std::future::pending().await };
    let mut commits = engine.watch(KeyRange::all());
    let current = engine.snapshot(Level::Local).await.map_or(seen, |snapshot| snapshot.revision());
    drop(engine);
    if current > seen { current } else { commits.changed().await }
}
