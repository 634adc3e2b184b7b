//! Cleanup of groups without members.

use super::{Fixture, SECOND, Worker, fixture};
use crate::group::{
    GroupError, SLOTS_MAX, STORE_SLOTS_MAX,
    cleanup::RETENTION,
    joining::Joining,
    tables::{GROUPS, GroupRow, MEMBERS, SLOTS, SlotRow},
};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, Level, Tx};
use std::time::Duration;

impl Fixture {
    /// Creates a group, with a member that dies at once.
    async fn create(&self, name: &str) {
        let joining = Joining { slots: 3, ..Joining::new(name, "w") };
        self.groups.join(&joining, Duration::ZERO, self.within(SECOND)).await.unwrap();
    }

    /// The number of group, member and slot rows.
    async fn rows(&self) -> [usize; 3] {
        let snapshot = self.groups.space.snapshot(Level::Linearizable).await.unwrap();
        let store = (self.groups.store(),);
        let tables = [GROUPS.range(&store), MEMBERS.range(&store), SLOTS.range(&store)];
        let mut counts = [0; 3];
        for (range, count) in tables.iter().zip(&mut counts) {
            *count = snapshot.scan(range, 1_000, Direction::Forward).await.unwrap().entries.len();
        }
        counts
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_forgotten_a_day_after_its_last_member() {
    let f = fixture(1);
    for name in 0..20 {
        f.create(&format!("old-{name:02}")).await;
    }
    let mut workers = [Worker::new("w", 5)];
    f.work(&mut workers, SECOND).await;
    assert_eq!(f.rows().await, [21, 21, 65]);

    // Long enough to mark all of them as abandoned, and too short to remove any.
    f.world.sleep(10 * SECOND).await;
    for name in 0..10 {
        f.create("again").await;
        f.create(&format!("new-{name}")).await;
        f.work(&mut workers, SECOND).await;
    }
    assert_eq!(f.rows().await[0], 32);
    let status = f.groups.status("old-03", f.within(SECOND)).await.unwrap();
    assert_eq!((status.slots.len(), status.members.len()), (3, 0));

    // One group gets a member again in time.
    f.create("old-03").await;
    f.world.sleep(RETENTION).await;
    f.work(&mut workers, SECOND).await;
    for name in 0..20 {
        f.create(&format!("newest-{name}")).await;
    }

    let gone = f.groups.status("old-04", f.within(SECOND)).await.unwrap_err();
    assert_eq!(gone, GroupError::NotFound("old-04".to_owned()));
    assert_eq!(f.groups.status("old-03", f.within(SECOND)).await.unwrap().slots.len(), 3);
    assert_eq!(f.groups.status("g", f.within(SECOND)).await.unwrap().slots.len(), 5);
    let [groups, members, slots] = f.rows().await;
    assert!((23..=33).contains(&groups) && members <= groups, "{groups} groups, {members} members");
    assert_eq!(slots, 3 * groups + 2);
}

#[tokio::test(start_paused = true)]
async fn full_store_frees_the_slots_of_abandoned_groups() {
    let f = fixture(2);
    for number in 0..STORE_SLOTS_MAX / SLOTS_MAX as usize {
        let key = (f.groups.store(), format!("old-{number}"));
        let body = async |tx: Tx| {
            tx.put(&GROUPS, &key, &GroupRow::default(), None);
            for slot in 0..SLOTS_MAX {
                let key = (key.0.clone(), key.1.clone(), slot);
                tx.put(&SLOTS, &key, &SlotRow::default(), None);
            }
            Ok(())
        };
        f.groups.transact(f.within(SECOND), body).await.unwrap();
    }

    let create = async |name: &str, slots: u32| {
        let joining = Joining { slots, ..Joining::new(name, "w") };
        f.groups
            .join(&joining, Duration::ZERO, f.within(SECOND))
            .await
            .map(|assignment| assignment.slots)
    };
    assert_eq!(create("small", 1).await, Ok(1));
    assert_eq!(create("large", SLOTS_MAX).await, Err(GroupError::TooManySlots));

    let resized = f.groups.resize("small", SLOTS_MAX, f.within(SECOND)).await;
    assert_eq!(resized, Err(GroupError::TooManySlots));
    assert_eq!(f.groups.status("small", f.within(SECOND)).await.unwrap().slots.len(), 1);
    let gone = f.groups.status("large", f.within(SECOND)).await.unwrap_err();
    assert_eq!(gone, GroupError::NotFound("large".to_owned()));

    // The old groups have no members.
    for _ in 0..3 {
        f.world.sleep(61 * SECOND).await;
        let _refused = create("large", SLOTS_MAX).await;
    }
    assert_eq!(create("large", SLOTS_MAX).await, Ok(SLOTS_MAX));
}
