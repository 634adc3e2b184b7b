//! `outrigger sidecar`: the runtime alone. Its flags, log lines and behaviour are those of `daprd`.

use super::version::VERSION;
use crate::{
    launch::{self, Launch, Watchdog},
    lifecycle::{self, RunOptions},
};
use outrigger_command::{
    Context, Outcome, ProgramName,
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::TokioWorld;
use outrigger_settings::{Layers, flags::Flags, ports::WhenTaken};
use outrigger_telemetry::logging::{self, LineFormat, LogSettings, Sink};
use std::{process::ExitCode, sync::Arc};

/// Run the runtime alone, next to an app that is started elsewhere.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SidecarArgs {
    #[command(flatten)]
    pub(super) flags: Flags,
    /// Print the version and end.
    #[arg(long)]
    version: bool,
    /// Print the version and what it was built from, and end.
    #[arg(long)]
    build_info: bool,
    /// Wait until the runtime at --dapr-http-port is ready, and end.
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(args: SidecarArgs, context: Context, commit: Option<&str>) -> Outcome {
    if args.build_info {
        output::line(&format!("Version: {VERSION}"));
        if let Some(commit) = commit {
            output::line(&format!("Git Commit: {commit}"));
        }
        return Ok(ExitCode::SUCCESS);
    }
    if args.version {
        // Dapr's CLI takes all that `daprd --version` prints for the version.
        output::line(VERSION);
        return Ok(ExitCode::SUCCESS);
    }

    let (mut layers, _) = args.flags.layers_in(&context)?;
    let as_daprd = context.name == ProgramName::Daprd;
    if as_daprd {
        layers.as_daprd();
    }
    if args.wait {
        let port = layers.port("http.port").unwrap_or(3500);
        return lifecycle::wait_until_ready(port, context.world).await;
    }

    let mut launch = launch::sidecar(&layers, &context.environment)?;
    if matches!(launch.apps[0].watchdog, Watchdog::WithoutProcess) {
        let what = "a sidecar cannot restart its app, so it takes no hang timeout or memory limit";
        return Err(Failure::new("OUTR-0001", Exit::Usage, what)
            .help("start the app with `outrigger run`, or remove the setting; `outrigger config` shows its source"));
    }
    // Like Dapr, `daprd` has no default components.
    launch.node.default_components &= !as_daprd;
    launch.node.paths_as_labels = as_daprd;
    launch.apps.iter_mut().for_each(|app| app.settings.api.ask_without_broker = !as_daprd);

    let format = if as_daprd { "text" } else { "auto" };
    let log = log_settings(&layers, &context, &launch, format, LineFormat::Logfmt, Sink::Stdout);
    let options = RunOptions {
        line: context.line,
        environment: context.environment,
        banner: false,
        as_dapr: false,
        as_daprd,
        restart: false,
        notifies_systemd: true,
        when_taken: WhenTaken::Fail,
    };
    serve(launch, options, &log, &layers, context.world).await
}

/// Installs the logger and runs `launch` until shutdown.
pub(super) async fn serve(
    launch: Launch,
    options: RunOptions,
    log: &LogSettings,
    layers: &Layers,
    world: Arc<TokioWorld>,
) -> Outcome {
    logging::install(log, Arc::clone(&world) as _)?;
    for (setting, entry) in layers.without_effect() {
        tracing::debug!("{} ({}) has no effect in this build", setting.key, entry.origin);
    }
    Box::pin(lifecycle::run(launch, options, world)).await
}

/// Reads the log settings from `layers`. The tuple holds the command's defaults: format, text line format and sink.
pub(super) fn log_settings(
    layers: &Layers,
    context: &Context,
    launch: &Launch,
    format: &str,
    text: LineFormat,
    sink: Sink,
) -> LogSettings {
    let app_id = match &launch.apps[..] {
        [only] => only.settings.id.clone(),
        _ => String::new(),
    };
    let instance = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let format = layers.text("log.format").unwrap_or(format);
    let level = layers.text("log.level").unwrap_or("info").to_owned();
    LogSettings {
        file: layers.text("log.file").map(|path| (path.into(), level.clone())),
        level,
        filter: context.environment.get("OUTRIGGER_LOG").map(ToOwned::to_owned),
        line_format: logging::line_format(format, layers.switch("log.as-json"), text, sink),
        sink,
        app_id,
        instance: instance.unwrap_or_else(|| "localhost".to_owned()),
    }
}
