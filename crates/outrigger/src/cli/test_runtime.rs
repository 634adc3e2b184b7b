//! `outrigger test-runtime`: the runtime that the test fixtures and `simulate` start.

use super::sidecar::log_settings;
use crate::{
    launch::{self, Launch},
    lifecycle::app_environment::with_settings,
};
use outrigger_command::{Context, Outcome, failure::Failure, output, signals::Signals};
use outrigger_settings::{Layers, Origin, flags::Flags, row};
use outrigger_telemetry::logging::{self, LineFormat, Sink};
use outrigger_testkit::runtime::{self, AppPlan, Plan, SandboxArgs, seconds_or_span};
use std::{path::PathBuf, process::ExitCode, time::Duration};

/// Run apps on a throwaway runtime with stubs, faults and a clock that tests can move.
///
/// When the apps are ready, it prints a line of JSON with its ports. All data is in memory, and no external system is called.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TestRuntimeArgs {
    /// Run all apps of this file, or of the dapr.yaml in this folder.
    #[arg(short = 'f', long = "run-file", value_name = "FILE", conflicts_with_all = ["command", "app_id", "app_port", "app_protocol"])]
    run_file: Option<PathBuf>,
    /// The id of the only app [default: the name of this folder].
    #[arg(long, value_name = "ID")]
    app_id: Option<String>,
    /// Its port. Without a command, the test itself serves the app there.
    #[arg(long, value_name = "PORT")]
    app_port: Option<String>,
    /// Its protocol [default: http].
    #[arg(long, value_name = "PROTOCOL")]
    app_protocol: Option<String>,
    /// A folder or file with resources.
    #[arg(long, value_name = "PATH")]
    resources_path: Vec<String>,
    /// A file of the kind Configuration.
    #[arg(long, value_name = "FILE")]
    config: Vec<String>,
    #[command(flatten)]
    sandbox: SandboxArgs,
    /// How long the apps may take to stop.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = seconds_or_span)]
    grace: Duration,
    /// Stop when standard input is closed, as it is when a test process dies.
    #[arg(long)]
    until_stdin_closes: bool,
    /// The command line of the only app.
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<String>,
}

pub(super) async fn run(args: TestRuntimeArgs, context: Context) -> Outcome {
    let mut signals = Signals::install()?;
    let layers = layers(&args, &context)?;
    let launch = match &args.run_file {
        Some(path) => launch::from_run_file(&layers, &context.environment, path)?,
        None => launch::one_app(&layers, &context.environment, &args.command)?,
    };
    start_logging(&layers, &context, &launch)?;

    let apps = launch.apps.into_iter().map(|app| AppPlan {
        command: app.command.map(|command| with_settings(&command, &app.settings)),
        settings: app.settings,
    });
    let plan = Plan {
        apps: apps.collect(),
        is_of_run_file: args.run_file.is_some(),
        sandbox: args.sandbox,
        grace: args.grace,
        environment: context.environment,
    };

    let end = async move {
        let closed =
            async { tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await };
        tokio::select! {
            _ = signals.next() => {}
            _ = closed, if args.until_stdin_closes => {}
        }
    };
    runtime::serve(plan, context.world, Box::pin(end)).await?;
    Ok(ExitCode::SUCCESS)
}

fn layers(args: &TestRuntimeArgs, context: &Context) -> Result<Layers, Failure> {
    let (mut layers, _) = Flags::default().layers_in(context)?;
    // The settings may be those of a real runtime on this machine. A test must neither take its ports nor call its app.
    for key in ["http.port", "grpc.port", "app.port", "app.channel-address"] {
        layers.unset(key);
    }

    let flags = [
        ("app.id", args.app_id.as_slice()),
        ("app.port", args.app_port.as_slice()),
        ("app.protocol", args.app_protocol.as_slice()),
        ("resources.paths", &args.resources_path),
        ("config.paths", &args.config),
    ];
    for (key, values) in flags.into_iter().filter(|(_, values)| !values.is_empty()) {
        layers.set(row(key), values.to_vec(), Origin::Flag(row(key).flag.to_owned()))?;
    }
    Ok(layers)
}

fn start_logging(layers: &Layers, context: &Context, launch: &Launch) -> Result<(), Failure> {
    let mut log = log_settings(layers, context, launch, "text", LineFormat::Short, Sink::Stderr);
    if !layers.is_set("log.level") {
        "warn".clone_into(&mut log.level);
    }
    log.file = None;
    logging::install(&log, context.world.clone())?;
    launch.notices.iter().for_each(|notice| output::note(&notice.text));
    Ok(())
}
