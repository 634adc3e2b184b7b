//! The command line: one file per command, its flags, help, work and errors together.
//!
//! The binary answers to three names: its own, `daprd` (then it is `sidecar`) and `dapr` (then its own commands, printed
//! the way tools that drive Dapr's CLI expect). Data goes to stdout, everything else to stderr, and the exit
//! code says what to do next ([`crate::failure::Exit`]).

mod argv;
mod backup;
mod ca;
mod cluster;
mod completion;
mod config;
mod dapr_commands;
mod dead_letter;
mod doctor;
mod explain;
mod flag;
mod group;
mod invoke;
mod job;
mod k8s;
mod list;
mod lock;
mod metadata;
mod output;
mod policy;
mod postgres;
mod publish;
mod registry;
mod run;
mod sidecar;
mod state;
mod stop;
mod table;
mod target;
mod topic;
mod version;
mod workflow;

use crate::{
    demo,
    failure::{Exit, Failure},
    running::{self, Running, RunningApp},
    settings::{Environment, Layers, flags::Flags},
    supervise,
};
use argv::Name;
use clap::{CommandFactory, Parser, Subcommand};
use outrigger_kernel::TokioWorld;
use std::{
    ffi::OsString,
    future::{Future, ready},
    path::PathBuf,
    pin::Pin,
    process::ExitCode,
    sync::Arc,
};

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
    global: Global,
    #[command(subcommand)]
    verb: Verb,
}

/// What every command can be told.
#[derive(Clone, Debug, clap::Args)]
struct Global {
    /// Settings file [default: outrigger.yaml here, in ~/.config/outrigger or in /etc/outrigger].
    #[arg(long = "settings", global = true, value_name = "FILE", env = "OUTRIGGER_SETTINGS")]
    settings: Option<PathBuf>,
}

// What each is for stands at its arguments.
#[derive(Debug, Subcommand)]
enum Verb {
    Run(Box<run::RunArgs>),
    #[command(alias = "daprd")]
    Sidecar(Box<sidecar::SidecarArgs>),
    Demo(demo::DemoArgs),
    Invoke(invoke::InvokeArgs),
    State(state::StateArgs),
    Publish(publish::PublishArgs),
    Topic(topic::TopicArgs),
    DeadLetter(dead_letter::DeadLetterArgs),
    Lock(lock::LockArgs),
    Elect(lock::ElectArgs),
    Group(group::GroupArgs),
    Workflow(workflow::WorkflowArgs),
    Job(job::JobArgs),
    #[command(visible_alias = "status")]
    List(list::ListArgs),
    Stop(stop::StopArgs),
    Metadata(metadata::MetadataArgs),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    Verify(backup::VerifyArgs),
    Cluster(cluster::ClusterArgs),
    Ca(ca::CaArgs),
    Doctor(doctor::DoctorArgs),
    Config(Box<config::ConfigArgs>),
    Flag(Box<flag::FlagArgs>),
    Policy(Box<policy::PolicyArgs>),
    K8s(k8s::K8sArgs),
    Explain(explain::ExplainArgs),
    Completion(completion::CompletionArgs),
    Version(version::VersionArgs),
    #[command(flatten)]
    Dapr(dapr_commands::DaprCommand),
    /// One service of the demo.
    #[command(hide = true)]
    DemoService {
        /// Which.
        name: String,
    },
}

/// What a command gets to work with.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// The name we were started under.
    name: Name,
    /// The variables of the process.
    environment: Environment,
    /// The settings file asked for.
    settings: Option<PathBuf>,
    /// The command line as given.
    line: String,
    world: Arc<TokioWorld>,
}

impl Context {
    /// The runtimes that run here, oldest first.
    fn running(&self) -> Vec<Running> {
        running::all(&running::folder(&self.environment))
    }

    /// Their apps.
    fn running_apps(&self) -> impl Iterator<Item = RunningApp> {
        self.running().into_iter().flat_map(|runtime| runtime.apps)
    }

    /// The settings that `flags` and what is under them come to, and the file that took part.
    fn layers(&self, flags: &Flags) -> Result<(Layers, Option<PathBuf>), Failure> {
        flags.layers(self.settings.as_deref(), &self.environment)
    }
}

type Outcome = Result<ExitCode, Failure>;

