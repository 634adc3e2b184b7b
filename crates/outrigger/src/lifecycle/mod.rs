//! Startup and graceful shutdown of a runtime: the order in which everything starts ([`start`]) and stops
//! ([`StartedRuntime::stop`]).
//!
//! ```text
//!   store open -> ports serve -> standby -> identities -> registry -> apps started -> app ports found -> ready
//!     -> first signal, shutdown request or the only app's end
//!       -> not ready -> block -> out of the directory -> intake stops -> calls under way end -> apps end -> ports close
//!         -> spans flushed -> out of the registry, store closed -> exit
//!   second signal, at any point: stop at once
//! ```
//!
//! The shutdown order matters: an app keeps its runtime until the app has exited, so that it can still save its work.
//! The steps are implemented in [`outrigger_node`].

pub(crate) mod app_environment;
mod app_watchdog;
mod banner;
pub(crate) mod pre_stop;
mod processes;
mod runtime_watchdog;
mod supervisor;

use crate::launch::Launch;
use outrigger_command::{
    Environment,
    client::Client,
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    running::{self, Announcement, Running, RunningApp, socket_name},
    signals::{SignalRequest, Signals},
    supervise,
};
use outrigger_kernel::{Deadline, Mono, TokioWorld, World, within};
use outrigger_node::{Node, Ports, Sidecar, command_socket};
use outrigger_platform as platform;
use outrigger_server::Shutdown;
use outrigger_settings::{node::DataLocation, ports::WhenTaken};
use outrigger_telemetry::logging::NOTICE;
use processes::{ProcessEvent, Processes};
use runtime_watchdog::RuntimeWatchdog;
use std::{future::pending, process::ExitCode, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// How long a step of the shutdown of a native sidecar may take after its app has exited.
const DRAIN_AFTER_APP_EXIT: Duration = Duration::from_secs(5);

/// The behaviour that differs between `run` and `sidecar`.
#[derive(Clone, Debug)]
pub(crate) struct RunOptions {
    /// The command line, for `list`.
    pub(crate) line: String,
    /// The environment variables of the process.
    pub(crate) environment: Environment,
    /// Whether to print the banner for an interactive user.
    pub(crate) banner: bool,
    /// Whether to print the output of Dapr's CLI.
    pub(crate) as_dapr: bool,
    /// Whether it stands in for `daprd`, for which a signal during the start is no failure.
    pub(crate) as_daprd: bool,
    /// Whether apps that end unexpectedly are started again.
    pub(crate) restart: bool,
    /// Whether the runtime notifies systemd. Otherwise its apps inherit the means to do that.
    pub(crate) notifies_systemd: bool,
    /// What to do when a port is taken.
    pub(crate) when_taken: WhenTaken,
}

/// Runs `launch` until shutdown.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn run(
    launch: Launch,
    options: RunOptions,
    world: Arc<TokioWorld>,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::install()?;
    supervise::reap_orphans_if_first(Arc::clone(&world) as _);
    let pre_stop = pre_stop::Listener::bind(&options.environment)?;
    let watchdog = RuntimeWatchdog::start(&options, Arc::clone(&world) as _)?;

    // A standby waits in its start for as long as all is well, so its stop is no failure.
    let may_stop_early = options.as_daprd || matches!(launch.node.data, DataLocation::Database(_));
    let mut runtime = tokio::select! {
        started = start(&launch, options, &world) => started?,
        signal = signals.end() => {
            return Ok(if may_stop_early { ExitCode::SUCCESS } else { signal.exit().into() });
        }
    };

    watchdog.started(&runtime.sidecars);

    let reason = tokio::select! {
        reason = runtime.until_shutdown(Some(&mut signals)) => reason,
        () = pre_stop.called() => {
            let reason = ShutdownReason::Signal(SignalRequest::Terminate);
            return Ok(runtime.stop_with_app(reason, Some(&mut signals)).await);
        }
    };
    watchdog.stopping();
    tokio::select! {
        code = runtime.stop(reason) => Ok(code),
        _ = signals.end() => {
            tracing::warn!(target: NOTICE, "stopped at once");
            Ok(Exit::Interrupted.into())
        }
    }
}

