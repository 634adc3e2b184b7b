//! What `outrigger` finds when one of the user's commands runs it: the test runtime, and no runtime, settings or data of this machine.

use crate::messages::Ready;
use outrigger_command::running::{Announcement, Running, RunningApp};
use outrigger_node::settings::{catalogue::CATALOGUE, row};
use std::{collections::BTreeMap, fs, io};
use tempfile::TempDir;

const SETTINGS_FILE: &str = "outrigger.yaml";
const RUN_FOLDER: &str = "run";

/// A folder that lasts for one run.
pub(super) struct Surroundings(TempDir);

impl Surroundings {
    pub(super) fn new() -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join(SETTINGS_FILE), "")?;
        Ok(Self(folder))
    }

    pub(super) fn variables(&self) -> BTreeMap<String, String> {
        let path = |name| self.0.path().join(name).display().to_string();
        BTreeMap::from([
            ("OUTRIGGER_SETTINGS".to_owned(), path(SETTINGS_FILE)),
            ("OUTRIGGER_RUN_DIR".to_owned(), path(RUN_FOLDER)),
            (row("data.dir").variable(), path("data")),
            // Commands such as `state copy` open components themselves.
            (row("components.mode").variable(), "embedded".to_owned()),
        ])
    }

    /// Lets `--app-id` find the apps of the test runtime with the process id `pid`, for as long as the result lives.
    pub(super) fn announce(&self, pid: i32, ready: &Ready) -> io::Result<Announcement> {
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
        Announcement::write(&self.0.path().join(RUN_FOLDER), running)
    }
}

/// The variables of all settings, except those that apps read too, such as `APP_PORT`.
pub(super) fn setting_variables() -> Vec<String> {
    let names = CATALOGUE
        .iter()
        .flat_map(|it| it.env.iter().map(ToString::to_string).chain([it.variable()]));
    names.filter(|name| name.starts_with("OUTRIGGER_")).collect()
}
