//! Internal effects of closing a store.

use super::Local;
use crate::{
    Options,
    expiry_lookup::WantedExpiries,
    layer::Layer,
    stack::{Entries, IndexSource, Stack},
    tests::clock,
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, KeyRange, ReadError, Value};
use outrigger_sim::disk::SimDisk;
use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};

/// An index that takes very long to read.
struct EndlessIndex {
    begun: SyncSender<()>,
    has_returned: Arc<AtomicBool>,
}

impl IndexSource for EndlessIndex {
    fn get(&self, _key: &[u8]) -> Result<Option<Value>, ReadError> {
        Ok(None)
    }

    fn range<'a>(&'a self, _range: &KeyRange, _direction: Direction) -> Entries<'a> {
        Box::new(std::iter::empty())
    }

    fn expiries(
        &self,
        _range: &KeyRange,
        visit: &mut dyn FnMut(Wall, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        self.begun.send(()).unwrap();
        let was_cancelled = (0..u64::MAX).any(|n| visit(Wall(100), &n.to_be_bytes()).is_break());
        assert!(was_cancelled);
        self.has_returned.store(true, Ordering::SeqCst);
        Ok(())
    }
}

#[test]
fn no_expiries_are_looked_up_once_the_store_is_closed() {
    let disk = Arc::new(SimDisk::new(1));
    let (local, _driver) = Local::open_with_driver(disk, clock(), Options::default()).unwrap();
    let engine = &local.engine;
    let (begun, has_begun) = sync_channel(1);
    let has_returned = Arc::new(AtomicBool::new(false));
    let index = Arc::new(EndlessIndex { begun, has_returned: has_returned.clone() });
    let stack = Stack { active: Layer::default(), sealed: None, index };
    engine
        .checkpointer
        .request_lookup(WantedExpiries { from: (Wall(10), Bytes::from_static(b"k")), stack });
    thread::scope(|scope| {
        scope.spawn(|| engine.checkpointer.maintain_step(&mut |_bytes| ()));
        has_begun.recv().unwrap();
        engine.checkpointer.end();
        assert!(has_returned.load(Ordering::SeqCst));
    });
    assert!(!engine.checkpointer.maintain_step(&mut |_bytes| ()), "nothing is wanted any more");
}
