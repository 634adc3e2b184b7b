//! Startup and graceful shutdown of a runtime: the order in which everything starts ([`start`]) and stops
//! ([`Runtime::stop`]).
//!
//! ```text
//!   store open -> ports serve -> identities -> registry -> apps started -> app ports found -> ready
//!     -> first signal, shutdown request or the only app's end
//!       -> not ready, out of the directory -> block -> intake stops -> calls under way end -> apps end -> ports close
//!         -> spans flushed -> out of the registry, store closed -> exit
//!   second signal, at any point: stop at once
//! ```
//!
//! The order of the end is the point: an app keeps its runtime until it has ended itself, so that it can still save what it was
//! doing. What each step does stands in [`crate::node`].

mod app_environment;
mod banner;
mod processes;
pub(crate) mod signals;

use crate::{
    client::Client,
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    launch::Launch,
    logging::NOTICE,
    node::{Node, Ports, Sidecar},
    ports::WhenTaken,
    procfs,
    running::{self, Announcement, Running, RunningApp},
    settings::{Environment, node::DataPlace},
    supervise, topic_tail,
};
use outrigger_api::Shutdown;
use outrigger_kernel::{Deadline, Mono, TokioWorld, World, within};
use processes::{Event, Processes};
use signals::{SignalRequest, Signals};
use std::{future::pending, process::ExitCode, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// How a runtime behaves towards its user: what differs between `run` and `sidecar`.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The command line, for `list`.
    pub(crate) line: String,
    /// The variables of the process.
    pub(crate) environment: Environment,
    /// Whether there is a person to show a screen to.
    pub(crate) banner: bool,
    /// Whether tools of Dapr's CLI read the output.
    pub(crate) as_dapr: bool,
    /// Whether apps that end unexpectedly are started again.
    pub(crate) restart: bool,
    /// What to do when a port is taken.
    pub(crate) when_taken: WhenTaken,
}

/// Runs `launch` to its end.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn run(
    launch: Launch,
    options: Options,
    world: Arc<TokioWorld>,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::install()?;
    if std::process::id() == 1 {
        let own = Arc::clone(&world);
        let orphans = async move { supervise::wait_for_orphans(&*own).await };
        drop(world.spawn("orphans", Box::pin(orphans)));
    }
    let mut runtime = tokio::select! {
        started = start(&launch, options, &world) => started?,
        asked = signals.end() => return Ok(asked.exit().into()),
    };
    let reason = runtime.until_shutdown(Some(&mut signals)).await;
    tokio::select! {
        code = runtime.stop(reason) => Ok(code),
        _ = signals.end() => {
            tracing::warn!(target: NOTICE, "stopped at once");
            Ok(Exit::Interrupted.into())
        }
    }
}

/// A running runtime.
pub(crate) struct Runtime {
    node: Arc<Node>,
    sidecars: Vec<Arc<Sidecar>>,
    processes: Processes,
    options: Options,
    world: Arc<TokioWorld>,
    /// Which app asked for the end, and how.
    shutdowns: mpsc::Receiver<(usize, Shutdown)>,
    /// The files by which commands find it; removed when dropped.
    announcement: Option<(Announcement, Option<topic_tail::Socket>)>,
}

/// Why a runtime ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A signal.
    Signal(SignalRequest),
    /// The shutdown API.
    Request(Shutdown),
    /// The apps have ended, with this code.
    Apps(u8),
    /// The store cannot write any more, which was reported.
    StoreFailed,
}

/// Starts `launch`; returns when the ports serve.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn start(
    launch: &Launch,
    options: Options,
    world: &Arc<TokioWorld>,
) -> Result<Runtime, Failure> {
    let began = world.mono();
    // Each app may be asked to end at once.
    let (ask, shutdowns) = mpsc::channel(launch.apps.len() + 4);
    let on_shutdown = Arc::new(move |app, how| {
        tracing::info!(scope = "dapr.runtime", "Shutdown requested via API");
        // A second request while the first is under way changes nothing.
        let _ = ask.try_send((app, how));
    });
    let environment = options.environment.clone();
    let node = Node::open(launch.node.clone(), environment, Arc::clone(world) as _, on_shutdown);
    node.open_store().await?;
    node.reserve_ports(launch.apps.iter().map(|app| &app.settings));
    let mut sidecars = Vec::with_capacity(launch.apps.len());
    for app in &launch.apps {
        sidecars.push(node.add_app(app.settings.clone(), options.when_taken).await?);
    }
    node.start_identities(options.when_taken).await?;
    node.join_registry().await;
    if options.banner {
        banner::show(&banner::head(launch, &sidecars, &node, &options));
    }
    node.notice(launch.notices.clone());
    if launch.run_file.is_some() {
        node.notice_unused_resources();
    }
    node.print_notices();
    if options.as_dapr {
        banner::as_dapr(launch, &sidecars);
    }
    let processes = Processes::start(launch, &sidecars, &options, world)?;
    let mut up = banner::up_as_dapr(launch).filter(|_| options.as_dapr);
    if sidecars.iter().all(|sidecar| sidecar.finds_port()) {
        // Before the app's first line; one that named its port has to listen first.
        up.take().into_iter().for_each(|line| dapr_output::say(Mark::Success, line));
    }
    let announcement = announce(launch, &sidecars, &options, &node, world);
    node.watch_resources();
    sidecars.iter().for_each(|sidecar| sidecar.started());
    let ready = report_when_ready(sidecars.clone(), options.banner, up, Arc::clone(world), began);
    drop(world.spawn("readiness", Box::pin(ready)));
    let world = Arc::clone(world);
    Ok(Runtime { node, sidecars, processes, options, world, shutdowns, announcement })
}

