//! The test runtime: its start and its end.
//!
//! | file | what |
//! |---|---|
//! | `world.rs`, `clock.rs`, `finish.rs` | the clock that jumps; when it does |
//! | `app.rs`, `launch.rs`, `supervisor.rs` | an app behind its proxies; its start; its process |
//! | `proxy.rs`, `message.rs`, `describe.rs` | passing requests on, and telling what they are |
//! | `journal.rs` | the record of interactions, and which get a fault |
//! | `stubs.rs`, `external.rs` | what responds in place of apps and external systems |
//! | `routes.rs`, `error.rs`, `work.rs` | the test routes; what they read from the node |

mod app;
mod clock;
mod describe;
mod error;
mod external;
mod finish;
mod journal;
mod launch;
mod message;
mod proxy;
mod routes;
mod stubs;
mod supervisor;
mod work;
mod world;

use crate::{NOT_READY, messages::Ready, orphans::Orphans, surroundings::Surroundings};
use app::{App, Stage};
use clock::WaitLimits;
use external::Externals;
use futures_util::future::try_join_all;
use journal::Journal;
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
    output,
    supervise::Command,
};
use outrigger_gateway::Gateway;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use outrigger_node::{Node, check::Subject};
use outrigger_resources::{json::Json, spellings};
use outrigger_settings::{
    Layers, Origin,
    app::AppSettings,
    node::{ComponentsMode, NodeSettings},
    row,
};
use parking_lot::Mutex;
use std::{net::Ipv4Addr, sync::Arc, time::Duration};
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use world::TestWorld;

/// How long the start waits for the runtime's own first work. Apps that are always busy do not fail it.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);

/// The options that `test-runtime` and `simulate` share.
#[derive(Clone, Debug, clap::Args)]
pub struct SandboxArgs {
    /// Replace this app with a stub, or add it as one.
    #[arg(long = "stub", value_name = "APP", value_delimiter = ',')]
    pub(crate) stubs: Vec<String>,
    /// Really call this endpoint, binding or host, with all else on that host. For a circuit breaker, rate limit or cache: turn it on.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) real: Vec<String>,
    /// How long anything may hang: the start of an app, a handler or a command.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds_or_span)]
    pub(crate) timeout: Duration,
    /// For `workflow check`: never call the apps, and give their workers nothing but replays.
    #[arg(long, hide = true)]
    pub(crate) replay_only: bool,
}

/// Reads the value of a flag such as `--timeout`.
///
/// # Errors
/// If it is neither a duration nor a number of seconds.
pub fn seconds_or_span(text: &str) -> Result<Duration, spellings::Misspelt> {
    match text.trim().parse::<f64>() {
        Ok(seconds) => spellings::duration(&format!("{seconds:.3}s")),
        Err(_) => spellings::duration(text),
    }
}

/// One app of a [`Plan`].
#[derive(Clone, Debug)]
pub struct AppPlan {
    /// Its settings, as they would be outside a test.
    pub settings: AppSettings,
    /// Its process, with all its variables but the runtime's address.
    pub command: Option<Command>,
}

/// What a test runtime is started with.
#[derive(Debug)]
pub struct Plan {
    /// At least one app.
    pub apps: Vec<AppPlan>,
    /// Whether they come from a run file.
    pub is_of_run_file: bool,
    /// What is real.
    pub sandbox: SandboxArgs,
    /// The time between SIGTERM and SIGKILL for the apps at the end.
    pub grace: Duration,
    /// The variables of this process.
    pub environment: Environment,
}

struct Runtime {
    world: Arc<TestWorld>,
    node: Arc<Node>,
    store: Space,
    apps: Mutex<Vec<Arc<App>>>,
    journal: Arc<Journal>,
    stubs: stubs::Stubs,
    surroundings: Surroundings,
    late_requests: TaskTracker,
    timeout: Duration,
    grace: Duration,
    is_replay_only: bool,
    /// Cancelled when all sidecars serve, and when the apps are to stop.
    has_sidecars: CancellationToken,
    stop: CancellationToken,
    supervisors: TaskTracker,
}

/// Runs a test runtime until `end`. It needs a tokio runtime with one thread.
///
/// # Errors
/// When the files cannot be used, or an app does not get ready.
pub fn serve(
    plan: Plan,
    real: Arc<dyn World>,
    end: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), Failure>> {
    Box::pin(async move {
        let _orphans = Orphans::adopt();
        let runtime = Runtime::new(&plan, real).await?;
        let serving = async {
            runtime.start_apps(plan).await?;
            output::line(&Json::of(&runtime.ready_line()).to_string());
            std::future::pending().await
        };
        let result = tokio::select! {
            result = Box::pin(serving) => result,
            () = end => Ok(()),
        };
        runtime.stop.cancel();
        if runtime.has_sidecars.is_cancelled() {
            runtime.supervisors.close();
            runtime.supervisors.wait().await;
        }
        result
    })
}

