//! Notices when a child's processes use too much memory.

use outrigger_kernel::World;
use outrigger_platform::ProcessTree;
use std::time::Duration;
use tokio::task::spawn_blocking;

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// Between `vfork` and `exec`, a new process shows all the memory of its parent. So one measurement is not enough.
const CONFIRM_AFTER: Duration = Duration::from_millis(250);

/// Waits until the process tree of the group `group` uses more than `limit` bytes, and returns how many it uses.
pub async fn until_memory_exceeds(group: i32, limit: u64, world: &dyn World) -> u64 {
    let measure = || spawn_blocking(move || ProcessTree::find(&[group].into()).memory_above(limit));
    loop {
        world.sleep(MEASURE_EVERY).await;
        if let Ok(Some(_)) = measure().await {
            world.sleep(CONFIRM_AFTER).await;
            if let Ok(Some(used)) = measure().await {
                return used;
            }
        }
    }
}
