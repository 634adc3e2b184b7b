//! The processes of the apps: one supervisor task each.

use super::{
    Options,
    app_environment::{log, prefix, with_environment},
};
use crate::{
    dapr_output::{self, Mark},
    failure::Failure,
    launch::Launch,
    logging::NOTICE,
    node::{Node, Sidecar},
    running::RunningApp,
    supervise::{AppPort, Command, Ending, LogForwarder, Process, wait_for_port},
};
use futures_util::future::join_all;
use outrigger_kernel::{TokioWorld, World};
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, watch};

/// Pauses before an app is started again.
const RESTART_MIN: Duration = Duration::from_millis(100);
const RESTART_MAX: Duration = Duration::from_secs(5);
/// An app that ran this long has recovered: its next restart is quick again.
const RECOVERED: Duration = Duration::from_secs(10);

/// An app that has not begun to listen after this time is waited for aloud.
const LATE: Duration = Duration::from_secs(2);

/// What happened to the apps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A process id or a port is another one.
    Changed,
    /// Every app that we started has ended; the code of the first that failed, or 0.
    AllEnded(u8),
}

enum SupervisorEvent {
    Changed,
    /// An app has ended; `None` for one that was asked to.
    Ended(Option<Ending>),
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

/// One app: the runtime beside it, and its process where that is ours.
#[derive(Clone)]
struct AppSlot {
    sidecar: Arc<Sidecar>,
    has_process: bool,
    pid: Arc<AtomicI32>,
    /// The end of a process that is not started again.
    end: Arc<watch::Sender<Option<End>>>,
    /// How long it may take to end, once it is to.
    stop: Arc<watch::Sender<Option<Duration>>>,
    /// Whether the runtime beside it has ended, too.
    gone: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
struct End {
    code: u8,
    asked: bool,
}

impl AppSlot {
    /// Asks its process to end, and waits until it has; after `grace` it is ended.
    async fn stop(&self, grace: Duration) {
        self.stop.send_replace(Some(grace));
        if self.has_process {
            // The sender is ours, so waiting ends only with the value.
            drop(self.end.subscribe().wait_for(Option::is_some).await.map(drop));
        }
    }

    fn say_exited(&self) {
        let asked = self.end.borrow().is_some_and(|end| end.asked);
        dapr_output::exited(!asked);
    }
}

impl Processes {
    /// Starts every app that has a command, and looks for those that have none.
    pub(super) fn start(
        launch: &Launch,
        sidecars: &[Arc<Sidecar>],
        options: &Options,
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
            let process = Process::start(&command, Arc::clone(&log), Arc::clone(world) as _)?;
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

    /// The next event. Cancel-safe. Never ends when no app is ours.
    pub(super) async fn next(&mut self) -> Event {
        loop {
            match self.receiver.recv().await {
                Some(SupervisorEvent::Changed) => return Event::Changed,
                Some(SupervisorEvent::Ended(ending)) => {
                    self.ended += 1;
                    if self.code == 0 {
                        self.code = ending.map_or(0, Ending::exit_code);
                    }
                    // One that was stopped leaves those to go on that are started elsewhere.
                    let all_ours = self.slots.iter().all(|slot| slot.has_process);
                    if self.ended == self.started && (ending.is_some() || all_ours) {
                        return Event::AllEnded(self.code);
                    }
                    return Event::Changed;
                }
                None => std::future::pending().await,
            }
        }
    }

    /// The code of the first app that failed by itself; 0 for none.
    pub(super) fn failed(&self) -> u8 {
        self.code
    }

    /// Asks all apps to end and waits until they have; after `grace` they are ended.
    pub(super) async fn stop(&self, grace: Duration) {
        join_all(self.slots.iter().map(|slot| slot.stop(grace))).await;
    }

    /// Ends the app at `index` and the runtime beside it, while the others go on. `false` when it is the last one.
    pub(super) fn end_one(&self, index: usize, node: &Arc<Node>, world: &Arc<TokioWorld>) -> bool {
        let others = self.slots.iter().enumerate().filter(|(other, _)| *other != index);
        if others.clone().all(|(_, slot)| slot.stop.borrow().is_some()) {
            return false;
        }
        let Some(slot) = self.slots.get(index).cloned() else { return true };
        let (node, sender, as_dapr) = (Arc::clone(node), self.sender.clone(), self.as_dapr);
        let end = async move {
            node.end_app(&slot.sidecar, |grace| slot.stop(grace)).await;
            slot.gone.store(true, Ordering::Release);
            if as_dapr {
                slot.say_exited();
            }
            // The runtime may be stopping already.
            drop(sender.send(SupervisorEvent::Changed).await);
        };
        drop(world.spawn("app end", Box::pin(end)));
        true
    }

    /// Says of every app that it has ended, as Dapr does.
    pub(super) fn say_exited(&self) {
        let left = self.slots.iter().filter(|slot| !slot.gone.load(Ordering::Acquire));
        left.for_each(AppSlot::say_exited);
    }

    /// Writes process ids and ports into what others see.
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
        let mut pause = RESTART_MIN;
        loop {
            let began = self.world.mono();
            let ending = match self.run_once(&mut process).await {
                RunEnd::Ended(ending) => ending,
                RunEnd::Stopped(ending) => return self.end(ending, true).await,
            };
            self.slot.sidecar.detach();
            self.slot.pid.store(0, Ordering::Release);
            if !self.restart {
                self.report_exit(ending);
                return self.end(ending, false).await;
            }
            if self.world.mono().since(began) > RECOVERED {
                pause = RESTART_MIN;
            }
            process = match self.start_again(ending, &mut pause).await {
                Some(process) => process,
                None => return self.end(ending, true).await,
            };
            self.slot.pid.store(process.pid(), Ordering::Release);
        }
    }

