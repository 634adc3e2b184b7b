//! The sockets of the processes that share a data folder: two each, in the folder's own `peers`.
//!
//! | file | what comes through it |
//! |---|---|
//! | `<process>.sock` | HTTP: calls to the apps of the process; upgraded, what [`connect`] asks for |
//! | `<process>-beat.sock` | heartbeats: one message each |
//! | `<process>/peers/` | the same two for each process of another host, as that process here reaches them |
//!
//! The folder is its user's alone, and so are the sockets. A process is there exactly as long as its sockets are answered:
//! the kernel refuses a connection to a socket whose process is gone, at once and without fail, which no file and no
//! timer could say so well.

use super::remote::{RemoteStore, is_process};
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::{body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;
use outrigger_engine_remote::SocketPath;
use outrigger_events::{Connection, Peers};
use outrigger_kernel::{BoxFuture, World};
use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            fs::{DirBuilderExt, PermissionsExt},
        },
    },
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::net::{UnixDatagram, UnixListener, UnixStream};

/// The longest name of a socket.
const NAME_BYTES_MAX: usize = 107;
/// How a socket's file ends.
const HTTP: &str = ".sock";
const HEARTBEATS: &str = "-beat.sock";

/// What a connection is upgraded to that carries a subscription to a group of another process. Another number for every
/// change that older processes do not understand.
pub(crate) const EVENTS: &str = "outrigger-events-2";

/// The sockets of this process, and the way to the others'.
#[derive(Debug)]
pub(super) struct PeerSockets {
    pub(super) own: String,
    folder: PathBuf,
    opened: AtomicBool,
    /// Keeps a short name of a folder good whose own name is too long.
    handle: OnceLock<File>,
    /// Set where there are processes on other hosts.
    remote: OnceLock<Arc<RemoteStore>>,
}

/// What this process listens on.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) http: UnixListener,
    pub(super) heartbeats: UnixDatagram,
}

impl PeerSockets {
    /// The sockets of a process called `own` in the data folder `data`. Opens nothing yet.
    pub(super) fn new(data: &Path, own: String) -> Self {
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        Self {
            own,
            folder: data.join("peers"),
            opened: AtomicBool::new(false),
            handle: OnceLock::new(),
            remote: OnceLock::new(),
        }
    }

    /// Listens from now on; in place of the sockets from before, where there are some.
    pub(super) fn open(&self) -> io::Result<Open> {
        // The data folder too, where it is new: its user's alone from the first moment on.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        fs::set_permissions(&self.folder, Permissions::from_mode(0o700))?;
        let [http, heartbeats] = self.paths();
        let open = Open { http: http.listen()?, heartbeats: heartbeats.receive()? };
        self.opened.store(true, Ordering::Release);
        Ok(open)
    }

    /// Processes that have no socket here are looked for through `store` from now on.
    pub(super) fn lead_through(&self, store: Arc<RemoteStore>) {
        // A data folder is opened once.
        drop(self.remote.set(store));
    }

    /// The folder for this process's sockets that lead to other hosts.
    pub(super) fn proxies(&self) -> PathBuf {
        self.folder.join(&self.own)
    }

    pub(super) fn remote(&self) -> Option<&Arc<RemoteStore>> {
        self.remote.get()
    }

    /// The file of this process's HTTP socket.
    pub(super) fn http(&self) -> PathBuf {
        self.folder.join(format!("{}{HTTP}", self.own))
    }

    /// Whether this process can be reached.
    pub(super) fn are_open(&self) -> bool {
        self.opened.load(Ordering::Acquire)
    }

    /// Waits until a socket is gone that this process has opened.
    pub(super) async fn lost(&self, world: &dyn World) {
        let paths = self.paths();
        SocketPath::removed(&paths.each_ref(), world).await;
    }

    fn paths(&self) -> [SocketPath; 2] {
        [HTTP, HEARTBEATS]
            .map(|ending| SocketPath::new(&self.folder.join(format!("{}{ending}", self.own))))
    }

    /// Removes the names of this process.
    pub(super) fn close(&self) {
        self.remove(&self.own);
    }

    /// Removes the names of a process that is gone.
    pub(super) fn remove(&self, process: &str) {
        self.remote().iter().for_each(|remote| remote.forget(process));
        if is_process(process) {
            drop(fs::remove_dir_all(self.folder.join(process)));
        }
        self.remove_sockets(process);
    }

