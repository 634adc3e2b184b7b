//! Selects the runtime that a command talks to, and reads data given on the command line.

use crate::{
    ADMIN_TOKEN_VARIABLES, Context,
    client::{Address, Client},
    failure::{Exit, Failure},
    output::{self, OutputArgs},
    running::{RunningApp, socket_name},
};
use bytes::Bytes;
use outrigger_kernel::{StorageName, namespace_or_default};
use outrigger_resources::spellings::{self, Misspelt};
use std::{
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    time::{Duration, TryFromFloatSecsError},
};

/// The HTTP port of a runtime that was given none.
const DEFAULT_PORT: u16 = 3500;

// The output format, and the runtime to talk to.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Args)]
pub struct ClientArgs {
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub runtime: TargetArgs,
}

/// Which runtime to talk to.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct TargetArgs {
    /// Talk to the runtime beside this app [default: the only one running, or the first].
    #[arg(long = "app-id", short = 'a', visible_alias = "from", value_name = "APP")]
    pub app_id: Option<String>,
    /// Its address.
    #[command(flatten)]
    pub port: PortArgs,
}

/// `--app-id` for commands that have an option `--from` of their own.
pub fn without_from_alias(app_id: clap::Arg) -> clap::Arg {
    app_id.visible_alias(None)
}

/// The arguments after the command, which are ignored.
#[derive(Clone, Debug, clap::Args)]
pub struct Ignored {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _rest: Vec<String>,
}

/// The address of the runtime, and the timeout.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct PortArgs {
    /// Talk to the runtime at this port.
    #[arg(long = "dapr-http-port", value_name = "PORT", env = "DAPR_HTTP_PORT")]
    pub http_port: Option<u16>,
    /// Talk to the runtime that has its sockets in this folder.
    #[arg(long = "unix-domain-socket", value_name = "FOLDER")]
    pub sockets: Option<PathBuf>,
    /// Give up after this time.
    #[arg(long = "timeout", value_name = "TIME", value_parser = seconds, default_value = "30s")]
    pub timeout: Duration,
}

impl TargetArgs {
    /// A client for the selected runtime.
    ///
    /// # Errors
    /// When the named app is not running.
    pub fn client(&self, context: &Context) -> Result<Client, Failure> {
        self.port.client(self.app_id.as_deref(), context)
    }

    /// A client for each instance of the named app on this machine, or else for the selected runtime.
    ///
    /// # Errors
    /// As [`TargetArgs::client`].
    pub fn clients(&self, context: &Context) -> Result<Vec<Client>, Failure> {
        let (Some(id), None) = (&self.app_id, &self.port.sockets) else {
            return Ok(vec![self.client(context)?]);
        };
        let first = self.port.instance(id, context)?;
        let is_further = |app: &RunningApp| {
            (&app.app_id, &app.namespace) == (&first.app_id, &first.namespace)
                && !app.stopped
                && *app != first
        };
        let instances =
            [first.clone()].into_iter().chain(context.running_apps().filter(is_further));
        Ok(instances.map(|app| client_at(app.address(), self.port.timeout, context)).collect())
    }

    /// A client for the configuration store `name`, or without a name for the store of the feature flags. If no runtime
    /// is running and none was selected, the client works directly on the data folder.
    ///
    /// # Errors
    /// As [`TargetArgs::client`], and when the settings or resources that locate the store cannot be read.
    pub fn store_client(&self, name: Option<&str>, context: &Context) -> Result<Client, Failure> {
        let PortArgs { http_port, sockets, timeout } = &self.port;
        let is_named = self.app_id.is_some() || http_port.is_some() || sockets.is_some();
        if is_named || context.running_apps().next().is_some() {
            return self.client(context);
        }
        let address = (context.store_in_folder)(context, name)?;
        Ok(Client::new(address, None, *timeout, Arc::clone(&context.world) as _))
    }
}

impl PortArgs {
    /// A client for the runtime of `app_id`, else for the one at the given port, else for the first running one.
    pub fn client(&self, app_id: Option<&str>, context: &Context) -> Result<Client, Failure> {
        let address = match (&self.sockets, app_id, self.http_port) {
            (Some(folder), _, _) => Address::Socket(socket(folder, app_id)?),
            (None, Some(id), _) => self.instance(id, context)?.address(),
            (None, None, Some(port)) => Address::Port(port),
            (None, None, None) => {
                first_app(context)?.map_or(Address::Port(DEFAULT_PORT), |app| app.address())
            }
        };
        Ok(client_at(address, self.timeout, context))
    }

