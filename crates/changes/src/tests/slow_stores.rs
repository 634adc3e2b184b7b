//! What a start, a reload and a new pod do if the store is slow or down, or a search fails.

use super::DUE;
use crate::{
    App, OtherRuntimes, Plan, Record, Rule, Setup, Unchecked,
    ledger::Ledger,
    review::{self, Outside, Reload},
};
use outrigger_kernel::{AppName, BoxFuture, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    StoreFault, Transaction, Watch, memory::Memory,
};
use outrigger_server::{
    Block, Blocks, Component, Components, Description, FromStore,
    queues::{Backlog, CachedStore, Carrier, Content, OpenQueue, Queue, Work},
    roles::{Queues, Roles, Search},
};
use outrigger_sim::SimWorld;
use std::{
    future::ready,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

/// The queue that every cache has inherited. It has writes.
const INHERITED: &str = "first";
const SLOW: Duration = Duration::from_secs(3);
const DOWN: Duration = Duration::from_secs(3600);
/// How many reads each question about a queue takes. With a slow store, they outlast every timeout.
const READS: usize = 10;

/// A store that takes `delay` for each snapshot.
struct SlowStore {
    engine: Arc<Memory>,
    world: Arc<SimWorld>,
    delay: Duration,
    /// The engine that it claims to be.
    kind: &'static str,
    is_reached: bool,
    /// How many snapshots it has yet to refuse.
    refusals: AtomicU32,
}

impl KeySpace for SlowStore {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            if self.refusals.load(Relaxed) > 0 {
                self.refusals.fetch_sub(1, Relaxed);
                return Err(ReadError::Unavailable("a failover".to_owned()));
            }
            self.world.sleep(self.delay).await;
            self.engine.snapshot(level).await
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        self.engine.commit(transaction)
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn now(&self) -> Wall {
        self.engine.now()
    }

    fn knows_time(&self) -> bool {
        self.is_reached
    }

    fn status(&self) -> Status {
        Status { engine: self.kind, ..self.engine.status() }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}

async fn read_much(space: &Space) -> Result<(), StoreFault> {
    for _ in 0..READS {
        space.ping().await?;
    }
    Ok(())
}

#[derive(Debug)]
struct Cache;

impl Component for Cache {}

/// The queue of a cache, in this store.
struct PendingWrites(Space);

impl Carrier for PendingWrites {
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async { Work::of_carrier(read_much(&self.0).await.map(|()| true)) })
    }

    fn stored_name(&self) -> BoxFuture<'_, Result<Option<String>, StoreFault>> {
        Box::pin(async {
            read_much(&self.0).await?;
            Ok(Some(INHERITED.to_owned()))
        })
    }
}

fn writes(name: &str) -> Queue {
    let store = CachedStore { name: "db".to_owned(), location_hash: None, is_external: Some(true) };
    Queue { name: name.to_owned(), content: Content::Writes(store) }
}

/// Has the caches. Its search for unordered work fails.
struct Caches;

impl Block for Caches {
    fn describe(&self) -> Description {
        Description::default()
    }

    fn roles(&self) -> Roles {
        Roles { queues: Some(&Self), ..Roles::default() }
    }
}

impl Queues for Caches {
    fn open_queues(
        &self,
        _: AppName<'_>,
        space: Option<&Space>,
        all: &Components,
    ) -> Vec<OpenQueue> {
        let open = |name: &String| OpenQueue {
            component: name.clone(),
            queue: writes(name),
            carrier: Box::new(PendingWrites(space.unwrap().clone())),
        };
        all.of::<Cache>().keys().map(open).collect()
    }

    fn search_ordered<'a>(&self, search: Search<'a>) -> FromStore<'a, Backlog> {
        Box::pin(async move {
            read_much(search.space).await?;
            Ok(vec![Backlog { queue: writes(INHERITED), work: DUE, remedy: String::new() }])
        })
    }

    fn search_unordered<'a>(&self, _: Search<'a>) -> FromStore<'a, Backlog> {
        Box::pin(ready(Err(StoreFault::Unavailable("no locks today".to_owned()))))
    }
}

struct Alone;

impl OtherRuntimes for Alone {
    fn any_runs(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }
}

struct Runtime {
    world: Arc<SimWorld>,
    blocks: Blocks,
    engine: Arc<Memory>,
}

impl Runtime {
    fn new() -> Self {
        let world = SimWorld::new(1);
        let engine = Memory::new(world.clone());
        Self { world, blocks: Blocks::new(&[&Caches]), engine }
    }

    /// Its store, as that of another process which it has reached.
    fn store(&self, delay: Duration) -> SlowStore {
        SlowStore {
            engine: Arc::clone(&self.engine),
            world: Arc::clone(&self.world),
            delay,
            kind: "remote",
            is_reached: true,
            refusals: AtomicU32::new(0),
        }
    }

