//! The environment variables that an app is started with, and where its output goes.

use super::RunOptions;
use crate::launch::{AppLaunch, Launch};
use outrigger_command::{
    failure::{Exit, Failure},
    supervise::{Command, LogForwarder, Prefix},
};
use outrigger_kernel::World;
use outrigger_node::Sidecar;
use outrigger_resources::run_file::LogDestination;
use outrigger_settings::app::AppSettings;
use outrigger_telemetry::logging::{Sink, coloured};
use std::{fs::File, sync::Arc};

/// ANSI colour codes for app names.
const COLOURS: [u8; 6] = [36, 33, 32, 35, 34, 31];

/// The prefix for output lines of the app at `index`. `width` is the length of the longest app name.
pub(super) fn prefix(index: usize, width: usize, launch: &Launch, options: &RunOptions) -> Prefix {
    match (options.as_dapr, &launch.run_file) {
        (true, None) => Prefix::Banner,
        (true, Some(_)) => Prefix::NamedBanner,
        (false, _) => {
            let colour = coloured(Sink::Stdout).then(|| COLOURS[index % COLOURS.len()]);
            Prefix::Column { width, colour }
        }
    }
}

/// Creates the forwarder of the app's output, and its log file if it has one.
pub(super) fn log(
    app: &AppLaunch,
    prefix: Prefix,
    world: &dyn World,
) -> Result<Arc<LogForwarder>, Failure> {
    let file = (app.output != LogDestination::Console).then(|| {
        let name = format!("{}_app_{}.log", app.settings.id, world.wall().0 / 1000);
        let path = app.logs_dir.join(name);
        std::fs::create_dir_all(&app.logs_dir)
            .and_then(|()| File::options().create(true).append(true).open(&path))
            .map_err(|error| {
                Failure::new("OUTR-0017", Exit::Failed, "the app's log file cannot be written")
                    .at(path.display())
                    .why(error)
            })
    });
    let console = app.output != LogDestination::File;
    Ok(LogForwarder::new(&app.settings.id, prefix, console, file.transpose()?))
}

/// Adds the environment variables that apps expect to `command`.
pub(super) fn with_environment(command: &Command, app: &AppLaunch, sidecar: &Sidecar) -> Command {
    let mut command = with_settings(command, &app.settings);
    let ports = sidecar.ports();
    let ports = [
        ("DAPR_HTTP_PORT", Some(ports.http)),
        ("DAPR_GRPC_PORT", Some(ports.grpc)),
        ("DAPR_METRICS_PORT", ports.metrics),
    ];
    // The sidecar's actual ports win over the user's variables.
    command.env.extend(
        ports.into_iter().filter_map(|(name, port)| Some((name.to_owned(), port?.to_string()))),
    );
    command
}

/// Adds those of the variables that follow from the app's settings, unless the user has given them.
pub(crate) fn with_settings(command: &Command, settings: &AppSettings) -> Command {
    let mut ours = vec![
        ("APP_ID", settings.id.clone()),
        // Python buffers piped output, which would delay it on the terminal.
        ("PYTHONUNBUFFERED", "1".to_owned()),
    ];
    if let Some(channel) = &settings.channel {
        ours.push(("APP_PROTOCOL", channel.protocol.clone()));
        ours.push(("APP_CHANNEL_ADDRESS", channel.address.clone()));
        ours.extend(channel.port.map(|port| ("APP_PORT", port.to_string())));
        ours.extend(settings.app_token.clone().map(|token| ("APP_API_TOKEN", token)));
    }

    ours.extend(settings.api.api_token.clone().map(|token| ("DAPR_API_TOKEN", token)));
    if !settings.namespace.is_empty() {
        ours.push(("NAMESPACE", settings.namespace.clone()));
    }

    let mut command = command.clone();
    for (name, value) in ours {
        command.env.entry(name.to_owned()).or_insert(value);
    }
    command
}
