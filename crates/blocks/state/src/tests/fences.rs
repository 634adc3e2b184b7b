//! Changes that are fenced by a lock.

use crate::{ApplyError, Change, Set, Store};
use outrigger_coordination::{Fence, LockRequest, Locks};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

#[tokio::test(start_paused = true)]
async fn a_change_under_a_lock_happens_only_while_it_is_held() {
    let world: Arc<SimWorld> = SimWorld::new(3);
    let space = || Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    let shared = space();
    let store = Store::new(shared.clone(), "s");
    let locks = Locks::new(shared, "l");
    let deadline = || Deadline::after(&*world, Duration::from_secs(1));
    let set = |value: &'static str| vec![Change::Set(Set::new("k", value))];

    let request = LockRequest::exclusive("r", "a", Duration::from_secs(5));
    let held = locks.try_acquire(&request, deadline()).await.unwrap().unwrap();
    let fence = Fence::lock(locks.clone(), "r", held.token);
    store.apply_with(set("one"), vec![fence.clone()], Vec::new(), deadline()).await.unwrap();

    world.sleep(Duration::from_secs(5)).await;
    let late = store.apply_with(set("two"), vec![fence.clone()], Vec::new(), deadline()).await;
    assert_eq!(
        late,
        Err(ApplyError::Fenced { what: "the lock on \"r\"".to_owned(), token: held.token })
    );
    let next = locks.try_acquire(&request, deadline()).await.unwrap().unwrap();
    let late = store.apply_with(set("two"), vec![fence], Vec::new(), deadline()).await;
    assert!(matches!(late, Err(ApplyError::Fenced { .. })));
    assert_eq!(store.get("k").await.unwrap().unwrap().data, "one");

    let next = Fence::lock(locks, "r", next.token);
    store.apply_with(set("three"), vec![next.clone()], Vec::new(), deadline()).await.unwrap();
    let other = Store::new(space(), "s");
    let elsewhere = other.apply_with(set("four"), vec![next], Vec::new(), deadline()).await;
    assert_eq!(elsewhere, Err(ApplyError::FenceElsewhere { what: "the lock on \"r\"".to_owned() }));
}
