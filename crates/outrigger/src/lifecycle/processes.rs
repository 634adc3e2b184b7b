//! The processes of the apps: one supervisor task each.

use super::{
    RunOptions,
    app_environment::{log, prefix, with_environment},
};
use crate::launch::Launch;
use futures_util::future::join_all;
use outrigger_command::{
    dapr_output::{self, Mark},
    failure::Failure,
    running::RunningApp,
    supervise::{AppPort, Command, ExitInfo, LogForwarder, Process, wait_for_port},
};
use outrigger_kernel::{TokioWorld, World};
use outrigger_node::{Node, Sidecar};
use outrigger_server::note_restart;
use outrigger_settings::catalogue::withheld_variables;
use outrigger_telemetry::logging::NOTICE;
use outrigger_work::LoopBackoff;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, watch};

/// Minimum and maximum backoff before an app is restarted.
const RESTART_MIN: Duration = Duration::from_millis(100);
const RESTART_MAX: Duration = Duration::from_secs(5);
/// After an app has run this long, its restart backoff is reset.
const RECOVERED: Duration = Duration::from_secs(10);

/// If an app is not listening after this time, a notice is printed.
const LATE: Duration = Duration::from_secs(2);

/// A change of the app processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessEvent {
    /// A process id or a port has changed.
    Changed,
    /// All child processes have exited; holds the code of the first that failed, or 0.
    AllEnded(u8),
}

enum SupervisorEvent {
    Changed,
    /// An app has exited; `None` if it was stopped on request.
    Ended(Option<ExitInfo>),
}

/// The processes of all apps.
pub(super) struct Processes {
    slots: Vec<AppSlot>,
    sender: mpsc::Sender<SupervisorEvent>,
    receiver: mpsc::Receiver<SupervisorEvent>,
    started: usize,
    ended: usize,
    code: u8,
    as_dapr: bool,
}

/// One app: its sidecar, and its process if this runtime started it.
#[derive(Clone)]
struct AppSlot {
    sidecar: Arc<Sidecar>,
    has_process: bool,
    pid: Arc<AtomicI32>,
    /// The final exit of the process, set when it will not be restarted.
    end: Arc<watch::Sender<Option<FinalExit>>>,
    /// The grace period, set when the app is to stop.
    stop: Arc<watch::Sender<Option<Duration>>>,
    /// Whether the app's sidecar has stopped too.
    gone: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
struct FinalExit {
    code: u8,
    cause: ExitCause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExitCause {
    /// The runtime has stopped the app.
    Requested,
    /// The app has ended by itself.
    Spontaneous,
}

impl AppSlot {
    /// Asks the process to stop and waits until it has; kills it after `grace`.
    async fn stop(&self, grace: Duration) {
        self.stop.send_replace(Some(grace));
        if self.has_process {
            // `self` holds the sender, so the wait cannot fail.
            drop(self.end.subscribe().wait_for(Option::is_some).await.map(drop));
        }
    }

    fn print_exited(&self) {
        let requested = self.end.borrow().is_some_and(|end| end.cause == ExitCause::Requested);
        dapr_output::exited(!requested);
    }
}

impl Processes {
    /// Starts every app that has a command, and waits in the background for the ports of the others.
    pub(super) fn start(
        launch: &Launch,
        sidecars: &[Arc<Sidecar>],
        options: &RunOptions,
        world: &Arc<TokioWorld>,
    ) -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel(64);
        let apps = &launch.apps;
        let width = apps.iter().map(|app| app.settings.id.len()).max().unwrap_or_default();
        let mut slots = Vec::with_capacity(apps.len());
        let mut started = 0;
        for (index, (app, sidecar)) in apps.iter().zip(sidecars).enumerate() {
            let slot = AppSlot {
                sidecar: Arc::clone(sidecar),
                has_process: app.command.is_some(),
                pid: Arc::default(),
                end: Arc::new(watch::Sender::new(None)),
                stop: Arc::new(watch::Sender::new(None)),
                gone: Arc::default(),
            };
            slots.push(slot.clone());

            let Some(command) = &app.command else {
                let find = discover(Arc::clone(sidecar), Arc::clone(world));
                drop(world.spawn("app discovery", Box::pin(find)));
                continue;
            };

            let log = log(app, prefix(index, width, launch, options), &**world)?;
            let command = with_environment(command, app, sidecar);
            let process = Process::start(
                &command,
                &withheld_variables(),
                Arc::clone(&log),
                Arc::clone(world) as _,
            )?;
            slot.pid.store(process.pid(), Ordering::Release);
            describe(sidecar, &command.line, process.pid());
            started += 1;

            let supervisor = Supervisor {
                command,
                log,
                stop: slot.stop.subscribe(),
                slot,
                restart: options.restart,
                as_dapr: options.as_dapr,
                sender: sender.clone(),
                world: Arc::clone(world),
            };
            drop(world.spawn("app supervisor", Box::pin(supervisor.run(process))));
        }
        let as_dapr = options.as_dapr;
        Ok(Self { slots, sender, receiver, started, ended: 0, code: 0, as_dapr })
    }