    fn remove_sockets(&self, process: &str) {
        for ending in [HTTP, HEARTBEATS] {
            // What stays behind is removed by the next process that looks.
            drop(fs::remove_file(self.folder.join(format!("{process}{ending}"))));
        }
    }

    /// The processes that have sockets, answered or not.
    pub(super) fn all(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let processes = names.filter_map(|name| {
            // The shorter ending last: it is the end of the other too.
            let process = name.strip_suffix(HEARTBEATS).or_else(|| name.strip_suffix(HTTP))?;
            Some(process.to_owned())
        });
        let mut processes: Vec<String> = processes.collect();
        processes.sort();
        processes.dedup();
        processes
    }

    /// Whether a process is gone for certain: there is no socket, or it refuses. Anything else (no descriptors left, a
    /// queue that is full) proves nothing.
    pub(super) async fn is_gone(&self, process: &str) -> bool {
        let connected =
            async { UnixStream::connect(self.short(&format!("{process}{HTTP}"))?).await };
        match (connected.await.map_err(|error| error.kind()), self.remote()) {
            (Err(io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused), None) => true,
            (Err(io::ErrorKind::NotFound), Some(remote)) => remote.is_gone(process).await,
            (Err(io::ErrorKind::ConnectionRefused), Some(remote)) => {
                // It may have been attached to this node, and be at another by now.
                self.remove_sockets(process);
                remote.is_gone(process).await
            }
            _ => false,
        }
    }

    /// Where `process` takes HTTP.
    pub(super) fn http_of(&self, process: &str) -> io::Result<PathBuf> {
        self.reach(process, HTTP)
    }

    /// Where heartbeats for `process` go.
    pub(super) fn heartbeats_of(&self, process: &str) -> io::Result<PathBuf> {
        self.reach(process, HEARTBEATS)
    }

    /// A socket of `process`; if it has none in this folder, one that leads to its host.
    fn reach(&self, process: &str, ending: &str) -> io::Result<PathBuf> {
        let name = format!("{process}{ending}");
        match self.remote() {
            Some(remote) if process != self.own && !self.folder.join(&name).exists() => {
                remote.lead_to(process)?;
                self.short(&format!("{}/peers/{name}", self.own))
            }
            _ => self.short(&name),
        }
    }

    /// A name of the file `name` that is short enough for a socket.
    fn short(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.folder.join(name);
        if path.as_os_str().as_bytes().len() <= NAME_BYTES_MAX {
            return Ok(path);
        }
        let handle = match self.handle.get() {
            Some(handle) => handle,
            None => {
                let opened = File::open(&self.folder)?;
                self.handle.get_or_init(|| opened)
            }
        };
        Ok(PathBuf::from(format!("/proc/self/fd/{}/{name}", handle.as_raw_fd())))
    }
}

impl Peers for PeerSockets {
    fn own(&self) -> &str {
        &self.own
    }

    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            match connect(&self.http_of(name)?, EVENTS).await {
                Ok(upgraded) => Ok(Box::new(upgraded) as Box<dyn Connection>),
                // The socket that leads to another host is there for longer than the process it leads to.
                Err(_) if self.remote().is_some() && self.is_gone(name).await => {
                    Err(io::ErrorKind::ConnectionRefused.into())
                }
                Err(error) => Err(error),
            }
        })
    }
}

/// Connects to the process that listens at `socket`, and has the connection upgraded to `protocol`. A process that does not
/// know it, because it is of another version, says so.
pub(crate) async fn connect(
    socket: &Path,
    protocol: &'static str,
) -> io::Result<impl Connection + use<>> {
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    let request = Request::get("/")
        .header(header::HOST, "peer")
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, protocol)
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let upgraded = async move {
        let answer = sender.send_request(request).await.map_err(io::Error::other)?;
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            let reason = "the other process runs another version of Outrigger; stop one of them";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        hyper::upgrade::on(answer).await.map_err(io::Error::other)
    };
    let (upgraded, _) = tokio::join!(upgraded, connection.with_upgrades());
    upgraded.map(TokioIo::new)
}

#[cfg(test)]
mod tests {
    use super::PeerSockets;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_process_is_there_while_its_sockets_are_answered() {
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
