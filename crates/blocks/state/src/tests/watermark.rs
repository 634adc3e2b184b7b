//! What moves a store's watermark.

use super::{delete, fresh, set};
use crate::{Delete, Set, Store, Ttl};
use bytes::Bytes;
use outrigger_kernel::World;
use outrigger_keyspace::{Write, limits::PAGE_ENTRIES_MAX};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn writes_move_it_but_expiry_and_other_stores_do_not() {
    let (world, store) = fresh();
    // The changes below are on the second page.
    let first_page = (0..PAGE_ENTRIES_MAX).map(|number| Write::Put {
        key: store.region().key(&format!("a{number}")),
        value: Bytes::new(),
        expires_at: None,
    });
    store.space().write(first_page.collect()).await.unwrap();
    set(&store, Set::new("order", "new")).await.unwrap();
    set(&store, Set::new("session", "v").expiring(Ttl::After(SECOND))).await.unwrap();
    let mut last = store.watermark().await.unwrap();
    let mut has_moved = async || {
        let now = store.watermark().await.unwrap();
        now.is_past(std::mem::replace(&mut last, now))
    };

    world.sleep(2 * SECOND).await;
    set(&Store::new(store.space().clone(), "other"), Set::new("order", "v")).await.unwrap();
    assert!(!has_moved().await);

    set(&store, Set::new("order", "paid")).await.unwrap();
    assert!(has_moved().await);
    delete(&store, Delete::new("order")).await.unwrap();
    assert!(has_moved().await);
    for _ in 0..2 {
        let key = store.counter_row("test", "visits").unwrap();
        store.space().write(vec![Write::Add { key, delta: 1 }]).await.unwrap();
        assert!(has_moved().await);
    }
}