    /// The next event. Cancel-safe. Never returns if there is no child process.
    pub(super) async fn next(&mut self) -> ProcessEvent {
        loop {
            match self.receiver.recv().await {
                Some(SupervisorEvent::Changed) => return ProcessEvent::Changed,
                Some(SupervisorEvent::Ended(ending)) => {
                    self.ended += 1;
                    if self.code == 0 {
                        self.code = ending.map_or(0, ExitInfo::exit_code);
                    }
                    // After a requested stop, keep serving the apps that are started elsewhere.
                    let runs_all_apps = self.slots.iter().all(|slot| slot.has_process);
                    if self.ended == self.started && (ending.is_some() || runs_all_apps) {
                        return ProcessEvent::AllEnded(self.code);
                    }
                    return ProcessEvent::Changed;
                }
                None => std::future::pending().await,
            }
        }
    }

    /// The exit code of the first app that failed by itself; 0 if none did.
    pub(super) fn failed(&self) -> u8 {
        self.code
    }

    /// Asks all apps to stop and waits until they have; kills them after `grace`.
    pub(super) async fn stop(&self, grace: Duration) {
        join_all(self.slots.iter().map(|slot| slot.stop(grace))).await;
    }

    /// Stops the app at `index` and its sidecar, while the others keep running. Returns `false` for the last app.
    pub(super) fn end_one(&self, index: usize, node: &Arc<Node>, world: &Arc<TokioWorld>) -> bool {
        let others = self.slots.iter().enumerate().filter(|(other, _)| *other != index);
        if others.clone().all(|(_, slot)| slot.stop.borrow().is_some()) {
            return false;
        }
        let Some(slot) = self.slots.get(index).cloned() else { return true };

        let node = Arc::clone(node);
        let sender = self.sender.clone();
        let as_dapr = self.as_dapr;
        let end = async move {
            node.end_app(&slot.sidecar, |grace| slot.stop(grace)).await;
            slot.gone.store(true, Ordering::Release);
            if as_dapr {
                slot.print_exited();
            }
            // The runtime may be stopping already.
            drop(sender.send(SupervisorEvent::Changed).await);
        };
        drop(world.spawn("app end", Box::pin(end)));
        true
    }

    /// Prints the exit lines of Dapr's CLI for every remaining app.
    pub(super) fn print_exited(&self) {
        let left = self.slots.iter().filter(|slot| !slot.gone.load(Ordering::Acquire));
        left.for_each(AppSlot::print_exited);
    }

    /// Copies process ids, exit codes and ports into `apps`, which commands read.
    pub(super) fn describe(&self, apps: &mut [RunningApp]) {
        for (app, slot) in apps.iter_mut().zip(&self.slots) {
            app.app_pid = slot.pid.load(Ordering::Acquire);
            app.app_ended = slot.end.borrow().map(|end| end.code);
            app.stopped = slot.gone.load(Ordering::Acquire);
            if let Some(port) = slot.sidecar.app_port() {
                app.app_port = port;
            }
        }
    }
}

struct Supervisor {
    command: Command,
    log: Arc<LogForwarder>,
    slot: AppSlot,
    restart: bool,
    as_dapr: bool,
    sender: mpsc::Sender<SupervisorEvent>,
    stop: watch::Receiver<Option<Duration>>,
    world: Arc<TokioWorld>,
}

impl Supervisor {
    async fn run(mut self, mut process: Process) {
        let mut backoff = LoopBackoff::new(RESTART_MIN, RESTART_MAX);
        loop {
            let began = self.world.mono();
            let ending = match self.run_once(&mut process).await {
                RunEnd::Ended(ending) => ending,
                RunEnd::Stopped(ending) => return self.end(ending, ExitCause::Requested).await,
            };
            self.slot.sidecar.detach();
            self.slot.pid.store(0, Ordering::Release);
            if !self.restart {
                self.report_exit(ending);
                return self.end(ending, ExitCause::Spontaneous).await;
            }

            if self.world.mono().since(began) > RECOVERED {
                backoff.reset();
            }
            process = match self.restart_process(ending, &mut backoff).await {
                Some(process) => process,
                None => return self.end(ending, ExitCause::Requested).await,
            };
            self.slot.pid.store(process.pid(), Ordering::Release);
        }
    }

