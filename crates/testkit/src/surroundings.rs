//! What the apps and commands of a test find around them: the test runtime, and no runtime, settings or data of this machine.

use crate::messages::Ready;
use outrigger_command::running::{Announcement, Running, RunningApp};
use outrigger_settings::{
    catalogue::{self, CATALOGUE},
    row,
};
use std::{collections::BTreeMap, fs, io, sync::OnceLock};
use tempfile::TempDir;

const SETTINGS_FILE: &str = "outrigger.yaml";
const RUN_FOLDER: &str = "run";
/// For a command that runs before the runtime does. Without any port, clients would use the default one.
const NO_PORT: u16 = 0;

/// A folder that lasts for one run.
pub(crate) struct Surroundings {
    announcement: OnceLock<Announcement>,
    folder: TempDir,
}

impl Surroundings {
    pub(crate) fn new() -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join(SETTINGS_FILE), "")?;
        Ok(Self { announcement: OnceLock::new(), folder })
    }

    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let path = |name| self.folder.path().join(name).display().to_string();
        let mut variables = BTreeMap::from([
            ("OUTRIGGER_SETTINGS".to_owned(), path(SETTINGS_FILE)),
            ("OUTRIGGER_RUN_DIR".to_owned(), path(RUN_FOLDER)),
            (row("data.dir").variable(), path("data")),
            // Commands such as `state copy` open components themselves.
            (row("components.mode").variable(), "embedded".to_owned()),
        ]);
        variables.extend(address_variables(NO_PORT, NO_PORT));
        variables
    }

    /// Lets `--app-id` find the apps of the test runtime with the process id `pid`.
    pub(crate) fn announce(&self, pid: i32, ready: &Ready) -> io::Result<()> {
        let apps = ready.apps.iter().map(|(id, ports)| RunningApp {
            app_id: id.clone(),
            namespace: None,
            http_port: ports.port,
            grpc_port: ports.port,
            http_socket: None,
            metrics_port: 0,
            app_port: 0,
            app_pid: 0,
            app_ended: None,
            stopped: false,
            command: String::new(),
            resources: Vec::new(),
        });

        let running = Running {
            pid,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started: outrigger_platform::started(pid).unwrap_or_default(),
            since: 0,
            command: "outrigger test-runtime".to_owned(),
            run_file: None,
            data_dir: None,
            apps: apps.collect(),
            console: None,
        };

        let announcement = Announcement::write(&self.folder.path().join(RUN_FOLDER), running)?;
        self.announcement.get_or_init(|| announcement);
        Ok(())
    }
}

/// The variables of this process that a child must not inherit, if it is `given` these. With the `APP_PORT` of a real app, for
/// example, an app under test could get real calls.
pub(crate) fn not_inherited(given: &BTreeMap<String, String>) -> Vec<String> {
    let names = CATALOGUE.iter().flat_map(|setting| {
        setting.env.iter().map(ToString::to_string).chain([setting.variable()])
    });
    let names = names.filter(|name| name.starts_with("OUTRIGGER_") || name == "APP_PORT");
    names.chain(withheld_variables()).filter(|name| !given.contains_key(name)).collect()
}

/// The variables by which SDKs find their runtime.
pub(crate) fn address_variables(http_port: u16, grpc_port: u16) -> [(String, String); 2] {
    [("DAPR_HTTP_PORT", http_port), ("DAPR_GRPC_PORT", grpc_port)]
        .map(|(name, port)| (name.to_owned(), port.to_string()))
}

/// The variables that apps and commands do not get: those that SDKs prefer to the ports could lead them to a real runtime.
pub(crate) fn withheld_variables() -> Vec<String> {
    let addresses = [
        "DAPR_HTTP_ENDPOINT",
        "DAPR_GRPC_ENDPOINT",
        "DAPR_RUNTIME_HOST",
        "DAPR_GRPC_HOST",
        "DAPR_SIDECAR_IP",
        "DAPR_CLIENT_PORT",
    ];
    [catalogue::withheld_variables(), addresses.map(str::to_owned).into()].concat()
}