/// A running runtime.
pub(crate) struct StartedRuntime {
    node: Arc<Node>,
    sidecars: Vec<Arc<Sidecar>>,
    processes: Processes,
    options: RunOptions,
    world: Arc<TokioWorld>,
    /// Shutdown requests: the index of the app, and the kind of shutdown.
    shutdowns: mpsc::Receiver<(usize, Shutdown)>,
    /// The files by which commands find this runtime; removed when dropped.
    announcement: Option<(Announcement, Option<command_socket::Socket>)>,
}

/// Why a runtime shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownReason {
    /// A signal.
    Signal(SignalRequest),
    /// The shutdown API.
    Request(Shutdown),
    /// The apps have exited, with this code.
    Apps(u8),
    /// The store cannot write any more. The error has been logged.
    StoreFailed,
}

/// Starts `launch`; returns when the ports serve.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn start(
    launch: &Launch,
    options: RunOptions,
    world: &Arc<TokioWorld>,
) -> Result<StartedRuntime, Failure> {
    let began = world.mono();
    // Room for a simultaneous shutdown request from every app.
    let (shutdown_sender, shutdowns) = mpsc::channel(launch.apps.len() + 4);
    let on_shutdown = Arc::new(move |app_index, how| {
        tracing::info!(scope = "dapr.runtime", "Shutdown requested via API");
        // A second request while the first is under way changes nothing.
        let _ = shutdown_sender.try_send((app_index, how));
    });
    let environment = options.environment.clone();
    let namespaces = Vec::from_iter(launch.apps.iter().map(|app| &*app.settings.namespace));
    let node = Node::open_enrolled(
        &namespaces,
        launch.node.clone(),
        environment,
        Arc::clone(world) as _,
        on_shutdown,
    )
    .await?;
    node.check_names(launch.subject())?;
    node.open_store().await?;
    node.reserve_ports(launch.apps.iter().map(|app| &app.settings));

    let sidecars = tokio::select! {
        biased;
        // From then on the store refuses this process, so a start that waits for it would never end.
        failure = node.until_component_moves() => return Err(failure),
        sidecars = Box::pin(start_sidecars(&node, launch, options.when_taken)) => sidecars?,
    };

    let console = node.serve_console(options.banner)?;
    if options.banner {
        let console =
            console.as_ref().map(|(url, console)| banner::console(url, console, &**world));
        banner::show(&banner::head(launch, &sidecars, &node, console, &options));
    }
    node.notice(launch.notices.clone());
    node.print_notices();
    if options.as_dapr {
        banner::as_dapr(launch, &sidecars);
    }

    let processes = Processes::start(launch, &node, &sidecars, &options, world)?;
    let mut ready_line = if options.as_dapr { banner::dapr_ready_line(launch) } else { None };
    if sidecars.iter().all(|sidecar| sidecar.finds_port()) {
        // Print it before the app's first line. If an app has a configured port, the line waits until it listens.
        if let Some(line) = ready_line.take() {
            dapr_output::print(Mark::Success, line);
        }
    }

    let announcement =
        announce(launch, &sidecars, &options, &node, console.map(|(url, _)| url), world);
    node.watch_resources();
    sidecars.iter().for_each(|sidecar| sidecar.started());
    // With a run file, Dapr's CLI writes the runtime's log to files.
    let prints_dapr_log = options.as_dapr && launch.run_file.is_none();
    let output = ReadyOutput { has_banner: options.banner, prints_dapr_log, ready_line };
    let ready = report_when_ready(sidecars.clone(), output, Arc::clone(world), began);
    drop(world.spawn("readiness", Box::pin(ready)));
    let world = Arc::clone(world);
    Ok(StartedRuntime { node, sidecars, processes, options, world, shutdowns, announcement })
}

