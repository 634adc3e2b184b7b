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
//! a timeout.

use super::remote::{RemoteStore, is_process};
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::{body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;
use outrigger_engine_remote::SocketPath;
use outrigger_events::Connection;
use outrigger_kernel::World;
use outrigger_platform::{FULL_BACKLOG_REFUSES, SocketFolder};
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::{
    net::{UnixDatagram, UnixListener, UnixStream},
    sync::watch,
};

/// Suffixes of the socket files.
const HTTP: &str = ".sock";
const HEARTBEATS: &str = "-beat.sock";

/// The sockets of this process, and the paths to those of the other processes.
#[derive(Debug)]
pub(super) struct PeerSockets {
    pub(super) own: String,
    folder: PathBuf,
    opened: AtomicBool,
    /// The same folder, for paths that have to fit into a socket address.
    addresses: SocketFolder,
    /// Set where there are processes on other hosts.
    remote: OnceLock<Arc<RemoteStore>>,
    /// The processes whose heartbeats have been missing for a while.
    pub(super) silent: watch::Sender<BTreeSet<String>>,
}

/// The open sockets of this process.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) http: UnixListener,
    pub(super) heartbeats: UnixDatagram,
}

impl PeerSockets {
    /// The sockets of a process called `own` in the data folder `data`. Opens nothing yet.
    pub(super) fn new(data: &Path, own: String) -> Self {
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let folder = data.join("peers");
        Self {
            own,
            addresses: SocketFolder::new(folder.clone()),
            folder,
            opened: AtomicBool::new(false),
            remote: OnceLock::new(),
            silent: watch::Sender::default(),
        }
    }

    /// Opens the sockets, replacing any earlier ones.
    pub(super) fn open(&self) -> io::Result<Open> {
        // Also creates a missing data folder, private to the user from the start.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        fs::set_permissions(&self.folder, Permissions::from_mode(0o700))?;
        let [http, heartbeats] = self.paths();
        let open = Open { http: http.listen()?, heartbeats: heartbeats.receive()? };
        self.opened.store(true, Ordering::Release);
        Ok(open)
    }

    /// Routes to processes that have no local socket through `store`.
    pub(super) fn route_through(&self, store: Arc<RemoteStore>) {
        // A data folder is opened once.
        drop(self.remote.set(store));
    }

    /// The folder for this process's proxy sockets to other hosts.
    pub(super) fn proxies(&self) -> PathBuf {
        self.folder.join(&self.own)
    }

    pub(super) fn remote(&self) -> Option<&Arc<RemoteStore>> {
        self.remote.get()
    }

    pub(super) fn own(&self) -> &str {
        &self.own
    }

    /// The file of this process's HTTP socket.
    pub(super) fn http(&self) -> PathBuf {
        self.folder.join(format!("{}{HTTP}", self.own))
    }

    /// Whether this process can be reached.
    pub(super) fn are_open(&self) -> bool {
        self.opened.load(Ordering::Acquire)
    }

    /// Waits until the file of one of this process's sockets is deleted.
    pub(super) async fn lost(&self, world: &dyn World) {
        let paths = self.paths();
        SocketPath::removed(&paths.each_ref(), world).await;
    }

    /// Whether the files of both sockets of this process exist.
    pub(super) fn exist(&self) -> bool {
        [HTTP, HEARTBEATS]
            .iter()
            .all(|ending| self.folder.join(format!("{}{ending}", self.own)).exists())
    }

    fn paths(&self) -> [SocketPath; 2] {
        [HTTP, HEARTBEATS]
            .map(|ending| SocketPath::new(&self.folder.join(format!("{}{ending}", self.own))))
    }

    /// Removes the socket files of this process.
    pub(super) fn close(&self) {
        self.remove(&self.own);
    }

    /// Removes the socket files and proxies of a dead process.
    pub(super) fn remove(&self, process: &str) {
        self.remote().iter().for_each(|remote| remote.forget(process));
        if is_process(process) {
            drop(fs::remove_dir_all(self.folder.join(process)));
        }
        self.remove_sockets(process);
    }

