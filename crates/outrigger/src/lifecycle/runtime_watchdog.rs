//! Notices when the runtime runs none of its tasks, and tells systemd for as long as it does run them.
//!
//! A thread gives the executor one small task after another. The task needs only a worker and a timer, so an outage of the
//! store or of a component is no stall.

use super::RunOptions;
use outrigger_command::failure::Failure;
use outrigger_kernel::World;
use outrigger_node::Sidecar;
use outrigger_platform::{ServiceManager, ServiceState};
use outrigger_server::{Host, report_stall};
use outrigger_telemetry::logging::NOTICE;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, Weak,
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    thread,
    time::Duration,
};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A task that has not run within this time is a stall.
const STALL_AFTER: Duration = Duration::from_secs(5);
/// systemd asks for two keep-alive messages in each of its timeouts. With more, one may be lost or late.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 4;
const TASK_TIMER: Duration = Duration::from_millis(1);

/// Watches the runtime for as long as this value lives.
pub(super) struct RuntimeWatchdog {
    shared: Arc<Shared>,
    /// Dropping this ends the thread.
    _running: SyncSender<()>,
}

struct Shared {
    manager: Option<ServiceManager>,
    /// The apps for which a stall is reported.
    hosts: Mutex<Vec<Weak<Host>>>,
}

impl RuntimeWatchdog {
    /// Starts the thread. Call it before the runtime starts: systemd expects keep-alive messages during a long start too.
    pub(super) fn start(options: &RunOptions, world: Arc<dyn World>) -> Result<Self, Failure> {
        let manager = manager_to_notify(options);
        let shared = Arc::new(Shared { manager, hosts: Mutex::default() });
        let (running, ended) = mpsc::sync_channel(0);

        let watching = Arc::clone(&shared);
        thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(move || watching.watch(&world, &ended))
            .map_err(|error| Failure::internal("the watchdog could not start").why(error))?;
        Ok(Self { shared, _running: running })
    }

    /// The runtime serves the APIs of `sidecars`.
    pub(super) fn started(&self, sidecars: &[Arc<Sidecar>]) {
        *self.shared.hosts.lock() =
            sidecars.iter().map(|sidecar| Arc::downgrade(sidecar.host())).collect();
        self.shared.notify(ServiceState::Ready);
    }

    /// The runtime begins to shut down.
    pub(super) fn stopping(&self) {
        self.shared.notify(ServiceState::Stopping);
    }
}

fn manager_to_notify(options: &RunOptions) -> Option<ServiceManager> {
    match ServiceManager::find(|name| options.environment.get(name)) {
        Ok(manager) if options.notifies_systemd => return manager,
        Ok(Some(_)) => {
            tracing::warn!(target: NOTICE, "systemd may wait for notifications; if your app sends none, add --notify-systemd");
        }
        Err(error) if options.notifies_systemd => {
            tracing::warn!(target: NOTICE, "NOTIFY_SOCKET cannot be used, so the service manager is not notified: {error}");
        }
        Ok(None) | Err(_) => {}
    }
    None
}

impl Shared {
    fn watch(&self, world: &Arc<dyn World>, ended: &Receiver<()>) {
        let timeout = self.manager.as_ref().and_then(ServiceManager::watchdog_timeout);
        let pause = timeout
            .map_or(CHECK_EVERY, |timeout| CHECK_EVERY.min(timeout / KEEP_ALIVES_PER_TIMEOUT));
        while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let waited = wait_for_task(world, pause, STALL_AFTER, || {
                tracing::error!(target: NOTICE, "the runtime has stalled: it has run none of its tasks for {STALL_AFTER:?}");
            });
            if timeout.is_some() {
                self.notify(ServiceState::Alive);
            }

            if waited >= STALL_AFTER {
                tracing::warn!(target: NOTICE, "the runtime runs its tasks again, after a stall of at least {waited:?}");
                let hosts = self.hosts.lock();
                hosts.iter().filter_map(Weak::upgrade).for_each(|host| report_stall(&host, waited));
            }
        }
    }

    fn notify(&self, state: ServiceState) {
        if let Some(Err(error)) = self.manager.as_ref().map(|manager| manager.notify(state)) {
            tracing::debug!(%error, ?state, "the service manager could not be notified");
        }
    }
}

/// Gives the executor a task, and blocks until that has run. Calls `on_stall` once if it takes `limit`.
///
/// Returns the wait in whole steps. It is not read from a clock, so a pause of the whole process counts as one step at most.
fn wait_for_task(
    world: &Arc<dyn World>,
    step: Duration,
    limit: Duration,
    mut on_stall: impl FnMut(),
) -> Duration {
    // The task drops the sender when it has run, and also when a shutdown cancels it.
    let (running, done) = mpsc::sync_channel::<()>(0);
    let task_world = Arc::clone(world);
    let task = async move {
        task_world.sleep(TASK_TIMER).await;
        drop(running);
    };
    drop(world.spawn("watchdog", Box::pin(task)));

    let mut waited = Duration::ZERO;
    while done.recv_timeout(step) == Err(RecvTimeoutError::Timeout) {
        if waited < limit && waited + step >= limit {
            on_stall();
        }
        waited += step;
    }
    waited
}

#[cfg(test)]
mod tests {
    use super::wait_for_task;
    use outrigger_kernel::{TokioWorld, World};
    use std::{
        sync::{Arc, mpsc},
        time::Duration,
    };

    #[test]
    fn an_executor_whose_workers_are_blocked_has_stalled_until_they_go_on() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let world: Arc<dyn World> = runtime.block_on(async { TokioWorld::new() });
        let minute = Duration::from_secs(60);
        let waited = wait_for_task(&world, minute, minute, || panic!("it is idle"));
        assert_eq!(waited, Duration::ZERO);

        let (release, released) = mpsc::channel();
        drop(world.spawn("blocking", Box::pin(async move { released.recv().unwrap() })));
        let step = Duration::from_millis(10);
        let waited = wait_for_task(&world, step, step * 3, || release.send(()).unwrap());
        assert!(waited >= step * 3);
    }
}