/// Adds the apps of `launch` to `node`, and registers them.
async fn start_sidecars(
    node: &Arc<Node>,
    launch: &Launch,
    when_taken: WhenTaken,
) -> Result<Vec<Arc<Sidecar>>, Failure> {
    let mut sidecars = Vec::with_capacity(launch.apps.len());
    for app in &launch.apps {
        sidecars.push(node.add_app(app.settings.clone(), when_taken).await?);
    }
    let held_port = node.stand_by().await;
    node.watch_store();
    node.start_identities(when_taken).await?;
    drop(held_port);
    node.register_with_consul()?;
    node.join_registry().await;
    Ok(sidecars)
}

/// What is printed when the apps are ready.
struct ReadyOutput {
    has_banner: bool,
    /// Whether lines of Dapr's log go to standard output too.
    prints_dapr_log: bool,
    /// The last line of Dapr's CLI, unless it has been printed.
    ready_line: Option<&'static str>,
}

/// Reports readiness. Waits only for apps with a configured port, since the others may never listen.
async fn report_when_ready(
    sidecars: Vec<Arc<Sidecar>>,
    output: ReadyOutput,
    world: Arc<TokioWorld>,
    began: Mono,
) {
    for sidecar in &sidecars {
        sidecar.until_ready().await;
        let millis = world.mono().since(began).as_millis();
        let running = format!("dapr initialized. Status: Running. Init Elapsed {millis}ms");
        tracing::info!(scope = "dapr.runtime", app_id = sidecar.app_id(), "{running}");
        // Scripts wait for these two lines of Dapr's log on standard output.
        if output.prints_dapr_log {
            if let Some(port) = sidecar.app_port() {
                dapr_output::print(Mark::Info, &format!("application discovered on port {port}"));
            }
            dapr_output::print(Mark::Info, &running);
        }
    }

    if let Some(line) = output.ready_line {
        dapr_output::print(Mark::Success, line);
    }
    if output.has_banner {
        banner::show(&banner::ready(world.mono().since(began)));
    }
}

impl StartedRuntime {
    /// The ports of the first app.
    pub(crate) fn ports(&self) -> &Ports {
        self.sidecars[0].ports()
    }

