//! The file `cluster.json`, which marks a data folder as a cluster node and has all that is needed to start or contact
//! it.

use crate::settings::cluster::{ClusterSettings, PORT, Secret, host_and_port};
use outrigger_engine_raft::tls;
use outrigger_identity::SealKey;
use outrigger_kernel::World;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket},
    path::Path,
    sync::Arc,
};
use tempfile::NamedTempFile;

const NAME: &str = "cluster.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterFile {
    /// Where the other nodes reach this one.
    pub(crate) address: String,
    pub(crate) secret: Secret,
    /// The secret that `secret` replaces, until a start with `secret` alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous_secret: Option<Secret>,
    /// The last known addresses of the members. Empty until a founding node has started.
    pub(crate) nodes: Vec<String>,
    pub(crate) election_timeout_ms: Option<u64>,
}

impl ClusterFile {
    pub(crate) fn exists(folder: &Path) -> bool {
        folder.join(NAME).exists()
    }

    /// Reads the file of `folder`; `None` if the folder is not a cluster node.
    pub(crate) fn read(folder: &Path) -> io::Result<Option<Self>> {
        let path = folder.join(NAME);
        let read = || Ok::<_, io::Error>(serde_json::from_slice(&fs::read(&path)?)?);
        let named = |error| io::Error::other(format!("{} cannot be read: {error}", path.display()));
        path.exists().then(read).transpose().map_err(named)
    }

    /// Reads the file of `folder`, or creates a new one in memory, and overrides its values with `settings`.
    pub(super) fn with(folder: &Path, settings: &ClusterSettings) -> io::Result<Self> {
        let mut file = match Self::read(folder)? {
            Some(file) => file,
            None => {
                let random = SealKey::new().map_err(io::Error::other)?;
                let secret =
                    Secret(random.bytes().iter().map(|byte| format!("{byte:02x}")).collect());
                let address = settings
                    .address
                    .clone()
                    .or_else(|| settings.join.iter().find_map(|node| own_address(node)));
                let unknown = || {
                    io::Error::other("this node's own address is not known; give it with --cluster")
                };
                Self {
                    address: address.ok_or_else(unknown)?,
                    secret,
                    previous_secret: None,
                    nodes: Vec::new(),
                    election_timeout_ms: None,
                }
            }
        };
        let ClusterSettings { address, join, secret, election_timeout, .. } = settings.clone();
        file.address = address.unwrap_or(file.address);
        if let Some(secret) = secret {
            (file.secret, file.previous_secret) = (secret, settings.previous_secret.clone());
        }
        file.nodes = if join.is_empty() { file.nodes } else { join };
        let millis = election_timeout.and_then(|time| u64::try_from(time.as_millis()).ok());
        file.election_timeout_ms = millis.or(file.election_timeout_ms);
        Ok(file)
    }

    /// Replaces the file atomically. Only its user may read it.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        if Self::read(folder)?.as_ref() == Some(self) {
            return Ok(());
        }
        let mut file = NamedTempFile::with_prefix_in(NAME, folder)?;
        serde_json::to_writer_pretty(&mut file, self)?;
        file.as_file().sync_all()?;
        file.persist(folder.join(NAME))?;
        fs::File::open(folder)?.sync_all()
    }

    /// Like `write`, but a full disk is no error if only the list of nodes has changed: the node can start without that.
    pub(super) fn write_settings(&self, folder: &Path) -> io::Result<()> {
        let has_settings = |saved: Self| Self { nodes: self.nodes.clone(), ..saved } == *self;
        match self.write(folder) {
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull
                    && Self::read(folder)?.is_some_and(has_settings) =>
            {
                Ok(())
            }
            written => written,
        }
    }

    /// The addresses of the other nodes.
    pub(crate) fn others(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| **node != self.address).cloned().collect()
    }

    /// This node's address, and then those of the others.
    pub(crate) fn addresses(&self) -> Vec<String> {
        [vec![self.address.clone()], self.others()].concat()
    }

    pub(crate) fn credentials(&self) -> tls::Credentials {
        self.secret.with(self.previous_secret.as_ref())
    }

    pub(crate) fn client(&self, world: Arc<dyn World>) -> io::Result<tls::Client> {
        let client = tls::Client::new(self.credentials().for_nodes()?.0, world);
        Ok(client.resolving_with(|address, world| Box::pin(resolve(address, world))))
    }
}

/// The addresses of `host:port`; while the name server is away, the last known ones.
pub(crate) async fn resolve(address: &str, world: &dyn World) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = host_and_port(address);
    outrigger_calls::resolve(&host, port, world).await
}

/// The address from which this machine reaches `other`. Nothing is sent.
pub(crate) fn own_ip(other: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The address of a node on this machine that reaches `other`.
fn own_address(other: &str) -> Option<String> {
    let own = own_ip(other.to_socket_addrs().ok()?.next()?)?;
    Some(SocketAddr::new(own, PORT).to_string())
}