    /// The instance of the app `id` at the given port. A port that only the environment names may be another app's.
    fn instance(&self, id: &str, context: &Context) -> Result<RunningApp, Failure> {
        let is_chosen = |app: &RunningApp| {
            is_meant(context, app, Some(id)) && Some(app.http_port) == self.http_port
        };
        let inherited =
            context.environment.get("DAPR_HTTP_PORT").and_then(|port| port.parse().ok());
        match (context.running_apps().find(is_chosen), self.http_port) {
            (Some(chosen), _) => Ok(chosen),
            (None, Some(port)) if Some(port) != inherited => {
                let what = format!("no app called {id:?} is running at the port {port}");
                Err(Failure::new("OUTR-0022", Exit::NotFound, what).help(
                    "give --app-id or --dapr-http-port alone; `outrigger list` shows what runs",
                ))
            }
            (None, _) => find(context, id),
        }
    }
}

/// Of the [meant](is_meant) apps, the one at the default port, or else the oldest. If the choice is not clear, standard error says once which
/// one was chosen.
fn first_app(context: &Context) -> Result<Option<RunningApp>, Failure> {
    static NOTED: Once = Once::new();
    let (apps, others): (Vec<_>, Vec<_>) =
        context.running_apps().partition(|app| is_meant(context, app, None));

    // A runtime with ports of its own, such as the demo's, is less likely to be meant, even if it is older.
    let Some(first) = apps.iter().find(|app| app.http_port == DEFAULT_PORT).or(apps.first()) else {
        return others.first().map_or(Ok(None), |other| Err(in_another_namespace(context, other)));
    };
    let name = full_name(first);
    if apps.iter().any(|app| full_name(app) != name) {
        NOTED.call_once(|| {
            output::note(&format!("several apps run: using {name}; --app-id chooses another"))
        });
    }
    Ok(Some(first.clone()))
}

/// The namespace that the environment names.
#[must_use]
pub fn given_namespace(context: &Context) -> Option<&str> {
    context.environment.get("NAMESPACE").filter(|namespace| !namespace.is_empty())
}

/// Whether a command for the app `name`, or for any app, may act on `app`. Only `namespace/id` leads out of the environment's namespace.
#[must_use]
pub fn is_meant(context: &Context, app: &RunningApp, name: Option<&str>) -> bool {
    let is_in_given = given_namespace(context).is_none_or(|namespace| app.is_in(namespace));
    name.map_or(is_in_given, |name| app.is_called(name) && (is_in_given || name.contains('/')))
}

fn in_another_namespace(context: &Context, app: &RunningApp) -> Failure {
    let environment_namespace = given_namespace(context).unwrap_or_default();
    let namespace = namespace_or_default(app.namespace.as_deref().unwrap_or_default());
    let id = &app.app_id;
    Failure::new(
        "OUTR-0022",
        Exit::NotFound,
        format!("{id} runs in the namespace {namespace}, but the environment names {environment_namespace}"),
    )
    .help(format!("start it in {environment_namespace}, or name it as {namespace}/{id}"))
}

/// Its id, after its namespace unless that is the default one.
fn full_name(app: &RunningApp) -> StorageName {
    StorageName::new(app.namespace.as_deref().unwrap_or_default(), &app.app_id)
}

/// A client for the runtime at `address`, with the tokens of the environment.
pub fn client_at(address: Address, timeout: Duration, context: &Context) -> Client {
    let token = context.environment.get("DAPR_API_TOKEN").map(ToOwned::to_owned);
    let admin_token = ADMIN_TOKEN_VARIABLES.iter().find_map(|name| context.environment.get(name));
    Client::new(address, token, timeout, Arc::clone(&context.world) as _)
        .with_admin_token(admin_token.map(|token| token.trim().to_owned()))
}

/// The socket in `folder` of the runtime of `app_id`, or without an id the only HTTP socket there.
pub fn socket(folder: &Path, app_id: Option<&str>) -> Result<PathBuf, Failure> {
    if let Some(id) = app_id {
        return Ok(folder.join(socket_name(id, "http")));
    }

    let refused = |what: String| {
        let failure = Failure::new("OUTR-0022", Exit::NotFound, what);
        failure.at(format!("--unix-domain-socket {}", folder.display())).help("name the app")
    };
    let entries = std::fs::read_dir(folder);
    let entries =
        entries.map_err(|error| refused("the folder cannot be read".into()).why(error))?;
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let is_socket = |path: &PathBuf| path.to_string_lossy().ends_with("-http.socket");
    let mut sockets = paths.filter(is_socket);
    match (sockets.next(), sockets.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(refused("no runtime has a socket in that folder".into())),
        _ => Err(refused("several runtimes have sockets in that folder".into())),
    }
}

