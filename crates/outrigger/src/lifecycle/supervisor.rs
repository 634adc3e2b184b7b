//! The task that supervises the process of one app: it finds its port, notices its end, and starts it again.

use super::app_watchdog::{Violation, until_violation};
use outrigger_command::{
    dapr_output::{self, Mark},
    supervise::{AppPort, Command, ExitInfo, IfStopped, LogForwarder, Process, wait_for_port},
};
use outrigger_kernel::{Deadline, TokioWorld, World};
use outrigger_node::{Node, Sidecar};
use outrigger_server::{RestartReason, note_restart, report_restart};
use outrigger_settings::watchdog::WatchdogSettings;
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

pub(super) enum SupervisorEvent {
    Changed,
    /// An app has exited; `None` if it was stopped on request.
    Ended(Option<ExitInfo>),
}

/// One app: its sidecar, and its process if this runtime started it.
#[derive(Clone)]
pub(super) struct AppSlot {
    pub(super) sidecar: Arc<Sidecar>,
    pub(super) has_process: bool,
    pub(super) pid: Arc<AtomicI32>,
    /// The final exit of the process, set when it will not be restarted.
    pub(super) end: Arc<watch::Sender<Option<FinalExit>>>,
    /// The grace period, set when the app is to stop.
    pub(super) stop: Arc<watch::Sender<Option<Duration>>>,
    /// Whether the app's sidecar has stopped too.
    pub(super) gone: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
pub(super) struct FinalExit {
    pub(super) code: u8,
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
    pub(super) async fn stop(&self, grace: Duration) {
        self.stop.send_replace(Some(grace));
        if self.has_process {
            // `self` holds the sender, so the wait cannot fail.
            drop(self.end.subscribe().wait_for(Option::is_some).await.map(drop));
        }
    }

    pub(super) fn print_exited(&self) {
        let requested = self.end.borrow().is_some_and(|end| end.cause == ExitCause::Requested);
        dapr_output::exited(!requested);
    }
}

/// Runs the process of one app, and starts it again.
pub(super) struct Supervisor {
    pub(super) command: Command,
    /// The variables that the app does not inherit.
    pub(super) withheld: Vec<String>,
    pub(super) log: Arc<LogForwarder>,
    pub(super) slot: AppSlot,
    /// Whether an app that has exited by itself is started again.
    pub(super) restart: bool,
    pub(super) watchdog: WatchdogSettings,
    pub(super) node: Arc<Node>,
    pub(super) as_dapr: bool,
    pub(super) sender: mpsc::Sender<SupervisorEvent>,
    pub(super) stop: watch::Receiver<Option<Duration>>,
    pub(super) world: Arc<TokioWorld>,
}

impl Supervisor {
    pub(super) async fn run(mut self, mut process: Process) {
        let mut backoff = LoopBackoff::new(RESTART_MIN, RESTART_MAX);
        loop {
            let began = self.world.mono();
            let violation = match self.run_once(&mut process).await {
                RunEnd::Stopped(ending) => return self.end(ending, ExitCause::Requested).await,
                RunEnd::Ended(ending) if !self.restart => {
                    self.slot.sidecar.detach();
                    self.report_exit(ending);
                    return self.end(ending, ExitCause::Spontaneous).await;
                }
                RunEnd::Ended(_) => None,
                RunEnd::Violated(violation) => Some(violation),
            };
            // The time in which an app has hung is no sign that it had recovered.
            let downtime = violation.as_ref().map_or(Duration::ZERO, Violation::downtime);
            if self.world.mono().since(began).saturating_sub(downtime) > RECOVERED {
                backoff.reset();
            }

            let mut stop = self.stop.clone();
            let ending = tokio::select! {
                ending = self.clear_away(&mut process, violation.as_ref()) => ending,
                grace = stop_requested(&mut stop) => {
                    let ending = process.stop(grace).await;
                    drop(process);
                    return self.end(ending, ExitCause::Requested).await;
                }
            };
            // Not earlier: its actors and events now pass to other instances, and the old process must not work on them still.
            self.slot.sidecar.detach();
            self.slot.pid.store(0, Ordering::Release);

            let (reason, cause) = match violation {
                Some(violation) => (violation.reason(), format!("it {violation}")),
                None => (RestartReason::Exit, format!("it ended with {ending}")),
            };
            report_restart(self.slot.sidecar.host(), reason, cause);
            process = match self.restart_process(ending, &mut backoff).await {
                Some(process) => process,
                None => return self.end(ending, ExitCause::Requested).await,
            };
            self.slot.pid.store(process.pid(), Ordering::Release);
        }
    }

    /// Waits until the process exits, is stopped or violates a limit, and meanwhile detects its port.
    async fn run_once(&mut self, process: &mut Process) -> RunEnd {
        self.changed().await;
        let port = self.slot.sidecar.wanted_port(process.pid());
        let mut listening = pin!(wait_for_port(&port, &*self.world));
        let host = Arc::clone(self.slot.sidecar.host());
        let mut violated = pin!(until_violation(&self.watchdog, &host, process.pid()));
        let mut detecting = true;
        let mut late = self.world.sleep(LATE);
        let mut reported = false;
        loop {
            tokio::select! {
                biased;
                ending = process.wait() => return RunEnd::Ended(ending),
                grace = stop_requested(&mut self.stop) => return RunEnd::Stopped(process.stop(grace).await),
                violation = &mut violated => return RunEnd::Violated(violation),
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

    /// Ends all processes of the app, so that the next one does not run beside them.
    async fn clear_away(&self, process: &mut Process, violation: Option<&Violation>) -> ExitInfo {
        let Some(violation) = violation else { return process.kill_tree().await };
        let name = self.slot.sidecar.app_id();
        tracing::warn!(target: NOTICE, "{name} {violation}; stopping it");

        let grace = self.node.settings().grace;
        let deadline = Deadline::after(&*self.world, grace);
        if let Violation::Memory { .. } = violation {
            // The app still works, and if it exits at once on SIGTERM, it drops its calls.
            let sidecars = std::slice::from_ref(&self.slot.sidecar);
            self.node.finish_calls_to(sidecars, Deadline::after(&*self.world, grace / 2)).await;
        }
        process.stop_tree(deadline.remaining(self.world.mono()), IfStopped::Continue).await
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
            tokio::select! {
                () = self.world.sleep(pause) => {}
                _ = stop_requested(&mut self.stop) => return None,
            }

            let log = Arc::clone(&self.log);
            let world = Arc::clone(&self.world) as _;
            match Process::start(&self.command, &self.withheld, log, world) {
                Ok(process) => return Some(process),
                Err(failure) => {
                    tracing::error!(target: NOTICE, "{failure}");
                    note_restart(self.slot.sidecar.host(), format!("it ended with {ending}"));
                }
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
    /// The process still runs.
    Violated(Violation),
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
