//! The processes of the apps: one supervisor task each.

use super::{
    RunOptions,
    app_environment::{log, prefix, with_environment},
    supervisor::{AppSlot, Supervisor, SupervisorEvent},
};
use crate::launch::{Launch, Watchdog};
use futures_util::future::join_all;
use outrigger_command::{
    failure::Failure,
    running::RunningApp,
    supervise::{AppPort, ExitInfo, Process, wait_for_port},
};
use outrigger_kernel::{TokioWorld, World};
use outrigger_node::{Node, Sidecar};
use outrigger_platform::ServiceManager;
use outrigger_settings::{catalogue::withheld_variables, watchdog::WatchdogSettings};
use outrigger_telemetry::logging::NOTICE;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::{mpsc, watch};

/// A change of the app processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessEvent {
    /// A process id or a port has changed.
    Changed,
    /// All child processes have exited; holds the code of the first that failed, or 0.
    AllEnded(u8),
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

impl Processes {
    /// Starts every app that has a command, and waits in the background for the ports of the others.
    pub(super) fn start(
        launch: &Launch,
        node: &Arc<Node>,
        sidecars: &[Arc<Sidecar>],
        options: &RunOptions,
        world: &Arc<TokioWorld>,
    ) -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel(64);
        let apps = &launch.apps;
        let width = apps.iter().map(|app| app.settings.id.len()).max().unwrap_or_default();
        let mut slots = Vec::with_capacity(apps.len());
        let mut started = 0;
        let mut withheld = withheld_variables();
        if options.notifies_systemd {
            withheld.extend(ServiceManager::VARIABLES.map(str::to_owned));
        }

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

            let watchdog = match &app.watchdog {
                Watchdog::On(settings) => settings.clone(),
                Watchdog::Off => WatchdogSettings::default(),
                Watchdog::WithoutProcess => {
                    let name = sidecar.app_id();
                    tracing::warn!(target: NOTICE, "{name} has no command, so no hang timeout or memory limit applies to it");
                    WatchdogSettings::default()
                }
            };
            let Some(command) = &app.command else {
                let find = discover(Arc::clone(sidecar), Arc::clone(world));
                drop(world.spawn("app discovery", Box::pin(find)));
                continue;
            };

            let log = log(app, prefix(index, width, launch, options), &**world)?;
            let command = with_environment(command, app, sidecar);
            let process =
                Process::start(&command, &withheld, Arc::clone(&log), Arc::clone(world) as _)?;
            slot.pid.store(process.pid(), Ordering::Release);
            describe(sidecar, &command.line, process.pid());
            started += 1;

            let supervisor = Supervisor {
                command,
                withheld: withheld.clone(),
                log,
                stop: slot.stop.subscribe(),
                slot,
                restart: options.restart,
                watchdog,
                node: Arc::clone(node),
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
