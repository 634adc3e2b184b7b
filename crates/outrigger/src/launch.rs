//! The launch plan, built from a command line or a run file: the node, its apps and their processes. Data only.

use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
    supervise::Command,
};
use outrigger_node::{Notice, check::Subject, find_resources, left_out::node_settings, resources};
use outrigger_resources::{
    run_file::{self, App, LogDestination, RunFile},
    system::Extent,
};
use outrigger_settings::{
    Layers, Origin, Strictness,
    app::AppSettings,
    node::{ComponentsMode, NodeSettings},
    read_environment, row,
    watchdog::WatchdogSettings,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The node and apps to start.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    /// The settings that all apps share.
    pub(crate) node: NodeSettings,
    /// The apps, in the order they are started.
    pub(crate) apps: Vec<AppLaunch>,
    /// The run file, if the apps come from one.
    pub(crate) run_file: Option<PathBuf>,
    /// Notices for the user.
    pub(crate) notices: Vec<Notice>,
}

impl Launch {
    /// Its apps, for the check of their files.
    pub(crate) fn subject(&self) -> Subject {
        Subject {
            apps: self.apps.iter().map(|app| app.settings.clone()).collect(),
            extent: if self.run_file.is_some() { Extent::RunFile } else { Extent::Partial },
            ..Subject::default()
        }
    }
}

/// One app.
#[derive(Clone, Debug)]
pub(crate) struct AppLaunch {
    /// The settings of its sidecar.
    pub(crate) settings: AppSettings,
    /// Its process; `None` when it is started elsewhere.
    pub(crate) command: Option<Command>,
    /// When its process is restarted although it has not exited.
    pub(crate) watchdog: Watchdog,
    /// Where its output goes.
    pub(crate) output: LogDestination,
    /// Where its log files go.
    pub(crate) logs_dir: PathBuf,
}

/// Whether an app is restarted when it hangs or uses too much memory.
#[derive(Clone, Debug)]
pub(crate) enum Watchdog {
    Off,
    On(WatchdogSettings),
    /// The settings ask for it, but the app is started elsewhere.
    WithoutProcess,
}

/// Keys of per-app settings, whose flags have no effect together with a run file.
pub(crate) const PER_APP_KEYS: [&str; 10] = [
    "app.id",
    "app.port",
    "app.protocol",
    "app.channel-address",
    "app.max-concurrency",
    "http.port",
    "grpc.port",
    "http.public-port",
    "metrics.port",
    "unix-domain-socket",
];

/// The plan of `sidecar`: the runtime for one app that is started elsewhere.
///
/// # Errors
/// When a setting is out of range.
pub(crate) fn sidecar(layers: &Layers, environment: &Environment) -> Result<Launch, Failure> {
    let settings = AppSettings::read(layers, &default_id(), false)?;
    let app = AppLaunch {
        watchdog: watchdog(layers, &settings.id, None)?,
        settings,
        command: None,
        output: LogDestination::Console,
        logs_dir: PathBuf::new(),
    };
    let node = node_settings(layers, environment, ComponentsMode::Real)?;
    Ok(Launch { node, apps: vec![app], run_file: None, notices: Vec::new() })
}

/// The plan of `gateway`.
///
/// # Errors
/// When a setting is out of range.
pub(crate) fn gateway(layers: &Layers, environment: &Environment) -> Result<Launch, Failure> {
    let mut settings = AppSettings::of_gateway(layers)?;
    find_resources(&mut settings, Path::new(""));
    let mut launch = sidecar(layers, environment)?;
    launch.apps[0].settings = settings;
    Ok(launch)
}

/// The gateway for the routes among the resources of `apps`, if there are any and no app has its id.
fn gateway_beside(layers: &Layers, apps: &[AppLaunch]) -> Result<Option<AppLaunch>, Failure> {
    let is_route = |resource: &outrigger_resources::Resource| match &resource.body {
        outrigger_resources::Body::Gateway(document) => document.is_route(),
        _ => false,
    };
    let mut distinct: Vec<_> = apps.iter().map(|app| &app.settings).collect();
    distinct.dedup_by_key(|settings| &settings.resources);

    let Some(with_routes) = distinct
        .into_iter()
        .find(|settings| resources::read(&settings.resources).resources.iter().any(is_route))
    else {
        return Ok(None);
    };

    let resources = with_routes.resources.clone();
    let configuration = with_routes.configuration.clone();
    let mut settings = AppSettings { resources, configuration, ..AppSettings::of_gateway(layers)? };
    // The gateway has a sidecar's API too, which reaches the same components and apps. So it asks
    // for a token whenever an app's API does.
    for app in std::iter::once(with_routes).chain(apps.iter().map(|launched| &launched.settings)) {
        let api = &mut settings.api;
        api.api_token = api.api_token.take().or_else(|| app.api.api_token.clone());
        api.admin_token = api.admin_token.take().or_else(|| app.api.admin_token.clone());
    }

    let port = settings.gateway.as_ref().map(|gateway| gateway.listen.port());
    if let Some(app) = apps
        .iter()
        .find(|app| app.settings.channel.as_ref().is_some_and(|channel| channel.port == port))
    {
        let what =
            format!("the app {} has the port of the gateway that its routes get", app.settings.id);
        return Err(Failure::new("OUTR-0001", Exit::Usage, what)
            .help("choose another with --gateway-listen"));
    }

    let is_free = apps.iter().all(|app| app.settings.id != settings.id);
    Ok(is_free.then(|| AppLaunch {
        settings,
        command: None,
        watchdog: Watchdog::Off,
        output: LogDestination::Console,
        logs_dir: PathBuf::new(),
    }))
}

