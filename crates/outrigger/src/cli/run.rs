//! `outrigger run`: an app, or all apps of a run file, with the runtime beside them in this one process.

use super::sidecar::{log_settings, serve};
use crate::{launch, lifecycle::RunOptions};
use outrigger_command::{
    Context, Outcome, ProgramName,
    dapr_output::{self, Mark},
    output,
};
use outrigger_node::Notice;
use outrigger_settings::{flags::Flags, ports::WhenTaken};
use outrigger_telemetry::logging::{LineFormat, Sink};
use std::path::PathBuf;

/// Run an app, or all apps of a run file, with the runtime beside them.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct RunArgs {
    /// Run all apps of this file, of the dapr.yaml in this folder, or of standard input (-).
    #[arg(short = 'f', long = "run-file", value_name = "FILE", conflicts_with = "command")]
    run_file: Option<PathBuf>,
    /// Start an app again when it ends unexpectedly.
    #[arg(long)]
    restart: bool,
    /// Send readiness and keep-alive messages to systemd, instead of leaving that to the apps.
    #[arg(long)]
    notify_systemd: bool,
    #[command(flatten)]
    pub(super) flags: Flags,
    /// The app's command line.
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<String>,
}

pub(super) async fn run(args: RunArgs, context: Context) -> Outcome {
    let (mut layers, _) = args.flags.layers_in(&context)?;
    let as_dapr = context.name == ProgramName::Dapr;
    let launch = match &args.run_file {
        Some(path) => {
            let ignored = layers.drop_flags(&launch::PER_APP_KEYS);
            let mut launch = launch::from_run_file(&layers, &context.environment, path)?;
            if !ignored.is_empty() {
                launch.notices.push(ignored_flags(&ignored, as_dapr));
            }
            launch
        }
        None => {
            if as_dapr && args.command.is_empty() {
                output::line("WARNING: no application command found.");
            }
            launch::one_app(&layers, &context.environment, &args.command)?
        }
    };

    let mut log = log_settings(&layers, &context, &launch, "text", LineFormat::Short, Sink::Stderr);
    if !layers.is_set("log.level") && log.line_format == LineFormat::Short {
        // Leave the terminal to the apps' output; important messages are printed as notices.
        "warn".clone_into(&mut log.level);
        if launch.apps.iter().any(|app| app.settings.api.log_requests) {
            log.level.push_str(",outrigger::api=info");
        }
    }

    // systemd cannot tell the senders of a unit apart, so the runtime's messages would hide that an app is not ready, or hangs.
    let starts_apps = launch.apps.iter().any(|app| app.command.is_some());
    let options = RunOptions {
        line: context.line,
        environment: context.environment,
        banner: true,
        as_dapr,
        as_daprd: false,
        restart: args.restart,
        notifies_systemd: args.notify_systemd || !starts_apps,
        when_taken: WhenTaken::Forward,
    };
    serve(launch, options, &log, &layers, context.world).await
}

/// The warning that per-app flags have no effect together with a run file.
fn ignored_flags(flags: &[String], as_dapr: bool) -> Notice {
    if as_dapr {
        let message = "The following flags are ignored when using --run-file and should be configured in the run file instead";
        dapr_output::print(Mark::Warning, &format!("{message}: {}", flags.join(", ")));
    }
    let flags = flags.join(", --");
    let text = format!("--{flags}: no effect here, since a run file sets it for each app");
    Notice { code: Some("OUTR-0025"), text }
}

#[cfg(test)]
mod tests {
    use super::RunArgs;
    use clap::{Args, Command, FromArgMatches, error::ErrorKind};

    fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
        RunArgs::augment_args(Command::new("run")).try_get_matches_from(line.split(' '))
    }

    #[test]
    fn a_short_flag_may_have_its_value_attached() {
        let matches = parse("run -G=0 -H3501 -M -1 python3 -m app --app-id x").unwrap();
        for (key, value) in [("grpc.port", "0"), ("http.port", "3501"), ("metrics.port", "-1")] {
            assert_eq!(matches.get_one::<String>(key).unwrap(), value);
        }
        let command = RunArgs::from_arg_matches(&matches).unwrap().command;
        assert_eq!(command, ["python3", "-m", "app", "--app-id", "x"]);

        assert_eq!(parse("run --ap-id x app").unwrap_err().kind(), ErrorKind::UnknownArgument);
    }
}