/// Why an argument is no duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// It is a number of seconds that is negative, too large or not finite.
    #[error(transparent)]
    Seconds(#[from] TryFromFloatSecsError),
    /// It is neither a number nor a duration with units.
    #[error(transparent)]
    Misspelt(#[from] Misspelt),
}

/// Parses a duration: `5s`, `1m30s`, or a number of seconds.
pub fn seconds(text: &str) -> Result<Duration, DurationError> {
    if let Ok(count) = text.trim().parse::<f64>() {
        return Ok(Duration::try_from_secs_f64(count)?);
    }
    Ok(spellings::duration(text)?)
}

/// The running app called `id`, which may be `namespace/id`. For an id alone, it has to be in the environment's namespace.
/// Without one, the default namespace is preferred.
pub fn find(context: &Context, id: &str) -> Result<RunningApp, Failure> {
    let apps: Vec<RunningApp> = context.running_apps().collect();
    let named = || apps.iter().filter(|app| app.is_called(id));
    let environment_namespace = given_namespace(context);
    let in_namespace = named()
        .find(|app| id.contains('/') || app.is_in(environment_namespace.unwrap_or_default()));
    let candidate = in_namespace.or_else(|| named().next());
    if let Some(app) = candidate
        && !id.contains('/')
    {
        let namespace = namespace_or_default(app.namespace.as_deref().unwrap_or_default());
        match environment_namespace {
            Some(_) if in_namespace.is_none() => return Err(in_another_namespace(context, app)),
            None if named().any(|other| !other.is_in(namespace)) => {
                output::note(&format!("{id} runs in several namespaces: using {namespace}/{id}"));
            }
            _ => {}
        }
    }

    candidate.cloned().ok_or_else(|| {
        let running: Vec<StorageName> = apps.iter().map(full_name).collect();
        let what = format!("no app called {id:?} is running here");
        Failure::new("OUTR-0022", Exit::NotFound, what).help(if running.is_empty() {
            "start one with `outrigger run`; `outrigger list` shows what runs".to_owned()
        } else {
            let running = running.join(", ");
            format!("running: {running}; for an app of another host, run the command there or use the console; for one that is stopped, start `outrigger sidecar` with its --app-id")
        })
    })
}

/// Data given on the command line, byte for byte: the text itself, `@file`, or `-` or `@-` for stdin.
pub fn bytes(argument: &str) -> Result<Bytes, Failure> {
    let read = match argument.strip_prefix('@') {
        Some("-") => {
            let mut content = Vec::new();
            std::io::stdin().read_to_end(&mut content).map(|_| content)
        }
        Some(path) => std::fs::read(path),
        None if argument == "-" => return bytes("@-"),
        None => return Ok(Bytes::copy_from_slice(argument.as_bytes())),
    };
    read.map(Bytes::from).map_err(|error| read_failure(argument, &error))
}

/// Like `bytes`, but decoded to UTF-8 text, since Windows editors and shells write other encodings.
///
/// # Errors
/// Also when the encoding cannot be detected, since the stored text would be garbled.
pub fn data(argument: &str) -> Result<Bytes, Failure> {
    let given_bytes = bytes(argument)?;
    let text = spellings::text(&given_bytes).map_err(|error| read_failure(argument, &error))?;
    Ok(Bytes::copy_from_slice(text.as_bytes()))
}

fn read_failure(argument: &str, why: &dyn std::error::Error) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, "the data cannot be read").at(argument).why(why)
}

/// The default content type of `data`: JSON or plain text.
pub fn content_type(data: &[u8]) -> &'static str {
    let json = serde_json::from_slice::<serde::de::IgnoredAny>(data).is_ok();
    if json { "application/json" } else { "text/plain" }
}

#[cfg(test)]
mod tests {
    use super::{bytes, data, seconds};
    use std::time::Duration;

    #[test]
    fn a_file_is_read_as_text_or_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("value.json");
        let given = format!("@{}", path.display());
        let clean = "{\"city\": \"Z\u{fc}rich\"}";
        let wide = format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [clean.into(), format!("\u{feff}{clean}").into_bytes(), wide] {
            std::fs::write(&path, &saved).unwrap();
            assert_eq!(data(&given).unwrap(), clean);
            assert_eq!(bytes(&given).unwrap(), saved);
        }
        std::fs::write(&path, b"Z\xfcrich").unwrap();
        assert!(data(&given).unwrap_err().to_string().contains("not UTF-8"));
    }

    #[test]
    fn times_with_and_without_a_unit() {
        for (text, millis) in [("5", 5_000), ("0.5", 500), ("5s", 5_000), ("1m", 60_000)] {
            assert_eq!(seconds(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for wrong in ["", "soon", "-1", "nan", "1e99"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