/// The plan of `run -- command`: one app, which is started as a child process if there is a command.
///
/// # Errors
/// When a setting is out of range.
pub(crate) fn one_app(
    layers: &Layers,
    environment: &Environment,
    command: &[String],
) -> Result<Launch, Failure> {
    let mut settings = AppSettings::read(layers, &default_id(), !command.is_empty())?;
    find_resources(&mut settings, Path::new(""));
    let folder = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("."));
    let logs_dir = logs_dir(&folder);
    let command = process(command, folder, BTreeMap::new());
    let watchdog = watchdog(layers, &settings.id, command.as_ref())?;
    let app = AppLaunch { settings, command, watchdog, output: LogDestination::Console, logs_dir };
    let node = node_settings(layers, environment, ComponentsMode::Auto)?;
    Ok(Launch { node, apps: vec![app], run_file: None, notices: Vec::new() })
}

/// The plan of `run -f file`: all apps of the run file.
///
/// # Errors
/// When the file has errors, or an app's settings are out of range.
pub(crate) fn from_run_file(
    layers: &Layers,
    environment: &Environment,
    path: &Path,
) -> Result<Launch, Failure> {
    let (file, mut issues) = run_file::load(path);
    Strictness::of(layers).apply(&mut issues);
    resources::check(&issues, |count| {
        let what = format!("the run file cannot be used: {count} mistakes");
        Failure::new("OUTR-0024", Exit::Usage, what).at(path.display())
    })?;

    let file = file.ok_or_else(|| {
        Failure::new("OUTR-0024", Exit::Usage, "the run file cannot be used").at(path.display())
    })?;
    let path = &file.origin.file;
    Ok(Launch {
        apps: apps_of(layers, &file)?,
        node: node_settings(layers, environment, ComponentsMode::Auto)?,
        run_file: Some(path.canonicalize().unwrap_or_else(|_| path.to_path_buf())),
        notices: issues.iter().map(Notice::from).collect(),
    })
}

/// The plans for the apps of a run file, and for the gateway if they have routes.
///
/// # Errors
/// When an app's settings are out of range.
pub(crate) fn apps_of(layers: &Layers, file: &RunFile) -> Result<Vec<AppLaunch>, Failure> {
    let folder = file.origin.file.parent().unwrap_or(Path::new(""));
    let apps = file.apps.iter().map(|app| app_from_run_file(layers, folder, app));
    let mut apps: Vec<_> = apps.collect::<Result<_, _>>()?;
    apps.extend(gateway_beside(layers, &apps)?);
    Ok(apps)
}

/// The plan for one app of a run file in `folder`. The app's own values override the common ones.
fn app_from_run_file(layers: &Layers, folder: &Path, app: &App) -> Result<AppLaunch, Failure> {
    let mut layers = layers.clone();
    // The app's variables also configure its sidecar, for example with a token.
    let environment: Environment = app.env.clone().into_iter().collect();
    read_environment(&mut layers, &environment)?;
    for (key, values) in &app.settings {
        let origin = Origin::RunFile(format!("{} (app {})", app.origin, app.app_id));
        layers.set(row(key), values.clone(), origin)?;
    }

    let mut settings = AppSettings::read(&layers, &app.app_id, !app.command.is_empty())?;
    find_resources(&mut settings, folder);
    settings.environment = environment;
    settings.folder = app.app_dir.clone();
    let command = process(&app.command, app.app_dir.clone(), app.env.clone());
    let watchdog = watchdog(&layers, &app.app_id, command.as_ref())?;
    let logs_dir = logs_dir(&app.app_dir);
    Ok(AppLaunch { settings, command, watchdog, output: app.app_log, logs_dir })
}

/// The watchdog of an app. One that is started elsewhere, such as in a debugger, is not refused for its limits.
fn watchdog(layers: &Layers, app_id: &str, command: Option<&Command>) -> Result<Watchdog, Failure> {
    if !WatchdogSettings::is_asked_for(layers) {
        return Ok(Watchdog::Off);
    }
    if command.is_none() {
        return Ok(Watchdog::WithoutProcess);
    }
    let settings = WatchdogSettings::read(layers);
    settings
        .map(Watchdog::On)
        .map_err(|failure| failure.why(format!("it applies to the app {app_id}")))
}

fn process(line: &[String], folder: PathBuf, env: BTreeMap<String, String>) -> Option<Command> {
    (!line.is_empty()).then(|| Command { line: line.to_vec(), folder, env })
}

fn logs_dir(folder: &Path) -> PathBuf {
    folder.join(".dapr").join("logs")
}

/// The default app id: the name of the current folder, with invalid characters replaced.
fn default_id() -> String {
    let folder = std::env::current_dir().ok();
    let name =
        folder.as_deref().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or("app");
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let id: String = name.chars().map(|c| if fits(c) { c } else { '-' }).collect();
    let id = id.trim_matches('-');
    if id.is_empty() { "app".to_owned() } else { id.to_owned() }
}
