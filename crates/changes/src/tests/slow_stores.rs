//! What a start, a reload and a new pod do if the store is slow, or a search fails.

use super::DUE;
use crate::{
    App, OtherRuntimes, Plan, Rule, Unchecked,
    review::{self, Outside, Reload},
};
use outrigger_kernel::{AppName, BoxFuture, Wall, World};
use outrigger_keyspace::{Space, StoreFault, memory::Memory};
use outrigger_server::{
    Block, Blocks, Component, Components, Description, FromStore,
    queues::{Backlog, CachedStore, Carrier, Content, OpenQueue, Queue, Work},
    roles::{Queues, Roles, Search},
};
use outrigger_sim::SimWorld;
use std::{future::ready, sync::Arc, time::Duration};

/// The queue that every cache has inherited. It has writes.
const INHERITED: &str = "first";
const SLOW: Duration = Duration::from_secs(3);
const DOWN: Duration = Duration::from_secs(3600);

/// A cache whose store takes `delay` to say which queue it has.
#[derive(Clone, Debug)]
struct Cache {
    world: Arc<SimWorld>,
    delay: Duration,
}

impl Component for Cache {}

impl Carrier for Cache {
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(ready(Work::Attended))
    }

    fn stored_name(&self) -> BoxFuture<'_, Result<Option<String>, StoreFault>> {
        Box::pin(async {
            self.world.sleep(self.delay).await;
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
    fn open_queues(&self, _: AppName<'_>, _: Option<&Space>, all: &Components) -> Vec<OpenQueue> {
        let open = |(name, cache): (&String, &Arc<Cache>)| OpenQueue {
            component: name.clone(),
            queue: writes(name),
            carrier: Box::new(Cache::clone(cache)),
        };
        all.of::<Cache>().iter().map(open).collect()
    }

    fn search_ordered<'a>(&self, _: Search<'a>) -> FromStore<'a, Backlog> {
        let backlog = Backlog { queue: writes(INHERITED), work: DUE, remedy: String::new() };
        Box::pin(ready(Ok(vec![backlog])))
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
}

impl Runtime {
    fn new() -> Self {
        Self { world: SimWorld::new(1), blocks: Blocks::new(&[&Caches]) }
    }

    fn pod(&self) -> App<'_> {
        App {
            blocks: &self.blocks,
            world: &*self.world,
            name: AppName::new("", "shop"),
            space: Some(Space::new(Memory::new(self.world.clone()), self.world.clone())),
            host: None,
            is_pod: true,
            allows_leftovers: false,
            is_strict: false,
        }
    }

    fn caches(&self, names: &[&str], delay: Duration) -> Components {
        let mut components = Components::default();
        for name in names {
            let cache = Cache { world: Arc::clone(&self.world), delay };
            components.insert((*name).to_owned(), Arc::new(cache));
        }
        components
    }

    async fn reload(&self, old: &[&str], new: &[&str], delay: Duration) -> Plan {
        let old = &self.caches(old, delay);
        let new = &self.caches(new, delay);
        let reload = Reload { old, new, changed: Vec::new(), others: &Alone };
        review::at_reload(&self.pod(), reload).await.unwrap().0
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_needs_only_the_search_for_ordered_work() {
    let runtime = Runtime::new();
    let pod = runtime.pod();
    let plan = async |app: &App<'_>, names: &[&str], delay| {
        review::from_outside(app, Outside::new(&runtime.caches(names, delay), &Alone)).await
    };
    assert!(plan(&pod, &[], SLOW).await.unwrap().has(&[Rule::Stranded]));
    assert!(!plan(&pod, &["a", "b", "c"], SLOW).await.unwrap().has(&[Rule::Stranded]));
    assert!(matches!(plan(&pod, &["a"], DOWN).await, Err(Unchecked::Timeout)));

    let check = App { is_pod: false, ..pod.clone() };
    assert!(matches!(plan(&check, &["a"], SLOW).await, Err(Unchecked::Store(_))));
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_once_for_all_caches_and_takes_no_inherited_queue_for_stranded() {
    let runtime = Runtime::new();
    let began = runtime.world.mono();
    let plan = review::at_start(&runtime.pod(), &runtime.caches(&["a", "b"], DOWN), &Alone).await;
    assert!(!plan.has(&[Rule::Stranded]));
    assert!(runtime.world.mono().since(began) < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn a_reload_asks_the_store_only_if_a_cache_changes_and_assumes_no_heir() {
    let runtime = Runtime::new();
    let began = runtime.world.mono();
    assert_eq!(runtime.reload(&["a"], &["a"], DOWN).await.steps, []);
    assert!(runtime.world.mono().since(began) < Duration::from_secs(1));

    assert!(!runtime.reload(&["a"], &["b"], SLOW).await.has(&[Rule::WorkWaits]));
    assert!(runtime.reload(&["a"], &["b"], DOWN).await.has(&[Rule::WorkWaits]));
}
