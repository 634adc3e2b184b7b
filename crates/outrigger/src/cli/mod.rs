//! The command line: one file per command, its flags, help, work and errors together.
//!
//! The binary can be started under three names: its own, `daprd` (which runs `sidecar`) and `dapr` (its own commands,
//! with the output that tools expect of Dapr's CLI). Data goes to stdout, everything else to stderr, and the exit code
//! gives the kind of failure ([`outrigger_command::failure::Exit`]).

mod app;
mod argv;
mod backup;
mod blocks;
mod ca;
mod check;
mod clock;
mod cluster;
mod compact;
mod completion;
mod config;
#[cfg(feature = "controller")]
mod controller;
mod dapr_commands;
mod doctor;
mod explain;
mod folder;
mod host;
mod invoke;
mod k8s;
mod list;
mod metadata;
mod namespace;
mod new;
mod overview;
mod policy;
#[cfg(feature = "postgres")]
mod postgres;
mod registry;
mod restore;
mod restored;
mod route;
mod run;
mod sidecar;
mod state;
mod stop;
mod store;
mod test_runtime;
mod threads;
mod topic;
mod version;

use crate::demo;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use outrigger_command::{
    Context, Environment, Outcome, ProgramName,
    failure::{Exit, Failure},
    output, supervise,
};
use outrigger_kernel::TokioWorld;
use outrigger_settings::Layers;
use outrigger_testkit::simulate;
use std::{
    ffi::OsString,
    future::{Future, ready},
    path::Path,
    path::PathBuf,
    pin::Pin,
    process::ExitCode,
};
use threads::Role;

/// Calls, state, events and locks for your services over the Dapr API, from one binary.
#[derive(Debug, Parser)]
#[command(
    name = "outrigger",
    version,
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
struct CommandLine {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    subcommand: CliCommand,
}

/// Options of every command.
#[derive(Clone, Debug, clap::Args)]
struct GlobalArgs {
    /// Settings file [default: outrigger.yaml here, in ~/.config/outrigger or in /etc/outrigger].
    #[arg(long = "settings", global = true, value_name = "FILE", env = "OUTRIGGER_SETTINGS")]
    settings: Option<PathBuf>,
}

// The help of each command is the doc comment of its arguments.
#[derive(Debug, Subcommand)]
enum CliCommand {
    Run(Box<run::RunArgs>),
    #[command(alias = "daprd")]
    Sidecar(Box<sidecar::SidecarArgs>),
    Demo(demo::DemoArgs),
    New(new::NewArgs),
    TestRuntime(Box<test_runtime::TestRuntimeArgs>),
    Simulate(Box<simulate::SimulateArgs>),
    Gateway(Box<route::GatewayArgs>),
    Route(Box<route::RouteArgs>),
    Invoke(invoke::InvokeArgs),
    State(state::StateArgs),
    Topic(topic::TopicArgs),
    #[command(flatten)]
    Block(blocks::BlockCommand),
    #[command(visible_alias = "status")]
    List(list::ListArgs),
    Stop(stop::StopArgs),
    Metadata(metadata::MetadataArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Restored(restored::RestoredArgs),
    Clock(clock::ClockArgs),
    Verify(backup::VerifyArgs),
    Cluster(cluster::ClusterArgs),
    Host(host::HostArgs),
    Namespace(namespace::NamespaceArgs),
    App(app::AppArgs),
    Compact(compact::CompactArgs),
    Ca(ca::CaArgs),
    Check(check::CheckArgs),
    Doctor(doctor::DoctorArgs),
    Config(Box<config::ConfigArgs>),
    Policy(Box<policy::PolicyArgs>),
    K8s(k8s::K8sArgs),
    #[cfg(feature = "controller")]
    Controller(Box<controller::ControllerArgs>),
    Explain(explain::ExplainArgs),
    Completion(completion::CompletionArgs),
    #[command(alias = "build-info")]
    Version(version::VersionArgs),
    #[command(flatten)]
    Dapr(dapr_commands::DaprCommand),
    /// One service of the demo.
    #[command(hide = true)]
    DemoService {
        /// The service.
        name: String,
    },
}

/// Runs the command line `arguments`, program name first.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    main_with_commit(arguments, None)
}

