//! Reading a run file.

use super::{App, LogDestination, RunFile, SettingValues, clash, paths::Paths};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Severity},
    protection,
    protective::RUN_FILE,
    spellings,
    yaml::{Node, Position, Value},
};
use std::{collections::BTreeMap, path::Path};

/// The type of a field.
enum Shape {
    Text,
    Switch,
    Protocol,
    /// An integer in this range; a value below 1 counts as unset.
    Count(i64, i64),
}

const PORT: Shape = Shape::Count(-1, 65_535);
const COUNT: Shape = Shape::Count(0, 2_147_483_647);

/// A field's name, the key of its setting, and its type.
type Row = (&'static str, &'static str, Shape);

/// The fields that only an app has.
const APP_ONLY: [Row; 9] = [
    ("appPort", "app.port", PORT),
    ("appChannelAddress", "app.channel-address", Shape::Text),
    ("appZone", "app.zone", Shape::Text),
    ("appVersion", "app.version", Shape::Text),
    ("daprHTTPPort", "http.port", PORT),
    ("daprGRPCPort", "grpc.port", PORT),
    ("daprInternalGRPCPort", "peer.port", PORT),
    ("metricsPort", "metrics.port", PORT),
    ("profilePort", "profiling.port", PORT),
];

/// The fields that `common` and every app may have.
const SHARED: [Row; 18] = [
    ("idempotencyKeys", "app.idempotency-keys", Shape::Switch),
    ("appProtocol", "app.protocol", Shape::Protocol),
    ("appSSL", "app.ssl", Shape::Switch),
    ("appMaxConcurrency", "app.max-concurrency", Shape::Count(-1, 2_147_483_647)),
    ("enableAppHealthCheck", "app.health.enabled", Shape::Switch),
    ("appHealthCheckPath", "app.health.path", Shape::Text),
    ("appHealthProbeInterval", "app.health.interval", COUNT),
    ("appHealthProbeTimeout", "app.health.timeout", COUNT),
    ("appHealthThreshold", "app.health.threshold", COUNT),
    ("appHangTimeout", "app.hang-timeout", Shape::Text),
    ("appStartTimeout", "app.start-timeout", Shape::Text),
    ("appLivenessPath", "app.liveness-path", Shape::Text),
    ("appMaxMemory", "app.max-memory", Shape::Text),
    ("logLevel", "log.level", Shape::Text),
    ("enableApiLogging", "api.logging", Shape::Switch),
    ("enableProfiling", "profiling.enabled", Shape::Switch),
    ("placementHostAddress", "placement.address", Shape::Text),
    ("schedulerHostAddress", "scheduler.address", Shape::Text),
];

const PROTOCOLS: [(&str, &str); 5] =
    [("http", "http"), ("https", "https"), ("h2c", "h2c"), ("grpc", "grpc"), ("grpcs", "grpcs")];

const DESTINATIONS: [(&str, LogDestination); 3] = [
    ("file", LogDestination::File),
    ("console", LogDestination::Console),
    ("fileAndConsole", LogDestination::FileAndConsole),
];

/// The shared fields of `common` or of one app.
#[derive(Default)]
struct SharedSettings {
    settings: SettingValues,
    env: BTreeMap<String, String>,
    app_log: Option<LogDestination>,
}

pub(super) fn run_file(report: &mut Report, root: &Node, paths: &Paths<'_>) -> Option<RunFile> {
    protection::enforce(report, RUN_FILE, root);
    let mut fields = Fields::open(report, root, String::new())?;
    let version = match fields.get("version") {
        Some(_) => fields.integer(report, "version", 0..=u32::MAX),
        None => Some(0),
    };
    if let Some(version) = version.filter(|version| *version != 1) {
        let message = match version {
            0 => "the run file has no version".to_owned(),
            other => format!("there is no version {other} of run files"),
        };
        report.error(codes::RUN_FILE_VERSION, fields.position_of("version"), message);
    }
    fields.text(report, "name");

    let common = fields.object(report, "common").map(|mut common| {
        let shared = read_shared(report, &mut common, paths, &paths.base);
        finish(report, common);
        shared
    });
    let common = common.unwrap_or_default();
    let entries = fields.objects(report, "apps").unwrap_or_default();
    if entries.is_empty() {
        let origin = report.origin(fields.position_of("apps"));
        let issue = Issue::error(codes::NO_APPS, origin, "the run file has no apps");
        report.push(fields.suggest_misspelt_key(issue, "apps"));
    }

    let apps: Vec<App> =
        entries.into_iter().map(|entry| read_app(report, entry, paths, &common)).collect();
    clash::check(report, &apps);

    // An app without a command but with a port is started elsewhere.
    let is_runnable = |app: &App| !app.command.is_empty() || app.settings.contains_key("app.port");
    if report.errors() == 0 && !apps.iter().any(is_runnable) {
        let position = fields.position_of("apps");
        let issue = Issue::error(
            codes::NO_APPS,
            report.origin(position),
            "there is nothing to run: no app has a command",
        );
        report.push(issue.remedy("Give an app its command, or the appPort it listens on."));
    }
    fields.finish(report);
    Some(RunFile { origin: report.origin(root.position), apps })
}

