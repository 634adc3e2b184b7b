//! Waiting for the pending writes of a write-back cache.

use super::{fresh, soon, text};
use crate::{AnyStore, Cache, CacheSettings, Change, Set, is_flushed_within};
use outrigger_kernel::StorageName;
use std::time::Duration;

const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_busy_key_ends_with_its_flush() {
    let (_world, store) = fresh();
    let space = store.space();
    let behind = AnyStore::from(store.clone());
    let settings = CacheSettings {
        store: "db".to_owned(),
        owner: (StorageName::new("", "shop"), "cache".to_owned()),
        ttl: Duration::from_secs(60),
        bytes_max: 1 << 20,
        writes_back: true,
        flush_interval: FLUSH_INTERVAL,
        pending_max: 10_000,
    };
    let cache = Cache::start(space.clone(), behind.clone(), settings, Box::new(|| {}));

    // The first flush, which finds nothing, is over by then.
    space.world().sleep(FLUSH_INTERVAL / 2).await;
    let write = async || {
        let changes = vec![Change::Set(Set::new("busy", "1"))];
        cache.write_back(changes, soon(&store)).await.unwrap();
    };
    write().await;
    assert_eq!(text(&store, "busy").await, None);

    let mut waiting = is_flushed_within(space, "db", &behind, 2 * FLUSH_INTERVAL);
    let is_flushed = loop {
        tokio::select! {
            biased;
            result = &mut waiting => break result.unwrap(),
            () = space.world().sleep(WRITE_INTERVAL) => write().await,
        }
    };
    assert!(is_flushed);
    assert_eq!(text(&store, "busy").await.as_deref(), Some("1"));
}