    /// Serves until there is a reason to shut down. Without `signals`, signals are not handled.
    pub(crate) async fn until_shutdown(
        &mut self,
        mut signals: Option<&mut Signals>,
    ) -> ShutdownReason {
        loop {
            let signal = async {
                match &mut signals {
                    Some(signals) => signals.next().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                received = signal => match received {
                    SignalRequest::Reload => self.node.reload_now(),
                    SignalRequest::Interrupt | SignalRequest::Terminate => return ShutdownReason::Signal(received),
                },
                why = self.node.until_namespace_changes() => {
                    tracing::error!(target: NOTICE, "{}", Failure::from(why));
                    return ShutdownReason::StoreFailed;
                }
                failure = self.node.until_component_moves() => {
                    tracing::error!(target: NOTICE, "{failure}");
                    return ShutdownReason::StoreFailed;
                }
                reason = self.node.until_store_fails() => {
                    tracing::error!(target: NOTICE, "{}", store_failed(&self.node, &reason));
                    return ShutdownReason::StoreFailed;
                }
                Some((app_index, how)) = self.shutdowns.recv() => {
                    if how == Shutdown::Force || !self.processes.end_one(app_index, &self.node, &self.world) {
                        return ShutdownReason::Request(how);
                    }
                }
                event = self.processes.next() => match event {
                    ProcessEvent::AllEnded(code) => return ShutdownReason::Apps(code),
                    ProcessEvent::Changed => {
                        if let Some((announcement, _)) = &self.announcement {
                            announcement.update(|running| self.processes.describe(&mut running.apps));
                        }
                    }
                },
            }
        }
    }

    /// Shuts down gracefully; returns the exit code of the process.
    pub(crate) async fn stop(self, reason: ShutdownReason) -> ExitCode {
        self.stop_with_app(reason, None).await
    }

    /// The same. With `app_exit`, the API stays open until a signal says that the app has exited.
    async fn stop_with_app(
        mut self,
        reason: ShutdownReason,
        app_exit: Option<&mut Signals>,
    ) -> ExitCode {
        if reason == ShutdownReason::Request(Shutdown::Force) {
            self.world.sleep(Duration::from_millis(100)).await;
            return Exit::Failed.into();
        }
        if self.options.banner && matches!(reason, ShutdownReason::Signal(_)) {
            banner::show("\n  shutting down gracefully; a second signal stops at once\n");
        }

        let code = match reason {
            ShutdownReason::Apps(code) => Exit::App(code),
            ShutdownReason::StoreFailed => Exit::StoreFailed,
            // A clean stop keeps the exit code of an app that failed earlier.
            ShutdownReason::Signal(_) | ShutdownReason::Request(_) => {
                Exit::App(self.processes.failed())
            }
        };

        let settings = self.node.settings().clone();
        if let (Some(block), ShutdownReason::Signal(_)) = (settings.block, reason) {
            tracing::info!(
                scope = "dapr.runtime",
                "Blocking graceful shutdown for {block:?} or until app reports unhealthy..."
            );
            let why = if self.node.block(block).await {
                "Block shutdown period expired"
            } else {
                "App reported unhealthy"
            };
            tracing::info!(scope = "dapr.runtime", "{why}, entering shutdown...");
        }
        self.node.leave();

        // After a store failure, exit quickly: the other processes that share the store take over the work.
        let has_store_failed = reason == ShutdownReason::StoreFailed;
        let grace = if has_store_failed { Duration::from_secs(1) } else { settings.grace };
        let world = Arc::clone(&self.world);
        let deadline = Deadline::after(&*world, grace);
        let left_or_ms =
            |ms_min| deadline.remaining(world.mono()).max(Duration::from_millis(ms_min));
        let step_max = if app_exit.is_some() { DRAIN_AFTER_APP_EXIT } else { Duration::MAX };

        if let Some(signals) = app_exit {
            drain_until_app_exits(&self.node, &*world, deadline, signals).await;
        } else if !has_store_failed {
            // Apps that have exited finish nothing, so their work moves to other instances at once.
            let has_exited = matches!(reason, ShutdownReason::Apps(_));
            let soon = Deadline::after(&*world, Duration::from_secs(1)).earliest(deadline);
            self.node.stop_intake(if has_exited { soon } else { deadline }).await;
            // Calls finish first, since an app that exits at once on SIGTERM would drop them. They get only half of the
            // remaining time, so that a stuck call does not prevent a graceful shutdown.
            self.node.finish_calls(Deadline::after(&*world, left_or_ms(0) / 2)).await;
        }

        self.processes.stop(left_or_ms(500)).await;
        self.node.stop_serving(Deadline::after(&*world, left_or_ms(3_000).min(step_max))).await;
        self.node
            .finish_publishing(Deadline::after(&*world, left_or_ms(1_000).min(step_max)))
            .await;
        self.node.flush_spans(left_or_ms(1_000).min(step_max)).await;

        // Not shortened: its brokers may have events in flight at other instances that are draining too.
        self.node.close_store(left_or_ms(1_000)).await;
        drop(self.announcement.take());
        if has_store_failed {
            return code.into();
        }
        if self.options.as_dapr {
            self.processes.print_exited();
        }

        let unfinished = world.end(Duration::from_secs(2)).await;
        if !unfinished.is_empty() {
            tracing::debug!(tasks = unfinished.join(", "), "shut down with unfinished tasks");
        }
        tracing::info!(scope = "dapr.runtime", "Daprd shutdown gracefully");
        code.into()
    }
}

/// Drains until `deadline`, and returns only after the signal that the app has exited.
async fn drain_until_app_exits(
    node: &Node,
    world: &dyn World,
    deadline: Deadline,
    signals: &mut Signals,
) {
    let mut drain = Box::pin(async {
        node.stop_intake(deadline).await;
        node.finish_calls(deadline).await;
    });
    tokio::select! {
        () = &mut drain => {
            signals.end().await;
            return;
        }
        _ = signals.end() => {}
    }

    // The deadline may be an hour away, and what still waits for the app will never finish.
    let soon = Deadline::after(world, DRAIN_AFTER_APP_EXIT);
    if within(world, soon, drain).await.is_err() {
        node.stop_intake(soon).await;
    }
}

/// The error to report when the store has failed permanently.
fn store_failed(node: &Node, reason: &str) -> Failure {
    let what = "the store has failed: nothing can be acknowledged any more, so this runtime ends";
    let failure = Failure::new("OUTR-0029", Exit::StoreFailed, what);
    let failure = match &node.settings().data {
        DataLocation::Folder(folder) => failure.at(format!("--data-dir {}", folder.display())),
        DataLocation::Host(host) => failure.at(format!("--store {host}")),
        DataLocation::Database(_) => failure.at("--store postgres://..."),
        DataLocation::Memory => failure,
    };

    let failure = failure.why(reason);
    if matches!(node.settings().data, DataLocation::Host(_)) {
        return failure.help("start this runtime again: it then goes on from what the store has");
    }
    if matches!(node.settings().data, DataLocation::Database(_)) {
        return failure.help("start this runtime again: it holds the database, or waits as a standby if another does");
    }
    failure
        .help("everything that was acknowledged is in the folder, unless that is gone; writes in flight may or may not be there")
        .help("check the disk and its free space, then start again")
}

/// Makes this runtime discoverable by commands. If that fails, the runtime runs anyway.
fn announce(
    launch: &Launch,
    sidecars: &[Arc<Sidecar>],
    options: &RunOptions,
    node: &Arc<Node>,
    console: Option<String>,
    world: &Arc<TokioWorld>,
) -> Option<(Announcement, Option<command_socket::Socket>)> {
    let pid = i32::try_from(std::process::id()).ok()?;
    let apps = launch.apps.iter().zip(sidecars).map(|(app, sidecar)| RunningApp {
        app_id: app.settings.id.clone(),
        namespace: Some(app.settings.namespace.clone()),
        http_port: sidecar.ports().http,
        grpc_port: sidecar.ports().grpc,
        http_socket: app.settings.ports.sockets.as_ref().and_then(|folder| {
            folder.join(socket_name(&app.settings.id, "http")).canonicalize().ok()
        }),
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
        started: platform::started(pid)?,
        since: world.wall().0 / 1000,
        command: options.line.clone(),
        run_file: launch.run_file.clone(),
        // Commands read it in other working directories.
        data_dir: match &launch.node.data {
            DataLocation::Folder(folder) => std::path::absolute(folder).ok(),
            DataLocation::Memory | DataLocation::Host(_) | DataLocation::Database(_) => None,
        },
        apps: apps.collect(),
        console,
    };

    let folder = running::folder(&options.environment);
    let announcement = Announcement::write(&folder, running)
        .inspect_err(|error| tracing::debug!(%error, folder = %folder.display(), "this runtime will not be listed"))
        .ok()?;
    let socket = command_socket::open(command_socket::socket(&folder, pid), node)
        .inspect_err(|error| tracing::debug!(%error, "no socket for `topic tail`"));
    Some((announcement, socket.ok()))
}

/// Waits until the runtime at `port` is ready, for `daprd --wait`.
///
/// # Errors
/// When it is not ready within a minute.
pub(crate) async fn wait_until_ready(
    port: u16,
    world: Arc<TokioWorld>,
) -> Result<ExitCode, Failure> {
    let minute = Duration::from_secs(60);
    let client = Client::new(port, None, minute, Arc::clone(&world) as _);
    let ready = async {
        while !client.is_ready().await {
            world.sleep(Duration::from_millis(50)).await;
        }
    };
    match within(&*world, Deadline::after(&*world, minute), ready).await {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(_) => {
            let what = format!("the runtime at port {port} is not ready");
            Err(Failure::new("OUTR-0023", Exit::Timeout, what))
        }
    }
}