/// As [`main`], for a program that was built from `commit`. The hash is printed with the version.
pub fn main_with_commit(arguments: Vec<OsString>, commit: Option<&'static str>) -> ExitCode {
    if arguments.get(1).is_some_and(|first| first == supervise::SHIM) {
        return ExitCode::from(supervise::exec(arguments.get(2..).unwrap_or_default()));
    }
    if arguments.get(1).is_some_and(|first| first == supervise::GUARD) {
        return ExitCode::from(supervise::guard(arguments.get(2..).unwrap_or_default()));
    }
    outrigger_platform::avoid_huge_pages();

    let name = ProgramName::of(arguments.first());
    let shown: Vec<_> = arguments.iter().skip(1).map(|word| word.to_string_lossy()).collect();
    let shown = shown.join(" ");
    let line = match parse(argv::normalise(name, arguments), commit) {
        Ok(line) => line,
        Err(error) => {
            // clap also reports help and version as errors, and picks the right stream and exit code for them.
            drop(error.print());
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };

    match run(line, name, shown, commit) {
        Ok(code) => code,
        Err(failure) => {
            output::note(&failure.to_string());
            failure.exit().into()
        }
    }
}

fn parse(arguments: Vec<OsString>, commit: Option<&str>) -> Result<CommandLine, clap::Error> {
    let program = CommandLine::command().version(version::with_commit(commit));
    let mut program = overview::with_groups(program);
    let mut matches = program.try_get_matches_from_mut(arguments)?;
    CommandLine::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut program))
}

/// Runs a command on a new tokio runtime. Short-lived commands run on the current thread. So does a test runtime, which must know
/// when no task runs.
fn run(
    CommandLine { global, mut subcommand }: CommandLine,
    name: ProgramName,
    shown: String,
    commit: Option<&'static str>,
) -> Outcome {
    let environment = outrigger_credentials::pod::with_admin_token(Environment::of_process());
    let mut builder =
        match server_threads(&mut subcommand, global.settings.as_deref(), &environment) {
            Some(threads) => server_runtime(threads),
            None => tokio::runtime::Builder::new_current_thread(),
        };

    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| Failure::internal("the runtime could not start").why(error))?;
    let outcome = runtime.block_on(async {
        let world = TokioWorld::with_uptime(outrigger_platform::uptime_ns);
        let settings = global.settings;
        let store_in_folder = folder::store;
        dispatch(
            subcommand,
            Context { name, environment, settings, line: shown, world, store_in_folder },
            commit,
        )
        .await
    });

    // Remaining tasks have been asked to stop; a stuck blocking call must not delay the exit.
    runtime.shutdown_background();
    outcome
}

/// The threads of a long-running command; `None` for any other.
fn server_threads(
    subcommand: &mut CliCommand,
    settings: Option<&Path>,
    environment: &Environment,
) -> Option<usize> {
    let unset = Layers::default();
    let (flags, role) = match subcommand {
        CliCommand::Run(args) => (Some(&mut args.flags), None),
        CliCommand::Sidecar(args) => (Some(&mut args.flags), None),
        CliCommand::Gateway(args) => (Some(&mut args.flags), Some(Role::Server)),
        CliCommand::Demo(_) => (None, Some(Role::BesideApps)),
        #[cfg(feature = "controller")]
        CliCommand::Controller(_) => (None, Some(Role::BesideApps)),
        _ => return None,
    };

    let layers = flags.and_then(|flags| flags.read_ahead(settings, environment)).unwrap_or(&unset);
    let role = role.unwrap_or_else(|| Role::of_runtime(layers, environment));
    Some(threads::count(layers, role, threads::cores()))
}

