//! The description of the block, and its part in the life of an app.

use crate::{Jobs, api, command::Command};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_server::{Block, Description, HealthWatch, Host};
use outrigger_work::Drain;
use std::{
    sync::{Arc, Mutex, PoisonError},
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
        }
    }

    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Jobs::new(space.clone(), &host.storage_name()));
    }

    fn start(&self, host: &Arc<Host>, health: HealthWatch) {
        let (running, stop) = (Running::of(host), CancellationToken::new());
        running.tasks.spawn(
            &*host.world,
            "jobs",
            api::run_jobs(Arc::clone(host), health, stop.clone()),
        );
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

/// The tasks that call an app for its jobs.
#[derive(Default)]
struct Running {
    tasks: Drain,
    /// Jobs start until this is dropped.
    stop: Mutex<Option<DropGuard>>,
}

impl Running {
    fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }

    /// Stops the previous task from starting jobs.
    fn run_until(&self, stop: Option<DropGuard>) {
        *self.stop.lock().unwrap_or_else(PoisonError::into_inner) = stop;
    }
}
