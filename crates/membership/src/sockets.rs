//! The sockets of the processes that share a data folder: two each, in the folder's own `peers`.
//!
//! | file | what comes through it |
//! |---|---|
//! | `<process>.sock` | HTTP: calls to the apps of the process; upgraded, what [`connect`] asks for |
//! | `<process>-beat.sock` | heartbeats: one message each |
//! | `<process>/peers/` | the same two for each process of another host, as that process here reaches them |
//!
//! Only the folder's user can access the folder and the sockets. A process is alive exactly as long as its sockets are
//! open: the kernel refuses a connection to the socket of a dead process at once, which is more reliable than a file or
//! a timeout. This file knows only the sockets of one machine; `peers/liveness.rs` also asks the other hosts.

use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::{body::Bytes, client::conn::http1, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use outrigger_engine_remote::SocketPath;
use outrigger_events::Connection;
use outrigger_kernel::World;
use outrigger_platform::{FULL_BACKLOG_REFUSES, SocketFolder, has_no_listener};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::{
    net::{UnixDatagram, UnixListener, UnixStream},
    sync::Notify,
};

/// Suffixes of the socket files.
pub(crate) const HTTP: &str = ".sock";
pub(crate) const HEARTBEATS: &str = "-beat.sock";
/// Characters in the name of a process.
pub(crate) const NAME_BYTES: usize = 16;

/// Whether `name` is a valid process name, and so safe to use in a socket path.
pub(crate) fn is_process(name: &str) -> bool {
    name.len() == NAME_BYTES && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// What an attempt to connect says about the socket of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// It accepts connections.
    Open,
    /// It has no file.
    Missing,
    /// Its file is there, but nobody listens.
    Refused,
    /// The attempt proves nothing: there are no descriptors left, or the backlog is full.
    Unknown,
}

/// Processes whose socket has refused a call or a heartbeat, and that are to be probed.
#[derive(Debug, Default)]
pub(crate) struct RefusedSockets {
    processes: Mutex<BTreeSet<String>>,
    notify: Notify,
}

impl RefusedSockets {
    pub(crate) fn add(&self, process: &str) {
        self.processes.lock().insert(process.to_owned());
        self.notify.notify_one();
    }

    pub(crate) async fn until_added(&self) {
        self.notify.notified().await;
    }

    pub(crate) fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.processes.lock())
    }
}

/// The sockets of this process, and the paths to those of the other processes.
#[derive(Debug)]
pub(crate) struct PeerSockets {
    own: String,
    folder: PathBuf,
    opened: AtomicBool,
    /// The same folder, for paths that have to fit into a socket address.
    addresses: SocketFolder,
}

/// The open sockets of this process.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) http: UnixListener,
    pub(crate) heartbeats: UnixDatagram,
}

impl PeerSockets {
    /// The sockets of a process called `own` in the data folder `data`. Opens nothing yet.
    pub(crate) fn new(data: &Path, own: String) -> Self {
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let folder = data.join("peers");
        Self {
            own,
            addresses: SocketFolder::new(folder.clone()),
            folder,
            opened: AtomicBool::new(false),
        }
    }

    /// Opens the sockets, replacing any earlier ones.
    pub(crate) fn open(&self) -> io::Result<Open> {
        // Also creates a missing data folder, private to the user from the start.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        fs::set_permissions(&self.folder, Permissions::from_mode(0o700))?;
        let [http, heartbeats] = self.paths();
        let open = Open { http: http.listen()?, heartbeats: heartbeats.receive()? };
        self.opened.store(true, Ordering::Release);
        Ok(open)
    }

    /// The folder for this process's proxy sockets to other hosts.
    pub(crate) fn proxies(&self) -> PathBuf {
        self.folder.join(&self.own)
    }

    pub(crate) fn own(&self) -> &str {
        &self.own
    }

    /// The file of this process's HTTP socket.
    pub(crate) fn http(&self) -> PathBuf {
        self.folder.join(format!("{}{HTTP}", self.own))
    }

    /// Whether this process can be reached.
    pub(crate) fn are_open(&self) -> bool {
        self.opened.load(Ordering::Acquire)
    }

    /// Waits until the file of one of this process's sockets is deleted.
    pub(crate) async fn lost(&self, world: &dyn World) {
        let paths = self.paths();
        SocketPath::removed(&paths.each_ref(), world).await;
    }

    /// Whether the files of both sockets of this process exist.
    pub(crate) fn exist(&self) -> bool {
        self.has(&self.own, HTTP) && self.has(&self.own, HEARTBEATS)
    }

    fn paths(&self) -> [SocketPath; 2] {
        [HTTP, HEARTBEATS]
            .map(|ending| SocketPath::new(&self.folder.join(format!("{}{ending}", self.own))))
    }

    /// Removes the socket files of this process.
    pub(crate) fn close(&self) {
        self.remove(&self.own);
    }

    /// Removes the socket files and proxies of a dead process.
    pub(crate) fn remove(&self, process: &str) {
        if is_process(process) {
            drop(fs::remove_dir_all(self.folder.join(process)));
        }
        self.remove_sockets(process);
    }

    /// Removes only the socket files of `process`.
    pub(crate) fn remove_sockets(&self, process: &str) {
        for ending in [HTTP, HEARTBEATS] {
            // A leftover file is removed by the next process that probes it.
            drop(fs::remove_file(self.folder.join(format!("{process}{ending}"))));
        }
    }

