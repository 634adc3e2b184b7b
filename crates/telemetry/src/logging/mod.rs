//! Logs: one event per unit of work, as text for people or JSON lines for machines.
//!
//! The keys are the ones that collectors of Dapr's logs already know: `time`, `level`, `msg`, `scope`, `app_id`,
//! `instance`, `type`, `ver`; `trace_id`, `span_id` and `code` join where an event has them. Three shapes of the same
//! event: JSON lines, logfmt, and a short coloured line for `run`, where app output scrolls past beside it.
//!
//! Not here: the output of apps (see [`outrigger_command::supervise`]) and the answers of commands, which are data on stdout.

mod format;
mod scopes;

use format::Formatter;
use outrigger_command::{
    failure::{Exit, Failure},
    log_stream::LogStream,
};
use outrigger_kernel::World;
use std::{fs::File, io::IsTerminal, path::PathBuf, sync::Arc};
use tracing_subscriber::{EnvFilter, Layer, layer::SubscriberExt, util::SubscriberInitExt};

/// Events of this target are for the user at the terminal: `run` shows them whatever the level.
pub const NOTICE: &str = "outrigger::notice";

/// These log every failed attempt to connect; our own crates report a failure once.
const SILENCED: &str = "openraft=off,async_nats::connector=off,deadpool.postgres=off,lapin=off";

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    /// One JSON object per line.
    Json,
    /// `key=value` pairs, `time` first.
    Logfmt,
    /// Short and, on a terminal, coloured.
    Short,
}

/// Where log lines go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sink {
    /// Standard output, used by `sidecar`.
    Stdout,
    /// Standard error, used by all other commands.
    Stderr,
}

/// What to log and how. Data only.
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// `debug`, `info`, `warn`, `error`, `fatal`, or a filter such as `info,outrigger_events=debug`.
    pub level: String,
    /// A filter from `OUTRIGGER_LOG`, which wins over `level`.
    pub filter: Option<String>,
    /// The format of a line.
    pub line_format: LineFormat,
    /// Where lines go.
    pub sink: Sink,
    /// An additional log file, and its level.
    pub file: Option<(PathBuf, String)>,
    /// The app id for events that name none; empty when the process serves several.
    pub app_id: String,
    /// The instance, usually the host name.
    pub instance: String,
}

/// Chooses the line format from the settings `log.format` and `log.as-json`.
pub fn line_format(format: &str, as_json: bool, text: LineFormat, sink: Sink) -> LineFormat {
    let json =
        format == "json" || (format == "auto" && text != LineFormat::Short && !is_terminal(sink));
    if as_json || json { LineFormat::Json } else { text }
}

fn is_terminal(sink: Sink) -> bool {
    match sink {
        Sink::Stdout => std::io::stdout().is_terminal(),
        Sink::Stderr => std::io::stderr().is_terminal(),
    }
}

/// Whether to colour output to `sink`: on a terminal or with `CLICOLOR_FORCE`, unless `NO_COLOR` or `TERM` forbids it.
pub fn coloured(sink: Sink) -> bool {
    let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    !set("NO_COLOR") && !dumb && (is_terminal(sink) || set("CLICOLOR_FORCE"))
}

/// Installs the logger for the whole process.
///
/// # Errors
/// When the level or filter cannot be understood.
pub fn install(settings: &LogSettings, world: Arc<dyn World>) -> Result<(), Failure> {
    let formatter = Formatter::new(settings, coloured(settings.sink), Arc::clone(&world));
    let layer = tracing_subscriber::fmt::layer().event_format(formatter);
    let layer = match settings.sink {
        Sink::Stdout => layer.with_writer(|| LogStream::Stdout).boxed(),
        Sink::Stderr => layer.with_writer(|| LogStream::Stderr).boxed(),
    };
    let mut layers = vec![layer.with_filter(filter(settings, &settings.level)?).boxed()];
    if let Some((path, level)) = &settings.file {
        let opened = File::options().create(true).append(true).open(path).map_err(|error| {
            Failure::new("OUTR-0001", Exit::Usage, "the log file cannot be written")
                .at(format!("--log-file {}", path.display()))
                .why(error)
        })?;
        let line_format = if settings.line_format == LineFormat::Json {
            LineFormat::Json
        } else {
            LineFormat::Logfmt
        };
        let formatter =
            Formatter::new(&LogSettings { line_format, ..settings.clone() }, false, world);
        let layer = tracing_subscriber::fmt::layer().event_format(formatter);
        let layer = layer.with_writer(Arc::new(opened)).with_ansi(false);
        layers.push(layer.with_filter(filter(settings, level)?).boxed());
    }

    // A second install happens only in tests that run several nodes in one process; the first logger serves them all.
    drop(tracing_subscriber::registry().with(layers).try_init());
    Ok(())
}

/// The filter that the environment names, else that of `level`.
fn filter(settings: &LogSettings, level: &str) -> Result<EnvFilter, Failure> {
    let filter = settings.filter.clone().unwrap_or_else(|| directives(level));
    EnvFilter::try_new(scopes::with_aliases(&filter)).map_err(|error| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{filter:?} is not a log filter"))
            .why(error)
            .help("use a level (debug, info, warn, error) or directives such as info,outrigger_events=debug")
    })
}

/// A level as a filter: our crates at that level, libraries no chattier than `warn`.
pub(crate) fn directives(level: &str) -> String {
    let level = match level {
        "fatal" => "error",
        "warning" => "warn",
        other => other,
    };
    if level.contains([',', '=']) || matches!(level, "off" | "error") {
        return format!("{SILENCED},{level},{NOTICE}=info");
    }
    let libraries = if level == "trace" { "info" } else { "warn" };
    // A directive applies to every target that begins with it, and so to all our crates.
    format!("{libraries},{SILENCED},{NOTICE}=info,outrigger={level},dapr={level}")
}

#[cfg(test)]
mod tests {
    use super::{LineFormat, Sink, directives, line_format};
    use tracing::Level;
    use tracing_subscriber::{EnvFilter, layer::SubscriberExt};

    #[test]
    fn levels_become_filters() {
        for level in
            ["trace", "debug", "info", "warn", "warning", "error", "fatal", "info,h2=debug"]
        {
            assert!(EnvFilter::try_new(directives(level)).is_ok(), "{level}");
        }
        assert!(EnvFilter::try_new(directives("loud")).is_err());
    }

    #[test]
    fn the_attempts_of_the_nats_client_to_connect_are_not_logged() {
        for level in ["info", "error", "info,h2=debug"] {
            let logger = tracing_subscriber::registry().with(EnvFilter::new(directives(level)));
            tracing::subscriber::with_default(logger, || {
                assert!(!tracing::enabled!(target: "async_nats::connector", Level::ERROR));
                assert!(tracing::enabled!(target: "async_nats", Level::ERROR));
            });
        }
    }

    #[test]
    fn log_as_json_overrides_the_format() {
        assert_eq!(line_format("text", true, LineFormat::Logfmt, Sink::Stdout), LineFormat::Json);
        assert_eq!(
            line_format("text", false, LineFormat::Logfmt, Sink::Stdout),
            LineFormat::Logfmt
        );
        assert_eq!(line_format("auto", false, LineFormat::Short, Sink::Stderr), LineFormat::Short);
    }
}
