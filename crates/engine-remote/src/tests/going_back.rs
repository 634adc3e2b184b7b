//! A store that returns with less than it had.

use super::{connect, get, put, share, write};
use outrigger_kernel::World;
use outrigger_keyspace::CommitError;
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gives_up_a_store_that_has_lost_durable_commits() {
    // A power loss may undo the latest commit, so that alone is no reason.
    for is_durable in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let world: Arc<dyn World> = SimWorld::new(7);
        let holder = share(folder.path(), &world).await.unwrap();
        let follower = connect(folder.path(), &world).await;
        write(&*follower, vec![put("a", "1")]).await.unwrap();
        while is_durable && follower.durable_revision() == 0 {
            get(&*follower, "a").await.unwrap();
            world.sleep(Duration::from_millis(100)).await;
        }

        holder.close(Duration::ZERO).await;
        std::fs::remove_dir_all(folder.path()).unwrap();
        std::fs::create_dir(folder.path()).unwrap();
        let _emptied = share(folder.path(), &world).await.unwrap();

        assert_eq!(get(&*follower, "a").await.is_err(), is_durable);
        assert_eq!(follower.failed().is_some_and(|why| why.contains("gone back")), is_durable);
        let written = write(&*follower, vec![put("b", "1")]).await;
        assert_eq!(matches!(written, Err(CommitError::Unavailable(_))), is_durable);
    }
}