    /// The processes that have socket files, whether alive or not.
    pub(crate) fn all(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let processes = names.filter_map(|name| {
            // Try the longer suffix first, since it ends with the shorter one.
            let process = name.strip_suffix(HEARTBEATS).or_else(|| name.strip_suffix(HTTP))?;
            Some(process.to_owned())
        });
        let mut processes: Vec<String> = processes.collect();
        processes.sort();
        processes.dedup();
        processes
    }

    /// Tries the socket of `process` in this folder.
    pub(crate) async fn probe(&self, process: &str) -> Probe {
        match self.try_connect(process).await {
            Ok(()) => Probe::Open,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Probe::Missing,
            Err(error) if has_no_listener(&error) => Probe::Refused,
            Err(_) => Probe::Unknown,
        }
    }

    async fn try_connect(&self, process: &str) -> io::Result<()> {
        let path = |ending| self.path_of(process, ending);
        match UnixStream::connect(path(HTTP)?).await {
            Err(error)
                if FULL_BACKLOG_REFUSES && error.kind() == io::ErrorKind::ConnectionRefused =>
            {
                // A datagram socket has no backlog, so only that of a dead process refuses.
                UnixDatagram::unbound()?.connect(path(HEARTBEATS)?).map_err(|_| error)?;
                Err(io::ErrorKind::WouldBlock.into())
            }
            connected => connected.map(drop),
        }
    }

    /// Whether `process` is certainly not behind a socket of this folder.
    pub(crate) async fn is_closed(&self, process: &str) -> bool {
        matches!(self.probe(process).await, Probe::Missing | Probe::Refused)
    }

    /// The path of the HTTP socket of `process`.
    pub(crate) fn http_of(&self, process: &str) -> io::Result<PathBuf> {
        self.path_of(process, HTTP)
    }

    /// The path of the heartbeat socket of `process`.
    pub(crate) fn heartbeats_of(&self, process: &str) -> io::Result<PathBuf> {
        self.path_of(process, HEARTBEATS)
    }

    /// The path of the socket of `process` that has the suffix `ending`.
    pub(crate) fn path_of(&self, process: &str, ending: &str) -> io::Result<PathBuf> {
        self.addresses.short_path(format!("{process}{ending}"))
    }

    /// Whether the file of that socket exists.
    pub(crate) fn has(&self, process: &str, ending: &str) -> bool {
        self.folder.join(format!("{process}{ending}")).exists()
    }

    /// The path of this process's proxy for that socket.
    pub(crate) fn proxy_of(&self, process: &str, ending: &str) -> io::Result<PathBuf> {
        self.addresses.short_path(format!("{}/peers/{process}{ending}", self.own))
    }

    /// Whether `socket`, which is one of those paths, is a proxy.
    pub(crate) fn is_proxy(&self, socket: &Path) -> bool {
        socket.parent().is_some_and(|folder| folder.ends_with(format!("{}/peers", self.own)))
    }
}

/// Connects to `socket` and upgrades the connection to `protocol`. Fails with `Unsupported` if the other process
/// rejects the upgrade, as one of another version does.
pub async fn connect(socket: &Path, protocol: &'static str) -> io::Result<impl Connection + use<>> {
    upgrade(socket, protocol).await.map(TokioIo::new)
}

/// Like [`connect`], but returns the socket itself. In `protocol`, this side must speak first.
pub(crate) async fn connect_bare(socket: &Path, protocol: &'static str) -> io::Result<UnixStream> {
    match upgrade(socket, protocol).await?.downcast::<TokioIo<UnixStream>>() {
        Ok(parts) if parts.read_buf.is_empty() => Ok(parts.io.into_inner()),
        _ => Err(io::Error::other("the other process has spoken first")),
    }
}

async fn upgrade(socket: &Path, protocol: &'static str) -> io::Result<Upgraded> {
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    let request = Request::get("/")
        .header(header::HOST, "peer")
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, protocol)
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;

    let upgraded = async move {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let reason = "the other process runs another version of Outrigger; stop one of them";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        hyper::upgrade::on(response).await.map_err(io::Error::other)
    };
    let (upgraded, _) = tokio::join!(upgraded, connection.with_upgrades());
    upgraded
}

#[cfg(test)]
mod tests {
    use super::{PeerSockets, is_process};
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_process_is_alive_while_its_sockets_are_open() {
        for depth in [0, 20] {
            let data = tempfile::tempdir().unwrap();
            let mut folder = data.path().to_owned();
            folder.extend(std::iter::repeat_n("a-deep-folder", depth));
            let one = PeerSockets::new(&folder, "one".to_owned());
            let other = PeerSockets::new(&folder, "other".to_owned());
            assert!(other.is_closed("one").await);
            let open = one.open().unwrap();
            assert!(!other.is_closed("one").await);
            assert_eq!(other.all(), ["one"]);

            let mode = |name: &str| {
                let path = folder.join("peers").join(name);
                path.metadata().unwrap().permissions().mode() & 0o777
            };
            assert_eq!([mode(""), mode("one.sock"), mode("one-beat.sock")], [0o700, 0o600, 0o600]);
            drop(open);
            assert!(other.is_closed("one").await, "its files are there, but refuse");
            assert_eq!(other.all(), ["one"]);
            other.remove("one");
            assert!(other.all().is_empty());
        }
    }

    #[test]
    fn only_sixteen_hex_digits_are_a_process_name() {
        assert!(is_process("0123456789abcdef"));
        for name in [
            "",
            "../../etc/passwd",
            "0123456789abcde/",
            "0123456789abcdef0",
            "0123456789abcde\u{e9}",
        ] {
            assert!(!is_process(name), "{name}");
        }
    }
}