fn read_app(
    report: &mut Report,
    mut fields: Fields<'_>,
    paths: &Paths<'_>,
    common: &SharedSettings,
) -> App {
    let dir = fields.required(report, "appDirPath");
    let app_dir = paths.resolve(&paths.base, &dir);
    if !dir.is_empty() {
        check_exists(report, fields.position_of("appDirPath"), paths, &app_dir);
    }

    let folder = app_dir.file_name().map(|name| name.to_string_lossy().into_owned());
    let app_id = fields.string(report, "appID").or(folder).unwrap_or_default();
    let of_app = read_shared(report, &mut fields, paths, &app_dir);
    let mut settings = common.settings.clone();

    // The app's own `.dapr` folder overrides `common`.
    for (key, name) in [("resources.paths", "resources"), ("config.paths", "config.yaml")] {
        let beside = app_dir.join(".dapr").join(name);
        if paths.exists(&beside) {
            settings.insert(key, vec![beside.display().to_string()]);
        }
    }
    settings.extend(of_app.settings);
    settings.extend(read_settings(report, &mut fields, &APP_ONLY));
    let weight = fields.integer(report, "appWeight", 0..=1_000_u32);
    settings.extend(weight.map(|weight| ("app.weight", vec![weight.to_string()])));

    let socket = fields.text(report, "unixDomainSocket");
    let socket = socket.map(|path| paths.resolve(&app_dir, path).display().to_string());
    settings.extend(socket.map(|folder| ("unix-domain-socket", vec![folder])));
    for name in ["containerImage", "containerImagePullPolicy", "createService"] {
        // For clusters only; accepted, so that a file made for both gets no warning.
        fields.get(name);
    }
    settings.insert("app.id", vec![app_id.clone()]);
    let mut env = common.env.clone();
    env.extend(of_app.env);

    let command = read_command(report, &mut fields);
    let app = App {
        app_id,
        app_dir,
        command,
        env,
        settings,
        app_log: of_app.app_log.or(common.app_log).unwrap_or(LogDestination::FileAndConsole),
        origin: report.origin(fields.position()),
    };
    finish(report, fields);
    app
}