    /// Waits until the process exits or is stopped, and meanwhile detects its port.
    async fn run_once(&mut self, process: &mut Process) -> RunEnd {
        self.changed().await;
        let port = self.slot.sidecar.wanted_port(process.pid());
        let mut listening = pin!(wait_for_port(&port, &*self.world));
        let mut detecting = true;
        let mut late = self.world.sleep(LATE);
        let mut reported = false;
        loop {
            tokio::select! {
                biased;
                ending = process.wait() => return RunEnd::Ended(ending),
                grace = stop_requested(&mut self.stop) => return RunEnd::Stopped(process.stop(grace).await),
                () = &mut late, if detecting && !reported => {
                    reported = true;
                    if let AppPort::Known { host, port } = &port {
                        let name = self.slot.sidecar.app_id();
                        tracing::info!(target: NOTICE, "waiting for {name} to listen on {host}:{port}");
                    }
                }
                port = &mut listening, if detecting => {
                    detecting = false;
                    self.slot.sidecar.attach(port);
                    self.changed().await;
                }
            }
        }
    }

    async fn restart_process(
        &mut self,
        ending: ExitInfo,
        backoff: &mut LoopBackoff,
    ) -> Option<Process> {
        loop {
            let name = self.slot.sidecar.app_id();
            let pause = backoff.fail();
            tracing::warn!(target: NOTICE, "{name} ended with {ending}; starting it again in {pause:?}");
            note_restart(self.slot.sidecar.host(), format!("it ended with {ending}"));
            tokio::select! {
                () = self.world.sleep(pause) => {}
                _ = stop_requested(&mut self.stop) => return None,
            }

            let log = Arc::clone(&self.log);
            let world = Arc::clone(&self.world) as _;
            match Process::start(&self.command, &withheld_variables(), log, world) {
                Ok(process) => return Some(process),
                Err(failure) => tracing::error!(target: NOTICE, "{failure}"),
            }
        }
    }

    fn report_exit(&self, ending: ExitInfo) {
        let app_id = self.slot.sidecar.app_id();
        match (ending.is_success(), self.as_dapr) {
            (true, true) => dapr_output::print(Mark::Success, "Exited App successfully"),
            (true, false) => {}
            (false, true) => {
                let message =
                    format!("The App process exited with error code: {}", ending.exit_code());
                dapr_output::print(Mark::Failure, &message);
            }
            (false, false) => tracing::warn!(target: NOTICE, "{app_id} ended with {ending}"),
        }
    }

    async fn changed(&self) {
        // The runtime may be stopping already.
        drop(self.sender.send(SupervisorEvent::Changed).await);
    }

    async fn end(self, ending: ExitInfo, cause: ExitCause) {
        self.slot.pid.store(0, Ordering::Release);
        self.slot.end.send_replace(Some(FinalExit { code: ending.exit_code(), cause }));
        let ending = match cause {
            ExitCause::Requested => None,
            ExitCause::Spontaneous => Some(ending),
        };
        drop(self.sender.send(SupervisorEvent::Ended(ending)).await);
    }
}

enum RunEnd {
    Ended(ExitInfo),
    Stopped(ExitInfo),
}

/// Waits for a stop request, and returns its grace period. Cancel-safe.
async fn stop_requested(stop: &mut watch::Receiver<Option<Duration>>) -> Duration {
    loop {
        if let Some(grace) = *stop.borrow_and_update() {
            return grace;
        }
        if stop.changed().await.is_err() {
            // The sender was dropped without a stop request: the runtime has crashed.
            return Duration::ZERO;
        }
    }
}

/// Adds the metadata that tools of Dapr's CLI look for.
fn describe(sidecar: &Sidecar, line: &[String], pid: i32) {
    let metadata = &sidecar.host().metadata;
    metadata.add("appCommand", line.join(" "));
    metadata.add("appPID", pid.to_string());
    metadata.add("cliPID", std::process::id().to_string());
}

/// Waits for an app that is started elsewhere.
async fn discover(sidecar: Arc<Sidecar>, world: Arc<TokioWorld>) {
    let Some(channel) = &sidecar.settings().channel else { return };
    let Some(port) = channel.port else { return };
    let app_id = sidecar.app_id();
    tracing::info!(
        scope = "dapr.runtime",
        app_id,
        "application protocol: {}. waiting on port {port}. This will block until the app is listening on that port.",
        channel.protocol
    );

    let wanted = AppPort::Known { host: channel.address.clone(), port };
    wait_for_port(&wanted, &*world).await;
    tracing::info!(scope = "dapr.runtime", app_id, "application discovered on port {port}");
    sidecar.attach(port);
}