/// Runs the command line `arguments`, program name first.
#[must_use]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    if arguments.get(1).is_some_and(|first| first == supervise::SHIM) {
        return ExitCode::from(supervise::exec(arguments.get(2..).unwrap_or_default()));
    }
    // Huge pages make an idle runtime several times as large. Where the kernel hands them out unasked, decline.
    let _ = nix::sys::prctl::set_thp_disable(true);
    let name = Name::of(arguments.first());
    let shown: Vec<_> = arguments.iter().skip(1).map(|word| word.to_string_lossy()).collect();
    let shown = shown.join(" ");
    let line = match CommandLine::try_parse_from(argv::normalise(name, arguments)) {
        Ok(line) => line,
        Err(error) => {
            // Help and version are answers, not errors: clap knows which stream and code each takes.
            drop(error.print());
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    match run(line, name, shown) {
        Ok(code) => code,
        Err(failure) => {
            output::note(&failure.to_string());
            failure.exit().into()
        }
    }
}

/// Runs a command on a runtime of its own: on two to four threads where it serves, so that an idle runtime is small and a busy
/// one still uses a laptop, and on this one where it makes a few calls and ends.
fn run(CommandLine { global, verb }: CommandLine, name: Name, shown: String) -> Outcome {
    let mut builder = match verb {
        Verb::Run(_) | Verb::Sidecar(_) | Verb::Demo(_) => {
            let cores = std::thread::available_parallelism().map_or(2, usize::from);
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(cores.clamp(2, 4)).thread_name("outrigger");
            builder
        }
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| Failure::internal("the runtime could not start").why(error))?;
    let outcome = runtime.block_on(async {
        let (environment, world) = (Environment::of_process(), TokioWorld::new());
        let settings = global.settings;
        dispatch(verb, Context { name, environment, settings, line: shown, world }).await
    });
    // What still runs has been asked to end; a blocking call that does not return must not keep us.
    runtime.shutdown_background();
    outcome
}

fn dispatch(verb: Verb, context: Context) -> Pin<Box<dyn Future<Output = Outcome>>> {
    match verb {
        Verb::Run(args) => Box::pin(run::run(*args, context)),
        Verb::Sidecar(args) => Box::pin(sidecar::run(*args, context)),
        Verb::Demo(args) => Box::pin(async { with_code(demo::run(args, context.world).await) }),
        Verb::DemoService { name } => Box::pin(async move {
            with_code(demo::service(&name, context.world).await.map(|()| ExitCode::SUCCESS))
        }),
        Verb::Invoke(args) => Box::pin(invoke::run(args, context)),
        Verb::State(args) => Box::pin(state::run(args, context)),
        Verb::Publish(args) => Box::pin(publish::run(args, context)),
        Verb::Topic(args) => Box::pin(topic::run(args, context)),
        Verb::DeadLetter(args) => Box::pin(dead_letter::run(args, context)),
        Verb::Lock(args) => Box::pin(lock::run(args, context)),
        Verb::Elect(args) => Box::pin(lock::elect(args, context)),
        Verb::Group(args) => Box::pin(group::run(args, context)),
        Verb::Workflow(args) => Box::pin(workflow::run(args, context)),
        Verb::Job(args) => Box::pin(job::run(args, context)),
        Verb::Metadata(args) => Box::pin(metadata::run(args, context)),
        Verb::Stop(args) => Box::pin(stop::run(args, context)),
        Verb::Backup(args) => Box::pin(backup::backup(args, context)),
        Verb::Restore(args) => Box::pin(backup::restore(args, context)),
        Verb::Verify(args) => Box::pin(ready(backup::verify(&args, &context))),
        Verb::Ca(args) => Box::pin(ca::run(args, context)),
        Verb::Cluster(args) => Box::pin(cluster::run(args, context)),
        Verb::List(args) => Box::pin(list::run(args, context)),
        Verb::Doctor(args) => Box::pin(doctor::run(args, context)),
        Verb::Config(args) => Box::pin(config::run(*args, context)),
        Verb::Flag(args) => Box::pin(flag::run(*args, context)),
        Verb::Policy(args) => Box::pin(policy::run(*args, context)),
        Verb::K8s(args) => Box::pin(ready(k8s::run(&args))),
        Verb::Explain(args) => Box::pin(ready(explain::run(&args))),
        Verb::Completion(args) => Box::pin(ready(completion::run(&args, CommandLine::command()))),
        Verb::Version(args) => Box::pin(ready(version::run(&args))),
        Verb::Dapr(word) => Box::pin(ready(dapr_commands::run(&word))),
    }
}

/// An error without a code of its own, from code that is not ours to give codes to.
fn with_code(outcome: anyhow::Result<ExitCode>) -> Outcome {
    outcome.map_err(|error| {
        let failure = Failure::new("OUTR-0030", Exit::Failed, error.to_string());
        error.chain().skip(1).fold(failure, |failure, cause| failure.why(cause))
    })
}
