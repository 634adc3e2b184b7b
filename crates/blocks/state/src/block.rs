//! The description of the block.

use crate::api::{
    self,
    cached::{self, Backlog, backlogs},
    factory::{self, CacheFactory, PlainType, StoreFactory},
    indexes::{self, IndexKeeper},
    leftovers::drain::{self, RelayBrokers},
    pending::Marks,
    per_app::PerApp,
};
use crate::tables::INDEX_BUILDS;
use bytes::Bytes;
use outrigger_command::failure::Failure;
use outrigger_events::api::factory::Brokers;
use outrigger_kernel::{AppName, BoxFuture, StorageName};
use outrigger_keyspace::{Corrupt, Record, Space};
use outrigger_server::{
    Block, Components, Description, FromStore, Host,
    factory::{Assembly, Factory},
    metrics::Sample,
    ownership::{Owned, StoredRow},
    problems::{Apps, ListedProblem},
    queues::{self, Content, OpenQueue, Queue},
    roles::{
        ComponentTypes, Diagnostics, Erasure, Lifecycle, Queues, Roles, Scaling, Search, Storage,
    },
};
use std::sync::Arc;

/// The block of state stores.
#[derive(Debug)]
pub struct StateBlock;

impl Block for StateBlock {
    fn describe(&self) -> Description {
        Description {
            name: "state",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: crate::codes::ALL,
            metrics: crate::metrics::DECLARED,
            gauges: &crate::metrics::GAUGES,
            tables: Some(0x0100..=0x01ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            queues: Some(&Self),
            storage: Some(&Self),
            erasure: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            recovery: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for StateBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&StoreFactory(PlainType), &CacheFactory]
    }

    fn assembled(&self, assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        if let Ok(brokers) = assembly.service::<Arc<dyn Brokers>>() {
            assembly.built.insert(String::new(), Arc::new(RelayBrokers(Arc::clone(brokers))));
        }
        factory::actor_store::place(assembly)
    }
}

impl Lifecycle for StateBlock {
    fn open(&self, host: &Host, space: &Space) {
        PerApp::of(host).marks.get_or_init(|| Marks::open(space));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        let components = host.components.load();
        cached::start_all(host, &components);
        components.of::<IndexKeeper>().values().for_each(|keeper| keeper.start(&host.world));
        if let Some(space) = space(host) {
            api::queues::publishers(&components)
                .for_each(|(_, publisher)| publisher.register_in(space));
            drain::record_destinations(space, host, &components);
        }
        Box::pin(async {})
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        PerApp::of(host).marks.get().into_iter().for_each(|marks| marks.closed.cancel());
        host.components.load().of::<IndexKeeper>().values().for_each(|keeper| keeper.stop());
        Box::pin(cached::close_all(host))
    }
}

impl Queues for StateBlock {
    fn open_queues(
        &self,
        app: AppName<'_>,
        space: Option<&Space>,
        components: &Components,
    ) -> Vec<OpenQueue> {
        api::queues::open(app, space, components)
    }

    fn search_ordered<'a>(&self, search: Search<'a>) -> FromStore<'a, queues::Backlog> {
        Box::pin(api::leftovers::find_ordered(search))
    }

    fn search_unordered<'a>(&self, search: Search<'a>) -> FromStore<'a, queues::Backlog> {
        Box::pin(api::leftovers::locks::find(search))
    }

    fn pass_on<'a>(&self, host: &'a Arc<Host>, queue: &'a Queue) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(space) = space(host)
                && matches!(queue.content, Content::Outbox(_))
            {
                // The work stays listed, and the next search tries again.
                drop(drain::drain(space, host, &host.components.load_full(), &queue.name).await);
            }
        })
    }
}

impl Storage for StateBlock {
    fn ownership(&self, row: StoredRow<'_>) -> Owned {
        crate::ownership::of(row)
    }

    fn pin_revision(&self, row: StoredRow<'_>, revision: u64) -> Result<Option<Bytes>, Corrupt> {
        if row.table == INDEX_BUILDS.number() {
            // Whether an index is complete depends on the registry of its range, which is not copied.
            let mut builds = INDEX_BUILDS.decode(row.value.clone())?;
            builds.restart();
            return Ok(Some(builds.encode_record()));
        }
        crate::etag::pinned(&row, revision)
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![
            crate::tables::ENTRIES.number(),
            crate::tables::COUNTERS.number(),
            crate::tables::PENDING.number(),
        ]
    }
}

impl Erasure for StateBlock {
    fn forget_quotes<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        PerApp::of(host).heat.forget();
        Box::pin(async {})
    }
}

impl Diagnostics for StateBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        [api::problems::problems(host), indexes::problems(host)].concat()
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async {
            Ok(backlogs(space(host), |app| apps.contains(app))
                .await?
                .into_iter()
                .filter_map(Backlog::problem)
                .collect())
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async {
            Ok(backlogs(space(host), |app| apps.contains(app))
                .await?
                .into_iter()
                .map(Backlog::sample)
                .chain(indexes::samples(host))
                .collect())
        })
    }
}

impl Scaling for StateBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(space) = space(host) else { return Ok(Vec::new()) };
            let app = StorageName::from_text(app);
            let writes: u64 = backlogs(Some(space), |owner| *owner == app)
                .await?
                .iter()
                .map(|backlog| backlog.writes)
                .sum();
            let outboxes = api::unattended_outboxes(space, &app).await?;
            let kinds = [("writes", writes), ("outboxes", outboxes)];
            Ok(kinds.into_iter().filter(|(_, count)| *count > 0).collect())
        })
    }
}

fn space(host: &Host) -> Option<&Space> {
    PerApp::of(host).marks.get().map(|marks| &marks.space)
}