/// Apps that never listen do not keep the others waiting: only ports that were named are waited for.
async fn report_when_ready(
    sidecars: Vec<Arc<Sidecar>>,
    banner: bool,
    up: Option<&'static str>,
    world: Arc<TokioWorld>,
    began: Mono,
) {
    for sidecar in &sidecars {
        sidecar.until_ready().await;
        tracing::info!(
            scope = "dapr.runtime",
            app_id = sidecar.app_id(),
            "dapr initialized. Status: Running. Init Elapsed {}ms",
            world.mono().since(began).as_millis()
        );
    }
    up.into_iter().for_each(|line| dapr_output::say(Mark::Success, line));
    if banner {
        banner::show(&banner::ready(world.mono().since(began)));
    }
}

impl Runtime {
    /// The ports of the first app.
    pub(crate) fn ports(&self) -> &Ports {
        self.sidecars[0].ports()
    }

    /// Serves until there is a reason to end; without `signals` none of these is one.
    pub(crate) async fn until_shutdown(&mut self, mut signals: Option<&mut Signals>) -> Reason {
        loop {
            let signal = async {
                match &mut signals {
                    Some(signals) => signals.next().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                asked = signal => match asked {
                    SignalRequest::Reload => self.node.reload_now(),
                    SignalRequest::Interrupt | SignalRequest::Terminate => return Reason::Signal(asked),
                },
                reason = self.node.until_store_fails() => {
                    tracing::error!(target: NOTICE, "{}", store_failed(&self.node, &reason));
                    return Reason::StoreFailed;
                }
                Some((app, how)) = self.shutdowns.recv() => {
                    if how == Shutdown::Force || !self.processes.end_one(app, &self.node, &self.world) {
                        return Reason::Request(how);
                    }
                }
                event = self.processes.next() => match event {
                    Event::AllEnded(code) => return Reason::Apps(code),
                    Event::Changed => {
                        if let Some((announcement, _)) = &self.announcement {
                            announcement.update(|running| self.processes.describe(&mut running.apps));
                        }
                    }
                },
            }
        }
    }

    /// Ends in order; answers the exit code of the process.
    pub(crate) async fn stop(mut self, reason: Reason) -> ExitCode {
        if reason == Reason::Request(Shutdown::Force) {
            self.world.sleep(Duration::from_millis(100)).await;
            return Exit::Failed.into();
        }
        if self.options.banner && matches!(reason, Reason::Signal(_)) {
            banner::show("\n  stopping in order; once more stops at once\n");
        }
        let code = match reason {
            Reason::Apps(code) => Exit::App(code),
            Reason::StoreFailed => Exit::StoreFailed,
            // An app that had failed by itself before is not made good by a clean stop.
            Reason::Signal(_) | Reason::Request(_) => Exit::App(self.processes.failed()),
        };
        let settings = self.node.settings().clone();
        self.node.leave();
        if let (Some(block), Reason::Signal(_)) = (settings.block, reason) {
            tracing::info!(
                scope = "dapr.runtime",
                "Blocking graceful shutdown for {block:?} or until app reports unhealthy..."
            );
            self.node.block(block).await;
            tracing::info!(
                scope = "dapr.runtime",
                "Block shutdown expired or app unhealthy, entering shutdown..."
            );
        }
        // Others that share a store that failed go on at once; what is under way here is theirs to answer.
        let failed = reason == Reason::StoreFailed;
        let grace = if failed { Duration::from_secs(1) } else { settings.grace };
        let world = Arc::clone(&self.world);
        let deadline = Deadline::after(&*world, grace);
        let left = |least| deadline.remaining(world.mono()).max(Duration::from_millis(least));
        if !failed {
            self.node.stop_intake(deadline).await;
            // An app that ends as soon as it is asked to would take with it what it has not answered yet. One that never
            // finishes a call is not waited for until it is too late to end in order.
            self.node.finish_calls(Deadline::after(&*world, left(0) / 2)).await;
        }
        self.processes.stop(left(500)).await;
        self.node.stop_serving().await;
        self.node.flush_spans(left(1_000)).await;
        self.node.close_store(left(1_000)).await;
        drop(self.announcement.take());
        if failed {
            return code.into();
        }
        if self.options.as_dapr {
            self.processes.say_exited();
        }
        let unfinished = world.end(Duration::from_secs(2)).await;
        if !unfinished.is_empty() {
            tracing::debug!(tasks = unfinished.join(", "), "ended with work under way");
        }
        tracing::info!(scope = "dapr.runtime", "Daprd shutdown gracefully");
        code.into()
    }
}

/// What to tell when the store has stopped for good.
fn store_failed(node: &Node, reason: &str) -> Failure {
    let what = "the store has failed: nothing can be acknowledged any more, so this runtime ends";
    let failure = Failure::new("OUTR-0029", Exit::StoreFailed, what);
    let failure = match &node.settings().data {
        DataPlace::Folder(folder) => failure.at(format!("--data-dir {}", folder.display())),
        DataPlace::Host(host) => failure.at(format!("--store {host}")),
        DataPlace::Database(_) => failure.at("--store postgres://..."),
        DataPlace::Memory => failure,
    };
    failure
        .why(reason)
        .help("everything that was acknowledged is on the disk; what was under way may be or not be there")
        .help("check the disk and its room, then start again")
}

/// Lets commands find this runtime. Where that cannot be, it runs all the same.
fn announce(
    launch: &Launch,
    sidecars: &[Arc<Sidecar>],
    options: &Options,
    node: &Arc<Node>,
    world: &Arc<TokioWorld>,
) -> Option<(Announcement, Option<topic_tail::Socket>)> {
    let pid = i32::try_from(std::process::id()).ok()?;
    let apps = launch.apps.iter().zip(sidecars).map(|(app, sidecar)| RunningApp {
        app_id: app.settings.id.clone(),
        http_port: sidecar.ports().http,
        grpc_port: sidecar.ports().grpc,
        metrics_port: sidecar.ports().metrics.unwrap_or_default(),
        app_port: app.settings.channel.as_ref().and_then(|app| app.port).unwrap_or_default(),
        app_pid: 0,
        app_ended: None,
        stopped: false,
        command: app.command.as_ref().map(|command| command.line.join(" ")).unwrap_or_default(),
        resources: app
            .settings
            .resources
            .iter()
            .filter_map(|path| path.canonicalize().ok())
            .collect(),
    });
    let running = Running {
        pid,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started: procfs::started(pid)?,
        since: world.wall().0 / 1000,
        command: options.line.clone(),
        run_file: launch.run_file.clone(),
        data_dir: match &launch.node.data {
            DataPlace::Folder(folder) => Some(folder.clone()),
            DataPlace::Memory | DataPlace::Host(_) | DataPlace::Database(_) => None,
        },
        apps: apps.collect(),
    };
    let folder = running::folder(&options.environment);
    let announcement = Announcement::write(&folder, running)
        .inspect_err(|error| tracing::debug!(%error, folder = %folder.display(), "this runtime will not be listed"))
        .ok()?;
    let socket = topic_tail::open(topic_tail::socket(&folder, pid), node)
        .inspect_err(|error| tracing::debug!(%error, "no socket for `topic tail`"));
    Some((announcement, socket.ok()))
}

/// Waits until the runtime at `port` is ready; what `daprd --wait` does.
///
/// # Errors
/// When it is not ready within a minute.
pub(crate) async fn wait_until_ready(
    port: u16,
    world: Arc<TokioWorld>,
) -> Result<ExitCode, Failure> {
    let minute = Duration::from_secs(60);
    let client = Client::new(port, None, minute, Arc::clone(&world) as _);
    let asked = async {
        while !client.is_ready().await {
            world.sleep(Duration::from_millis(50)).await;
        }
    };
    match within(&*world, Deadline::after(&*world, minute), asked).await {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(_) => {
            let what = format!("the runtime at port {port} is not ready");
            Err(Failure::new("OUTR-0023", Exit::Timeout, what))
        }
    }
}