/// Reports the unread fields, with a hint for environment variables that belong under `env`.
fn finish(report: &mut Report, mut fields: Fields<'_>) {
    let variable = |key: &str| {
        key.contains(|c: char| c.is_ascii_uppercase())
            && key.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    let is_like_env = |key: &str| key.starts_with("env") || spellings::is_slip(key, "env");
    while let Some((key, position)) = fields.take_unread(|key| variable(key) || is_like_env(key)) {
        let message = format!("{} is not known and has no effect", fields.path_of(key));
        let has_token =
            is_token(key) || fields.key_positions(key).iter().any(|(name, _)| is_token(name));
        let severity = if has_token { Severity::Error } else { Severity::Warning };
        let issue = Issue::new(severity, codes::UNKNOWN_FIELD, report.origin(position), message);
        report.push(issue.remedy("Variables of the app belong below env: move it there."));
    }
    fields.finish(report);
}

fn read_command(report: &mut Report, fields: &mut Fields<'_>) -> Vec<String> {
    let position = fields.position_of("command");
    let sentence = match fields.get("command").map(|node| &node.value) {
        Some(Value::Scalar(scalar)) => scalar.text.contains(char::is_whitespace),
        _ => false,
    };
    if sentence {
        let path = fields.path_of("command");
        let message = format!("{path} needs a list of words, not one string with spaces");
        let issue = Issue::error(codes::WRONG_TYPE, report.origin(position), message);
        report.push(issue.remedy("Write [\"python3\", \"app.py\"] instead of \"python3 app.py\"."));
    }

    let command = fields.texts(report, "command").unwrap_or_default();
    let misspelt = |key: &str| spellings::nearest(key, ["command"]).is_some();
    if command.is_empty()
        && let Some((key, position)) = fields.take_unread(misspelt)
    {
        // An error, or the runtime would start beside an app that never does.
        let message = format!("{} is not known, and the app has no command", fields.path_of(key));
        let issue = Issue::error(codes::UNKNOWN_FIELD, report.origin(position), message);
        report.push(issue.remedy("Did you mean command?"));
    }
    command
}

fn read_shared(
    report: &mut Report,
    fields: &mut Fields<'_>,
    paths: &Paths<'_>,
    base: &Path,
) -> SharedSettings {
    fields.get("runtimePath");
    let mut settings = read_settings(report, fields, &SHARED);
    for (name, key) in [
        ("resourcesPaths", "resources.paths"),
        ("resourcesPath", "resources.paths"),
        ("configFilePath", "config.paths"),
    ] {
        for text in fields.texts(report, name).unwrap_or_default() {
            if text.is_empty() {
                continue;
            }
            let path = paths.resolve(base, &text);
            check_exists(report, fields.position_of(name), paths, &path);
            settings.entry(key).or_default().push(path.display().to_string());
        }
    }

    let addresses = fields.text(report, "apiListenAddresses").unwrap_or_default().split(',');
    let addresses = addresses.map(|address| address.trim().to_owned());
    let addresses: Vec<String> = addresses.filter(|address| !address.is_empty()).collect();
    if !addresses.is_empty() {
        settings.insert("listen-addresses", addresses);
    }

    for (name, older, unit, key) in [
        ("maxBodySize", "daprHTTPMaxRequestSize", 1 << 20, "limits.body-size"),
        ("readBufferSize", "daprHTTPReadBufferSize", 1 << 10, "limits.header-size"),
    ] {
        let size = size(report, fields, name, older, unit);
        settings.extend(size.map(|bytes| (key, vec![bytes.to_string()])));
    }

    // Validated and ignored: the runtime's log goes where its settings say.
    fields.choice(report, "daprdLogDestination", &DESTINATIONS);
    SharedSettings {
        settings,
        env: read_env(report, fields),
        app_log: fields.choice(report, "appLogDestination", &DESTINATIONS),
    }
}

/// Whether the variable `name` is a token without which an API is open.
fn is_token(name: &str) -> bool {
    crate::is_runtime_secret(name) && name.ends_with("TOKEN") && !name.contains("JOIN")
}

fn read_env(report: &mut Report, fields: &mut Fields<'_>) -> BTreeMap<String, String> {
    let env = fields.text_map(report, "env").unwrap_or_default();
    for (name, position) in
        fields.key_positions("env").into_iter().filter(|(name, _)| is_token(name))
    {
        let message = match env.get(name).map(|value| value.trim()) {
            Some("") => format!("{name} is empty, so no token would be asked for"),
            Some(value) if value.starts_with("${") => format!(
                "{name} is not filled in here, so the placeholder itself would be the token"
            ),
            _ => continue,
        };
        let issue = Issue::error(codes::PROTECTION_VOID, report.origin(position), message);
        report.push(issue.remedy(
            "Write the token, or remove this line and set the variable where you start Outrigger.",
        ));
    }
    env
}

fn read_settings(report: &mut Report, fields: &mut Fields<'_>, rows: &[Row]) -> SettingValues {
    let mut settings = SettingValues::new();
    for (name, key, shape) in rows {
        let text = match shape {
            Shape::Text => fields.string(report, name),
            Shape::Switch => fields.switch(report, name).map(|on| on.to_string()),
            Shape::Protocol => fields.choice(report, name, &PROTOCOLS).map(str::to_owned),
            Shape::Count(from, to) => {
                let count = fields.integer(report, name, *from..=*to).filter(|count| *count > 0);
                count.map(|count| count.to_string())
            }
        };
        settings.extend(text.map(|text| (*key, vec![text])));
    }
    settings
}

/// Reads a size in bytes from the field `name`, or from the field `older`, which counts in `unit`.
fn size(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    older: &'static str,
    unit: u64,
) -> Option<u64> {
    let by_unit = fields.integer(report, older, -1..=i64::from(i32::MAX)).map(|count| {
        // A negative count lifts the limit, as it does in the newer form.
        u64::try_from(count).map_or(u64::MAX, |count| count.saturating_mul(unit))
    });
    let Some(text) = fields.text(report, name) else { return by_unit };
    spellings::size(text)
        .map_err(|bad| {
            let message = format!("{}: {bad}", fields.path_of(name));
            report.error(codes::BAD_VALUE, fields.position_of(name), message);
        })
        .ok()
}

fn check_exists(report: &mut Report, position: Position, paths: &Paths<'_>, path: &Path) {
    if !paths.exists(path) {
        report.error(codes::NO_SUCH_PATH, position, format!("{} does not exist", path.display()));
    }
}
