//! A process behind the fence, and another that records the move.

use super::{IS_EXTERNAL, MoveFence, StandIn};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_kernel::World;
use outrigger_keyspace::{
    CommitError, Direction, KeyRange, Level, Record, Space, Transaction, Write,
    limits::TRANSACTION_AGE_MAX, memory::Memory,
};
use outrigger_sim::SimWorld;
use std::sync::{Arc, atomic::Ordering};

const ORDER: Bytes = Bytes::from_static(b"order");

struct Rig {
    other: Space,
    fenced: Space,
    fence: Arc<MoveFence>,
}

fn record_key(name: &str) -> Bytes {
    IS_EXTERNAL.key(&(name.to_owned(), "state.mongodb".to_owned()))
}

fn put(key: Bytes, value: Bytes) -> Vec<Write> {
    vec![Write::Put { key, value, expires_at: None }]
}

impl Rig {
    fn new() -> Self {
        let world: Arc<dyn World> = SimWorld::new(1);
        let engine = Memory::new(Arc::clone(&world));
        let fence = Arc::<MoveFence>::default();
        let fenced = Space::new(fence.around(engine.clone()), Arc::clone(&world));
        Self { other: Space::new(engine, world), fenced, fence }
    }

    fn stand_in(&self, name: &str) -> Arc<StandIn> {
        self.fence.add(name, record_key(name))
    }

    async fn record(&self, name: &str, is_external: bool) {
        self.other.write(put(record_key(name), is_external.encode_record())).await.unwrap();
    }

    /// A transaction that has read the order through the fence.
    async fn prepare(&self) -> Transaction {
        let snapshot = self.fenced.snapshot(Level::Linearizable).await.unwrap();
        snapshot.get(&ORDER).await.unwrap();
        Transaction {
            read_revision: snapshot.revision(),
            read_keys: vec![ORDER],
            writes: put(ORDER, "paid".into()),
            ..Transaction::default()
        }
    }

    async fn has_order(&self) -> bool {
        self.other.snapshot(Level::Linearizable).await.unwrap().get(&ORDER).await.unwrap().is_some()
    }

    fn moved(&self) -> Option<&str> {
        self.fence.until_moved().now_or_never()
    }

    async fn outlast_the_conflict_window(&self) {
        for _ in 0..2 {
            self.other.world().sleep(2 * TRANSACTION_AGE_MAX).await;
            self.other.write(put("other".into(), Bytes::new())).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_blind_write_after_a_move_is_refused_however_long_the_pause() {
    for is_long in [false, true] {
        let rig = Rig::new();
        let _stand_ins = [rig.stand_in("bus"), rig.stand_in("store")];
        rig.record("store", false).await;
        drop(rig.prepare().await);
        rig.record("store", true).await;
        if is_long {
            rig.outlast_the_conflict_window().await;
        }
        let outcome = rig.fenced.write(put(ORDER, "paid".into())).await;
        assert!(matches!(outcome, Err(CommitError::Unavailable(_))), "{outcome:?}");
        assert!(!rig.has_order().await);
        assert_eq!(rig.moved(), Some("store"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_blind_write_never_conflicts_without_a_move() {
    let rig = Rig::new();
    let stand_in = rig.stand_in("store");
    rig.record("store", false).await;
    rig.record("unused", true).await;
    rig.fenced.write(put(ORDER, "new".into())).await.unwrap();
    rig.outlast_the_conflict_window().await;
    rig.fenced.write(put(ORDER, "paid".into())).await.unwrap();
    // After a power cut, a store may be behind the revisions that it has shown for relaxed commits.
    stand_in.unmoved_at.store(u64::MAX, Ordering::Relaxed);
    rig.fenced.write(put(ORDER, "shipped".into())).await.unwrap();
    assert_eq!(rig.moved(), None);
}

#[tokio::test(start_paused = true)]
async fn a_move_between_a_read_and_its_commit_is_a_conflict() {
    let rig = Rig::new();
    let _stand_in = rig.stand_in("store");
    let transaction = rig.prepare().await;
    rig.record("store", true).await;
    assert_eq!(rig.fenced.engine().commit(transaction).await, Err(CommitError::Conflict));
    assert!(!rig.has_order().await);
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_read_has_not_checked_the_record_is_refused() {
    let rig = Rig::new();
    rig.record("store", true).await;
    let transaction = rig.prepare().await;
    let _stand_in = rig.stand_in("store");
    assert!(rig.fenced.engine().commit(transaction).await.is_err());
    assert!(!rig.has_order().await);
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_read_returns_its_own_data_until_the_move() {
    for kind in ["get", "get_many", "scan"] {
        let rig = Rig::new();
        let _stand_in = rig.stand_in("store");
        rig.record("store", false).await;
        rig.other.write(put(ORDER, "paid".into())).await.unwrap();

        let read = async || {
            let snapshot = rig.fenced.snapshot(Level::Linearizable).await?;
            let values = match kind {
                "get" => vec![snapshot.get(&ORDER).await?],
                "get_many" => snapshot.get_many(&[ORDER]).await?,
                _ => {
                    let range = KeyRange::prefix(ORDER);
                    let page = snapshot.scan(&range, 10, Direction::Forward).await?;
                    page.entries.into_iter().map(|it| Some(it.value)).collect()
                }
            };
            anyhow::Ok(Vec::from_iter(values.into_iter().map(|it| it.map(|value| value.bytes))))
        };
        assert_eq!(read().await.unwrap(), [Some(Bytes::from("paid"))], "{kind}");
        rig.record("store", true).await;
        assert!(read().await.is_err(), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_component_counts_only_if_its_move_was_seen() {
    let rig = Rig::new();
    drop(rig.stand_in("removed"));
    rig.record("removed", true).await;
    rig.fenced.write(put(ORDER, "paid".into())).await.unwrap();

    let stand_in = rig.stand_in("store");
    rig.record("store", true).await;
    assert!(rig.fenced.write(vec![Write::Delete { key: ORDER }]).await.is_err());
    drop(stand_in);
    assert!(rig.fenced.write(vec![Write::Delete { key: ORDER }]).await.is_err());
    assert!(rig.has_order().await);
}
