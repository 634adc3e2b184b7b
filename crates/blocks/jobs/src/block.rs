//! The description of the block, and its part in the life of an app.

use crate::{api, command::Command, store::Jobs, tables::JOBS};
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Block, Description, FoldedPath, FromStore, HealthWatch, Host,
    calls::presence::unless_on_standby,
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem, running_apps},
    roles::{Callbacks, Diagnostics, Lifecycle, Roles, Scaling, Storage},
};
use outrigger_work::{Drain, RETRY_DELAY};
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The block of jobs.
#[derive(Debug)]
pub struct JobsBlock;

impl Block for JobsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "jobs",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0700..=0x07ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            callbacks: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            recovery: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for JobsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Jobs::new(space.clone(), &host.storage_name()));
    }

    fn start(&self, host: &Arc<Host>, health: HealthWatch) {
        let running = Running::of(host);
        let stop = CancellationToken::new();
        running.tasks.spawn(
            &*host.world,
            "jobs",
            api::run_jobs(Arc::clone(host), unless_on_standby(host, health), stop.clone()),
        );
        if host.app.is_some() {
            let watching =
                stop.clone().run_until_cancelled_owned(watch_for_first_job(Arc::clone(host)));
            running
                .tasks
                .spawn(&*host.world, "the first job", async { watching.await.unwrap_or_default() });
        }
        running.run_until(Some(stop.drop_guard()));
    }

    fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        self.withdraw(host);
        Box::pin(async {})
    }

    fn withdraw(&self, host: &Host) {
        Running::of(host).run_until(None);
    }

    fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        Box::pin(Running::of(host).tasks.finish(&*host.world, grace))
    }
}

impl Callbacks for JobsBlock {
    fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool> {
        Some(
            path.as_str().starts_with("job/")
                && !Running::of(host).has_had_no_job.load(Ordering::Relaxed),
        )
    }
}

impl Storage for JobsBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_app("jobs", row.text()?))
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![JOBS.number()]
    }

    fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(crate::operations::repair_times(space, latest))
    }
}

impl Diagnostics for JobsBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Some(jobs) = host.part::<Jobs>().get() else { return Ok(Vec::new()) };
            api::problems::problems(&jobs.space, apps, &running_apps(host)).await
        })
    }
}

impl Scaling for JobsBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(jobs) = host.part::<Jobs>().get() else { return Ok(vec![("jobs", 0)]) };
            Ok(vec![(
                "jobs",
                api::problems::backlog(&jobs.space, &StorageName::from_text(app)).await?,
            )])
        })
    }
}

async fn watch_for_first_job(host: Arc<Host>) {
    let Some(jobs) = host.part::<Jobs>().get() else { return };
    let mut changes = jobs.space.watch(JOBS.range(&(jobs.owner.clone(),)));
    loop {
        let Ok(page) = jobs.list("", None).await else {
            host.world.sleep(RETRY_DELAY).await;
            continue;
        };
        Running::of(&host).has_had_no_job.store(page.jobs.is_empty(), Ordering::Relaxed);
        if !page.jobs.is_empty() {
            return;
        }
        changes.changed().await;
    }
}

/// The tasks that call an app for its jobs.
#[derive(Default)]
struct Running {
    tasks: Drain,
    /// Whether the app is known to have had no job since it started.
    has_had_no_job: AtomicBool,
    /// Jobs start until this is dropped.
    stop: Mutex<Option<DropGuard>>,
}

impl Running {
    fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }

    /// Stops the previous task from starting jobs.
    fn run_until(&self, stop: Option<DropGuard>) {
        *self.stop.lock() = stop;
    }
}
