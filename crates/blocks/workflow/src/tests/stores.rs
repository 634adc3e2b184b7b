//! Workflows in several stores, each of which is a memory engine that can be taken down.

use super::{Crashing, Setup, end, start};
use crate::{ChangeError, StoreAccess, Workflows, WrongStore, check_store, tables::INSTANCES};
use outrigger_kernel::{StorageName, World};
use outrigger_keyspace::{Direction, KeySpace, Level, Space, memory::Memory};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
};

/// Stores that come into being when they are first asked for.
pub(super) struct Stores {
    world: Arc<dyn World>,
    stores: Mutex<BTreeMap<String, (Space, Arc<AtomicBool>)>>,
}

impl Stores {
    pub(super) fn new(setup: &Setup) -> Arc<Self> {
        Arc::new(Self { world: Arc::clone(&setup.world) as _, stores: Mutex::default() })
    }

    fn entry(&self, name: &str) -> (Space, Arc<AtomicBool>) {
        let new = || {
            let is_down = Arc::<AtomicBool>::default();
            let engine = Memory::new(Arc::clone(&self.world));
            let left = AtomicI64::new(i64::MAX);
            let engine = Crashing { engine, left, is_unreachable: Arc::clone(&is_down) };
            (Space::new(Arc::new(engine), Arc::clone(&self.world)), is_down)
        };
        self.stores.lock().entry(name.to_owned()).or_insert_with(new).clone()
    }

    /// The store as it is, without the view.
    pub(super) fn space(&self, name: &str) -> Space {
        self.entry(name).0
    }

    pub(super) fn set_down(&self, name: &str, is_down: bool) {
        self.entry(name).1.store(is_down, Ordering::SeqCst);
    }

    /// A process with one worker that reaches these stores.
    pub(super) fn process(self: &Arc<Self>, setup: &Setup) -> Workflows {
        let workflows = setup.process(i64::MAX);
        workflows.reach_stores(Arc::clone(self) as _);
        workflows
    }
}

impl StoreAccess for Stores {
    fn store(&self, _: &StorageName, name: &str) -> Space {
        self.space(name)
    }
}

impl Setup {
    /// Adds stores, and waits until the instances have moved.
    pub(super) async fn add_stores(&self, workflows: &Workflows, names: &[&str]) {
        let names = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        workflows.add_stores(&names).await.unwrap();
        self.until_settled(workflows).await;
    }

    pub(super) async fn until_settled(&self, workflows: &Workflows) {
        for _ in 0..120 {
            if workflows.stores().await.unwrap().unwrap().is_settled {
                return;
            }
            self.pass(1).await;
        }
        panic!("{:?}", workflows.stores().await);
    }
}

async fn count_records(engine: &dyn KeySpace) -> usize {
    let snapshot = engine.snapshot(Level::Linearizable).await.unwrap();
    snapshot.scan(&INSTANCES.range(&()), 10_000, Direction::Forward).await.unwrap().entries.len()
}

fn completed(output: &str) -> (String, Option<String>) {
    ("Completed".to_owned(), Some(output.to_owned()))
}

#[tokio::test(start_paused = true)]
async fn open_instances_move_with_their_children_and_events() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let [one, two] = [(); 2].map(|()| stores.process(&setup));
    let ids = Vec::from_iter((0..24).map(|number| format!("order-{number}")));
    for id in &ids {
        one.start(start(id, "order", "1")).await.unwrap();
    }

    setup.add_stores(&one, &["a"]).await;
    assert_eq!(count_records(&*setup.engine).await, 0);
    setup.add_stores(&two, &["b", "c"]).await;
    one.drain_store("a").await.unwrap();
    setup.until_settled(&one).await;

    let mut counts = Vec::new();
    for name in ["a", "b", "c"] {
        counts.push(count_records(&**stores.space(name).engine()).await);
    }
    assert!(counts[0] == 0 && counts[1] > 0 && counts[2] > 0, "{counts:?}");
    assert_eq!(counts[1] + counts[2], 2 * ids.len());

    for id in &ids {
        two.raise(&format!("{id}:0000"), "go", Some("7".to_owned())).await.unwrap();
        assert_eq!(end(&one, id).await, completed("7"));
    }
    assert_eq!(*setup.log.runs.lock(), ids.len());
}

#[tokio::test(start_paused = true)]
async fn workflows_run_while_the_main_store_is_down() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let workflows = stores.process(&setup);
    setup.add_stores(&workflows, &["a", "b"]).await;
    workflows.start(start("first", "family", "1")).await.unwrap();
    let expected = end(&workflows, "first").await;

    setup.is_unreachable.store(true, Ordering::SeqCst);
    workflows.start(start("second", "family", "1")).await.unwrap();
    assert_eq!(end(&workflows, "second").await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_database_is_never_taken_for_a_store() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let workflows = stores.process(&setup);
    setup.add_stores(&workflows, &["a", "b"]).await;

    let main = workflows.hub().directory().main();
    let check = async |app: &str, name, database: Space| {
        check_store(main, &StorageName::from_text(app), name, &database).await
    };
    assert_eq!(check("shop", "a", stores.space("a")).await, Ok(()));
    assert_eq!(check("shop", "new", stores.space("empty")).await, Ok(()));
    assert_eq!(check("shop", "a", stores.space("empty")).await, Err(WrongStore::Empty));
    for name in ["a", "new"] {
        let swapped = Err(WrongStore::Swapped("b".to_owned()));
        assert_eq!(check("shop", name, stores.space("b")).await, swapped);
        assert_eq!(check("shop", name, main.clone()).await, Err(WrongStore::Foreign));
    }
    assert_eq!(check("blog", "a", stores.space("a")).await, Err(WrongStore::Foreign));

    // A process whose addresses all lead to empty databases finds no empty store.
    let misled = Stores::new(&setup).process(&setup);
    let found = misled.outline("order-1", crate::Until::Now).await;
    assert!(found.unwrap_err().to_string().contains("its database is empty"));

    workflows.drain_store("a").await.unwrap();
    assert_eq!(workflows.drain_store("b").await, Err(ChangeError::Last("b".to_owned())));
}