    fn remove_sockets(&self, process: &str) {
        for ending in [HTTP, HEARTBEATS] {
            // A leftover file is removed by the next process that probes it.
            drop(fs::remove_file(self.folder.join(format!("{process}{ending}"))));
        }
    }

    /// The processes that have socket files, whether alive or not.
    pub(super) fn all(&self) -> Vec<String> {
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

    /// Whether `process` has a socket in this folder that accepts connections.
    pub(super) async fn is_here(&self, process: &str) -> bool {
        self.probe(process).await.is_ok()
    }

    async fn probe(&self, process: &str) -> io::Result<()> {
        let path = |ending| self.addresses.short_path(format!("{process}{ending}"));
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

    /// Whether a process is certainly dead: its socket is missing or refuses connections. Other errors (no descriptors
    /// left, a full backlog) prove nothing.
    pub(super) async fn is_gone(&self, process: &str) -> bool {
        match (self.probe(process).await.map_err(|error| error.kind()), self.remote()) {
            (Err(io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused), None) => true,
            (Err(io::ErrorKind::NotFound), Some(remote)) => remote.is_gone(process).await,
            (Err(io::ErrorKind::ConnectionRefused), Some(remote)) => {
                // The process may have been attached to this node, and have moved to another one.
                self.remove_sockets(process);
                remote.is_gone(process).await
            }
            _ => false,
        }
    }

    /// The path of the HTTP socket of `process`.
    pub(super) fn http_of(&self, process: &str) -> io::Result<PathBuf> {
        self.socket_path(process, HTTP)
    }

    /// The path of the heartbeat socket of `process`.
    pub(super) fn heartbeats_of(&self, process: &str) -> io::Result<PathBuf> {
        self.socket_path(process, HEARTBEATS)
    }

    /// The path of a socket of `process`, or of a proxy to its host if it has none in this folder.
    fn socket_path(&self, process: &str, ending: &str) -> io::Result<PathBuf> {
        let name = format!("{process}{ending}");
        match self.remote() {
            Some(remote) if process != self.own && !self.folder.join(&name).exists() => {
                remote.open_proxies(process)?;
                self.addresses.short_path(format!("{}/peers/{name}", self.own))
            }
            _ => self.addresses.short_path(name),
        }
    }

    /// Whether `socket`, which is one of those paths, is a proxy.
    pub(super) fn is_proxy(&self, socket: &Path) -> bool {
        socket.parent().is_some_and(|folder| folder.ends_with(format!("{}/peers", self.own)))
    }
}

/// Connects to `socket` and upgrades the connection to `protocol`. Fails with `Unsupported` if the other process
/// rejects the upgrade, as one of another version does.
pub async fn connect(socket: &Path, protocol: &'static str) -> io::Result<impl Connection + use<>> {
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
    upgraded.map(TokioIo::new)
}

#[cfg(test)]
mod tests {
    use super::PeerSockets;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_process_is_alive_while_its_sockets_are_open() {
        for depth in [0, 20] {
            let data = tempfile::tempdir().unwrap();
            let mut folder = data.path().to_owned();
            folder.extend(std::iter::repeat_n("a-deep-folder", depth));
            let one = PeerSockets::new(&folder, "one".to_owned());
            let other = PeerSockets::new(&folder, "other".to_owned());
            assert!(other.is_gone("one").await);
            let open = one.open().unwrap();
            assert!(!other.is_gone("one").await);
            assert_eq!(other.all(), ["one"]);
            let mode = |name: &str| {
                let path = folder.join("peers").join(name);
                path.metadata().unwrap().permissions().mode() & 0o777
            };
            assert_eq!([mode(""), mode("one.sock"), mode("one-beat.sock")], [0o700, 0o600, 0o600]);
            drop(open);
            assert!(other.is_gone("one").await, "its files are there, but refuse");
            assert_eq!(other.all(), ["one"]);
            other.remove("one");
            assert!(other.all().is_empty());
        }
    }
}