fn server_runtime(threads: usize) -> tokio::runtime::Builder {
    supervise::raise_open_files();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("outrigger");
    builder
}

fn dispatch(
    subcommand: CliCommand,
    context: Context,
    commit: Option<&'static str>,
) -> Pin<Box<dyn Future<Output = Outcome>>> {
    match subcommand {
        CliCommand::Run(args) => Box::pin(run::run(*args, context)),
        CliCommand::Sidecar(args) => Box::pin(sidecar::run(*args, context, commit)),
        CliCommand::Demo(args) => {
            Box::pin(async { with_code(demo::run(args, context.world).await) })
        }
        CliCommand::DemoService { name } => Box::pin(async move {
            with_code(demo::service(&name, context.world).await.map(|()| ExitCode::SUCCESS))
        }),
        CliCommand::New(args) => Box::pin(ready(new::run(&args))),
        CliCommand::TestRuntime(args) => Box::pin(test_runtime::run(*args, context)),
        CliCommand::Simulate(args) => simulate::run(*args, context),
        CliCommand::Gateway(args) => Box::pin(route::serve(*args, context)),
        CliCommand::Route(args) => Box::pin(ready(route::run(&args, &context))),
        CliCommand::Invoke(args) => Box::pin(invoke::run(args, context)),
        CliCommand::State(args) => Box::pin(state::run(args, context)),
        CliCommand::Topic(args) => Box::pin(topic::run(args, context)),
        CliCommand::Block(command) => command.run(context),
        CliCommand::Metadata(args) => Box::pin(metadata::run(args, context)),
        CliCommand::Stop(args) => Box::pin(stop::run(args, context)),
        CliCommand::Backup(args) => Box::pin(backup::backup(args, context)),
        CliCommand::Restore(args) => Box::pin(restore::run(args, context)),
        CliCommand::Restored(args) => Box::pin(restored::run(args, context)),
        CliCommand::Clock(args) => Box::pin(clock::run(args, context)),
        CliCommand::Verify(args) => Box::pin(backup::verify(args, context)),
        CliCommand::Host(args) => Box::pin(host::run(args, context)),
        CliCommand::Namespace(args) => Box::pin(namespace::run(args, context)),
        CliCommand::App(args) => Box::pin(app::run(args, context)),
        CliCommand::Compact(args) => Box::pin(compact::run(args, context)),
        CliCommand::Ca(args) => Box::pin(ca::run(args, context)),
        CliCommand::Cluster(args) => Box::pin(cluster::run(args, context)),
        CliCommand::List(args) => Box::pin(list::run(args, context)),
        CliCommand::Check(args) => Box::pin(check::run(args, context)),
        CliCommand::Doctor(args) => Box::pin(doctor::run(args, context)),
        CliCommand::Config(args) => Box::pin(config::run(*args, context)),
        CliCommand::Policy(args) => Box::pin(policy::run(*args, context)),
        CliCommand::K8s(args) => Box::pin(k8s::run(args, context)),
        #[cfg(feature = "controller")]
        CliCommand::Controller(args) => Box::pin(controller::run(*args, context)),
        CliCommand::Explain(args) => Box::pin(ready(explain::run(&args))),
        CliCommand::Completion(args) => {
            Box::pin(ready(completion::run(&args, CommandLine::command())))
        }
        CliCommand::Version(args) => Box::pin(ready(version::run(&args, commit))),
        CliCommand::Dapr(word) => Box::pin(ready(dapr_commands::run(&word))),
    }
}

/// Converts an error that has no code into the generic failure `OUTR-0030`.
fn with_code(outcome: anyhow::Result<ExitCode>) -> Outcome {
    outcome.map_err(|error| {
        let failure = Failure::new("OUTR-0030", Exit::Failed, error.to_string());
        error.chain().skip(1).fold(failure, |failure, cause| failure.why(cause))
    })
}
