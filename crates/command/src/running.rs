//! Discovery of the runtimes that run on this machine, for `list`, `stop` and commands that need a port.
//!
//! Every runtime keeps one small file with its apps and ports; each reader of the folder removes files whose process is
//! gone. A file names the start time of its process beside the id, because ids are reused.
//! The operating system is asked, not the registry: these runtimes may have different stores, or none.

use crate::{Environment, client::Address};
use outrigger_kernel::AppName;
use outrigger_platform as platform;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// A running runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Running {
    /// Its process.
    pub pid: i32,
    /// Its version; empty for older releases, which do not record it.
    #[serde(default)]
    pub version: String,
    /// When that process started, as [`platform::started`] reports it.
    pub started: u64,
    /// Seconds since 1970 when it was ready.
    pub since: u64,
    /// The command line as given.
    pub command: String,
    /// The multi-app file, if any.
    pub run_file: Option<PathBuf>,
    /// Where its data is; `None` in memory.
    pub data_dir: Option<PathBuf>,
    /// Its apps.
    pub apps: Vec<RunningApp>,
    /// The address of its console, if it serves one.
    #[serde(default)]
    pub console: Option<String>,
}

impl Running {
    /// Whether its process still runs, and not another one of the same id.
    pub fn is_alive(&self) -> bool {
        platform::is_running(self.pid, self.started)
    }
}

/// An app of a running runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunningApp {
    /// Its id.
    pub app_id: String,
    /// Its namespace; `None` if its runtime does not tell.
    #[serde(default)]
    pub namespace: Option<String>,
    /// Port of its HTTP API.
    pub http_port: u16,
    /// Port of its gRPC API.
    pub grpc_port: u16,
    /// The canonical path of the Unix socket of its HTTP API, if it has sockets instead of ports.
    #[serde(default)]
    pub http_socket: Option<PathBuf>,
    /// Port of its metrics; 0 for none.
    pub metrics_port: u16,
    /// Port it listens on; 0 for none.
    pub app_port: u16,
    /// Its process; 0 when we did not start it, or it has ended.
    pub app_pid: i32,
    /// Its exit code, once it has ended.
    #[serde(default)]
    pub app_ended: Option<u8>,
    /// Whether the app and its sidecar were stopped.
    #[serde(default)]
    pub stopped: bool,
    /// Its command line.
    pub command: String,
    /// Where its resources are; none for the default components.
    #[serde(default)]
    pub resources: Vec<PathBuf>,
}

impl RunningApp {
    /// Whether `name` is its id, or its `namespace/id`.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        match name.split_once('/') {
            Some((namespace, id)) => self.app_id == id && self.is_in(namespace),
            None => self.app_id == name,
        }
    }

    /// Whether `other` has the same id and namespace.
    #[must_use]
    pub fn is_same_app(&self, other: &Self) -> bool {
        self.app_id == other.app_id && self.is_in(other.namespace.as_deref().unwrap_or_default())
    }

    /// Whether it is in `namespace`, or may be.
    pub(crate) fn is_in(&self, namespace: &str) -> bool {
        let Some(app_namespace) = &self.namespace else { return true };
        AppName::new(app_namespace, &self.app_id).is_in(namespace)
    }

    /// Where its HTTP API is served.
    pub fn address(&self) -> Address {
        self.http_socket.clone().map_or(Address::Port(self.http_port), Address::Socket)
    }
}

/// The file name of an app's socket for `api`, which is `http` or `grpc`.
pub fn socket_name(app_id: &str, api: &str) -> String {
    format!("dapr-{app_id}-{api}.socket")
}

/// Where the files are: `$XDG_RUNTIME_DIR`, else the state folder of the user, else the folder for temporary files.
pub fn folder(environment: &Environment) -> PathBuf {
    let override_folder = environment.get("OUTRIGGER_RUN_DIR").map(PathBuf::from);
    let runtime =
        || environment.get("XDG_RUNTIME_DIR").map(|base| Path::new(base).join("outrigger"));
    let state =
        || environment.get("XDG_STATE_HOME").map(|base| Path::new(base).join("outrigger/run"));
    let home =
        || environment.get("HOME").map(|home| Path::new(home).join(".local/state/outrigger/run"));
    override_folder
        .or_else(runtime)
        .or_else(state)
        .or_else(home)
        .unwrap_or_else(|| std::env::temp_dir().join("outrigger-run"))
}

/// The file of this process; removed when dropped.
#[derive(Debug)]
pub struct Announcement {
    folder: PathBuf,
    running: Mutex<Running>,
}

impl Announcement {
    /// Writes the file of this process.
    ///
    /// # Errors
    /// When the folder cannot be written. Only `list` and similar commands are affected.
    pub fn write(folder: &Path, running: Running) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        write(folder, &running)?;
        Ok(Self { folder: folder.to_owned(), running: Mutex::new(running) })
    }

    /// Changes the record and rewrites the file.
    pub fn update(&self, change: impl FnOnce(&mut Running)) {
        let mut running = self.running.lock();
        change(&mut running);
        // A write error leaves the old file: a stale port in `list` does little harm.
        drop(write(&self.folder, &running));
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        let pid = self.running.lock().pid;
        // A file that stays behind is removed by the next reader.
        drop(fs::remove_file(self.folder.join(format!("{pid}.json"))));
    }
}

/// Writes a temporary file and renames it, so that a reader never sees a partial file.
fn write(folder: &Path, running: &Running) -> io::Result<()> {
    let unfinished = folder.join(format!("{}.tmp", running.pid));
    fs::write(&unfinished, serde_json::to_vec(running)?)?;
    fs::rename(&unfinished, folder.join(format!("{}.json", running.pid)))
}

/// All runtimes that run, oldest first.
pub fn all(folder: &Path) -> Vec<Running> {
    let mut runtimes = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let Some(mut running) =
            fs::read(&path).ok().and_then(|text| serde_json::from_slice::<Running>(&text).ok())
        else {
            continue;
        };
        if running.is_alive() {
            running.apps.retain(|app| !app.stopped);
            runtimes.push(running);
        } else {
            drop(fs::remove_file(&path));
        }
    }
    runtimes.sort_by_key(|running| (running.since, running.pid));
    runtimes
}

#[cfg(test)]
mod tests {
    use super::{Announcement, Running, all};
    use outrigger_platform as platform;

    fn running(pid: i32, started: u64) -> Running {
        Running {
            console: None,
            pid,
            version: String::new(),
            started,
            since: 1,
            command: "run".into(),
            run_file: None,
            data_dir: None,
            apps: Vec::new(),
        }
    }

    #[test]
    fn live_runtimes_are_listed_and_stale_files_removed() {
        let folder = tempfile::tempdir().unwrap();
        let own = i32::try_from(std::process::id()).unwrap();
        let started = platform::started(own).unwrap();
        let announcement = Announcement::write(folder.path(), running(own, started)).unwrap();
        // The same id with another start time is another process.
        std::mem::forget(Announcement::write(folder.path(), running(1, 0)).unwrap());
        assert_eq!(all(folder.path()), [running(own, started)]);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
        drop(announcement);
        assert!(all(folder.path()).is_empty());
    }
}