    /// From start to end: finds the port meanwhile.
    async fn run_once(&mut self, process: &mut Process) -> RunEnd {
        self.changed().await;
        let port = self.slot.sidecar.wanted_port(process.pid());
        let mut found = pin!(wait_for_port(&port, &*self.world));
        let mut looking = true;
        let mut late = self.world.sleep(LATE);
        let mut reported = false;
        loop {
            tokio::select! {
                biased;
                ending = process.wait() => return RunEnd::Ended(ending),
                grace = stop_asked(&mut self.stop) => return RunEnd::Stopped(process.stop(grace).await),
                () = &mut late, if looking && !reported => {
                    reported = true;
                    if let AppPort::Known { host, port } = &port {
                        let name = self.slot.sidecar.app_id();
                        tracing::info!(target: NOTICE, "waiting for {name} to listen on {host}:{port}");
                    }
                }
                port = &mut found, if looking => {
                    looking = false;
                    self.slot.sidecar.attach(port);
                    self.changed().await;
                }
            }
        }
    }

    async fn start_again(&mut self, ending: Ending, pause: &mut Duration) -> Option<Process> {
        loop {
            let name = self.slot.sidecar.app_id();
            tracing::warn!(target: NOTICE, "{name} ended with {ending}; starting it again in {pause:?}");
            tokio::select! {
                () = self.world.sleep(*pause) => {}
                _ = stop_asked(&mut self.stop) => return None,
            }
            *pause = (*pause * 2).min(RESTART_MAX);
            let (log, world) = (Arc::clone(&self.log), Arc::clone(&self.world) as _);
            match Process::start(&self.command, log, world) {
                Ok(process) => return Some(process),
                Err(failure) => tracing::error!(target: NOTICE, "{failure}"),
            }
        }
    }

    fn report_exit(&self, ending: Ending) {
        let app_id = self.slot.sidecar.app_id();
        match (ending.is_success(), self.as_dapr) {
            (true, true) => dapr_output::say(Mark::Success, "Exited App successfully"),
            (true, false) => {}
            (false, true) => {
                let message =
                    format!("The App process exited with error code: {}", ending.exit_code());
                dapr_output::say(Mark::Failure, &message);
            }
            (false, false) => tracing::warn!(target: NOTICE, "{app_id} ended with {ending}"),
        }
    }

    async fn changed(&self) {
        // The runtime may be stopping already.
        drop(self.sender.send(SupervisorEvent::Changed).await);
    }

    async fn end(self, ending: Ending, asked: bool) {
        self.slot.pid.store(0, Ordering::Release);
        self.slot.end.send_replace(Some(End { code: ending.exit_code(), asked }));
        drop(self.sender.send(SupervisorEvent::Ended((!asked).then_some(ending))).await);
    }
}

enum RunEnd {
    Ended(Ending),
    Stopped(Ending),
}

/// The grace given, once the apps are to stop. Cancel-safe.
async fn stop_asked(stop: &mut watch::Receiver<Option<Duration>>) -> Duration {
    loop {
        if let Some(grace) = *stop.borrow_and_update() {
            return grace;
        }
        if stop.changed().await.is_err() {
            // The runtime is gone without a word: a crash of ours.
            return Duration::ZERO;
        }
    }
}

/// What tools of Dapr's CLI look for in the metadata.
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