    fn pod(&self, store: SlowStore) -> App<'_> {
        App {
            blocks: &self.blocks,
            world: &*self.world,
            name: AppName::new("", "shop"),
            space: Some(Space::new(Arc::new(store), self.world.clone())),
            host: None,
            is_pod: true,
            allows_leftovers: false,
            is_strict: false,
        }
    }

    async fn start(&self, names: &[&str], store: SlowStore) -> Plan {
        let app = App { is_pod: false, ..self.pod(store) };
        review::at_start(&app, &caches(names), &Alone).await
    }

    async fn reload(&self, old: &[&str], new: &[&str], delay: Duration) -> Plan {
        let old = &caches(old);
        let new = &caches(new);
        let reload = Reload { old, new, changed: Vec::new(), others: &Alone };
        review::at_reload(&self.pod(self.store(delay)), reload).await.unwrap().0
    }
}

fn caches(names: &[&str]) -> Components {
    let mut components = Components::default();
    for name in names {
        components.insert((*name).to_owned(), Arc::new(Cache));
    }
    components
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_needs_only_the_search_for_ordered_work() {
    let runtime = Runtime::new();
    let pod = runtime.pod(runtime.store(SLOW));
    let plan = async |app: &App<'_>, names: &[&str]| {
        review::from_outside(app, Outside::new(&caches(names), &Alone)).await
    };
    assert!(plan(&pod, &[]).await.unwrap().has(&[Rule::Stranded]));
    assert!(!plan(&pod, &["a", "b", "c"]).await.unwrap().has(&[Rule::Stranded]));
    let cut_off = runtime.pod(runtime.store(DOWN));
    assert!(matches!(plan(&cut_off, &["a"]).await, Err(Unchecked::Timeout)));

    let check = App { is_pod: false, ..pod.clone() };
    assert!(matches!(plan(&check, &["a"]).await, Err(Unchecked::Store(_))));
}

#[tokio::test(start_paused = true)]
async fn a_start_gets_the_same_plan_from_a_slow_store_as_from_a_quick_one() {
    let runtime = Runtime::new();
    let mut before = Setup::default();
    before.records.insert("old".to_owned(), Record::default());
    Ledger(&runtime.pod(runtime.store(Duration::ZERO))).write(&before).await.unwrap();

    let quick = runtime.start(&[], runtime.store(Duration::ZERO)).await;
    assert!(quick.has(&[Rule::Stranded]) && quick.has(&[Rule::Removed]), "{quick:?}");
    assert_eq!(runtime.start(&[], runtime.store(SLOW)).await, quick);
    assert!(!runtime.start(&["a"], runtime.store(SLOW)).await.has(&[Rule::Stranded]));

    let in_this_process = SlowStore { kind: "local", ..runtime.store(SLOW * 10) };
    assert_eq!(runtime.start(&[], in_this_process).await, quick);
    let after_failover = SlowStore { refusals: AtomicU32::new(2), ..runtime.store(SLOW) };
    assert_eq!(runtime.start(&[], after_failover).await, quick);
}

#[tokio::test(start_paused = true)]
async fn a_start_goes_on_without_its_store_and_takes_no_inherited_queue_for_stranded() {
    let runtime = Runtime::new();
    for (is_reached, seconds_max) in [(false, 2), (true, 6)] {
        let began = runtime.world.mono();
        let store = SlowStore { is_reached, ..runtime.store(DOWN) };
        assert!(!runtime.start(&["a", "b"], store).await.has(&[Rule::Stranded]));
        assert!(runtime.world.mono().since(began) < Duration::from_secs(seconds_max));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reload_asks_the_store_only_if_a_cache_changes_and_assumes_no_heir() {
    let runtime = Runtime::new();
    let began = runtime.world.mono();
    assert_eq!(runtime.reload(&["a"], &["a"], DOWN).await.steps, []);
    assert!(runtime.world.mono().since(began) < Duration::from_secs(1));

    let inherited = runtime.reload(&["a"], &["b"], SLOW).await;
    assert!(!inherited.has(&[Rule::WorkWaits, Rule::Unreachable]));

    // The lookup of the names fails, and the queue can then be looked into.
    let failing = SlowStore { refusals: AtomicU32::new(1), ..runtime.store(SLOW) };
    let old = &caches(&["a"]);
    let new = &caches(&["b"]);
    let reload = Reload { old, new, changed: Vec::new(), others: &Alone };
    let (plan, _) = review::at_reload(&runtime.pod(failing), reload).await.unwrap();
    assert!(plan.has(&[Rule::WorkWaits]));
}

#[tokio::test(start_paused = true)]
async fn a_reload_takes_a_queue_for_unreachable_only_if_the_store_is_down() {
    let runtime = Runtime::new();
    assert!(runtime.reload(&["a"], &[], SLOW).await.has(&[Rule::WorkWaits]));
    assert!(runtime.reload(&["a"], &[], DOWN).await.has(&[Rule::Unreachable]));
}
