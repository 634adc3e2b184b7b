//! [`Routes`]: which socket leads to a process. It is the process's own if that is in the data folder, and else a proxy to its host.

use crate::{
    cluster_file::ClusterFile,
    remote::RemoteStore,
    sockets::{HEARTBEATS, HTTP, PeerSockets, RefusedSockets},
};
use outrigger_engine_raft::tls::Credentials;
use outrigger_kernel::World;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

pub(super) struct Routes {
    pub(super) local: Arc<PeerSockets>,
    /// Set where there are processes on other hosts.
    remote: OnceLock<Arc<RemoteStore>>,
    /// The processes whose route has failed.
    pub(super) refused: Arc<RefusedSockets>,
    data: PathBuf,
    /// What the settings give for a cluster.
    credentials: Option<Credentials>,
    world: Arc<dyn World>,
}

impl Routes {
    /// The routes of the process `own` of the data folder `data`.
    pub(super) fn new(
        data: &Path,
        own: String,
        credentials: Option<Credentials>,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::new(PeerSockets::new(data, own)),
            remote: OnceLock::new(),
            refused: Arc::default(),
            data: data.to_owned(),
            credentials,
            world,
        })
    }

    /// The name of this process.
    pub(super) fn own(&self) -> &str {
        self.local.own()
    }

    /// Routes to processes that have no local socket through `store`.
    pub(super) fn route_through(&self, store: Arc<RemoteStore>) {
        // A data folder is opened once.
        drop(self.remote.set(store));
    }

    /// Starts routing to the processes of the other nodes, if the data folder is a cluster node or has become one.
    pub(super) fn reach_cluster(&self) {
        if self.remote().is_some() {
            return;
        }
        let Ok(Some(file)) = ClusterFile::read(&self.data) else { return };
        // While the secret changes, the process that holds the folder may not have been restarted yet.
        let credentials = self.credentials.clone().unwrap_or_else(|| file.credentials());
        let refused = Arc::clone(&self.refused);
        let world = Arc::clone(&self.world);
        match RemoteStore::of_node(&file, &credentials, self.local.proxies(), refused, world) {
            Ok(store) => self.route_through(store),
            Err(error) => tracing::warn!(%error, "runtimes of other nodes cannot be reached"),
        }
    }

    pub(super) fn remote(&self) -> Option<&Arc<RemoteStore>> {
        self.remote.get()
    }

    /// The path of the HTTP socket of `process`.
    pub(super) fn http_of(&self, process: &str) -> io::Result<PathBuf> {
        self.socket_of(process, HTTP)
    }

    /// The path of the heartbeat socket of `process`.
    pub(super) fn heartbeats_of(&self, process: &str) -> io::Result<PathBuf> {
        self.socket_of(process, HEARTBEATS)
    }

    fn socket_of(&self, process: &str, ending: &str) -> io::Result<PathBuf> {
        match self.remote() {
            Some(remote) if process != self.own() && !self.local.has(process, ending) => {
                remote.open_proxies(process)?;
                self.local.proxy_of(process, ending)
            }
            _ => self.local.path_of(process, ending),
        }
    }

    /// Removes the socket files and proxies of a process that has ended.
    pub(super) fn remove(&self, process: &str) {
        if let Some(remote) = self.remote() {
            remote.forget(process);
        }
        self.local.remove(process);
    }
}