impl Runtime {
    async fn new(plan: &Plan, real: Arc<dyn World>) -> Result<Arc<Self>, Failure> {
        let (for_externals, port) = bind(0).await?;
        let externals = Externals::new(
            plan.apps.iter().map(|app| &app.settings),
            &plan.sandbox.real,
            (Ipv4Addr::LOCALHOST, port).into(),
        );
        if let Some(name) = externals.real_by_accident(&plan.sandbox.real) {
            return Err(Failure::new(
                "OUTR-0001",
                Exit::Usage,
                format!("{name} would be real too, since --real applies to a whole host"),
            )
            .help(format!("add --real {name}, or give it another host")));
        }
        let world = TestWorld::new(Arc::clone(&real), externals);

        // No setting of the user applies to the node, so none can lead it to a real store, cluster or backup.
        let mut layers = Layers::default();
        layers.set(
            row("data.ephemeral"),
            vec!["true".to_owned()],
            Origin::Program("a test runtime"),
        )?;
        let settings = NodeSettings::read(&layers, &plan.environment, ComponentsMode::Embedded)?;
        let node =
            Node::open(settings, plan.environment.clone(), world.clone(), Arc::new(|_, _| {}));
        node.open_store().await?;

        let runtime = Arc::new(Self {
            world,
            store: node.store()?,
            node,
            apps: Mutex::default(),
            journal: Journal::new(real),
            stubs: stubs::Stubs::default(),
            surroundings: Surroundings::new().map_err(no_folder)?,
            late_requests: TaskTracker::new(),
            timeout: plan.sandbox.timeout,
            grace: plan.grace,
            is_replay_only: plan.sandbox.replay_only,
            has_sidecars: CancellationToken::new(),
            stop: CancellationToken::new(),
            supervisors: TaskTracker::new(),
        });
        proxy::serve(&runtime, for_externals, proxy::Leg::ToExternal);
        Ok(runtime)
    }

    async fn start_apps(self: &Arc<Self>, plan: Plan) -> Result<(), Failure> {
        // The extent stays partial, since a test may add any app as a stub.
        self.node.check_names(Subject {
            apps: plan.apps.iter().map(|app| app.settings.clone()).collect(),
            ..Subject::default()
        })?;
        for mut app in plan.apps {
            let id = &app.settings.id;
            let is_stub = plan.sandbox.stubs.contains(id);
            if plan.is_of_run_file
                && app.command.is_none()
                && app.settings.channel.is_some()
                && !is_stub
            {
                let what = format!(
                    "the app {id} has a port and no command, so it would use another runtime"
                );
                return Err(Failure::new(NOT_READY, Exit::Usage, what)
                    .help(format!("give it a command, or add --stub {id}")));
            }

            if let Some(gateway) = &mut app.settings.gateway {
                gateway.listen = (Ipv4Addr::LOCALHOST, 0).into();
            }
            launch::start(self, app, is_stub).await?;
        }

        for id in &plan.sandbox.stubs {
            if !self.world.externals.has(id) && self.apps().iter().all(|app| app.id() != id) {
                routes::add_stub_app(self, id).await.map_err(|error| {
                    Failure::new("OUTR-0001", Exit::Usage, error.to_string()).at("--stub")
                })?;
            }
        }

        self.node.join_registry().await;
        self.node.print_notices();
        self.surroundings
            .announce(std::process::id().cast_signed(), &self.ready_line())
            .map_err(no_folder)?;
        self.has_sidecars.cancel();

        // An app that the test itself serves needs the runtime's address first.
        let (served_by_test, apps): (Vec<_>, Vec<_>) = self
            .apps()
            .into_iter()
            .partition(|app| !app.has_process && !app.is_stub && app.connection.port.is_some());
        try_join_all(apps.iter().map(|app| self.until_ready(app))).await?;
        if served_by_test.is_empty() {
            drop(
                self.settle(WaitLimits {
                    since: self.world.mono(),
                    timeout: SETTLES_WITHIN,
                    quiet: Duration::ZERO,
                })
                .await,
            );
        }
        Ok(())
    }

    async fn until_ready(&self, app: &App) -> Result<(), Failure> {
        let real = &*self.world.real;
        let timeout = self.timeout;
        let _started = within(real, Deadline::after(real, timeout), app.until_started()).await;
        let why = match (app.stage(), app.connection.port) {
            (Stage::Ready, _) => return Ok(()),
            (Stage::Failed(why), _) => why,
            (Stage::Starting, _) if app.sidecar.is_attached() => {
                format!("it listens, but has not responded within {timeout:?}")
            }
            (Stage::Starting, Some(port)) => {
                format!("it does not listen on port {port} after {timeout:?}")
            }
            (Stage::Starting, None) => format!(
                "it has neither listened on a port nor called the runtime within {timeout:?}"
            ),
        };

        let failure = Failure::new(
            NOT_READY,
            Exit::Unavailable,
            format!("the app {} did not get ready", app.id()),
        );
        Err(failure.why(why).help(format!(
            "--timeout gives a slow app more time, and --stub {} runs without it",
            app.id()
        )))
    }

    /// Adds an app that has only a sidecar, and whose responses are those of stubs.
    async fn add_stub(self: &Arc<Self>, plan: AppPlan) -> Result<Arc<App>, Failure> {
        launch::start(self, plan, true).await
    }

    fn apps(&self) -> Vec<Arc<App>> {
        self.apps.lock().clone()
    }

    fn ready_line(&self) -> Ready {
        let apps = self.apps();
        Ready {
            ready: true,
            port: apps[0].ports.port,
            apps: apps.iter().map(|app| (app.id().to_owned(), app.ports)).collect(),
            gateway_port: apps.iter().find_map(|app| {
                Gateway::among(&app.sidecar.host().components.load())?.first_port()
            }),
        }
    }
}

fn no_folder(error: std::io::Error) -> Failure {
    Failure::new(NOT_READY, Exit::Unavailable, "a temporary folder cannot be written").why(error)
}

/// Listens on `port` of this machine, or on a free one for 0. Also returns the port.
async fn bind(port: u16) -> Result<(TcpListener, u16), Failure> {
    let refused = |error| {
        Failure::new(NOT_READY, Exit::Unavailable, format!("the port {port} cannot be used"))
            .why(error)
            .help("without ports in the run file, tests can run side by side")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(refused)?;
    let port = listener.local_addr().map_err(refused)?.port();
    Ok((listener, port))
}
