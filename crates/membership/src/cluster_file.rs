//! The file `cluster.json`, which marks a data folder as a cluster node and has all that is needed to start or contact
//! it.

use crate::locations::{RESOLVE, own_ip};
use outrigger_command::failure::Failure;
use outrigger_credentials::seal_file;
use outrigger_engine_raft::tls;
use outrigger_identity::SealKey;
use outrigger_kernel::World;
use outrigger_settings::cluster::{ClusterSettings, PORT, Secret};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::{SocketAddr, ToSocketAddrs},
    path::Path,
    sync::Arc,
};
use tempfile::NamedTempFile;

const NAME: &str = "cluster.json";

/// What a data folder knows of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterFile {
    /// Where the other nodes reach this one.
    pub address: String,
    /// The cluster's secret.
    pub secret: Secret,
    /// The secret that `secret` replaces, until a start with `secret` alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_secret: Option<Secret>,
    /// The id of the cluster, as of the node's last start. Two clusters may have one secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<u64>,
    /// The last known addresses of the members. Empty until a founding node has started.
    pub nodes: Vec<String>,
    /// The election timeout that the node was last started with.
    pub election_timeout_ms: Option<u64>,
}

impl ClusterFile {
    /// Whether `folder` is a node of a cluster.
    pub fn exists(folder: &Path) -> bool {
        folder.join(NAME).exists()
    }

    /// Reads the file of `folder`; `None` if the folder is not a cluster node.
    pub fn read(folder: &Path) -> io::Result<Option<Self>> {
        let path = folder.join(NAME);
        let read = || Ok::<_, io::Error>(serde_json::from_slice(&fs::read(&path)?)?);
        let named = |error| io::Error::other(format!("{} cannot be read: {error}", path.display()));
        path.exists().then(read).transpose().map_err(named)
    }

    /// Reads the file of `folder`, or creates a new one in memory, and overrides its values with `settings`.
    pub(crate) fn with(folder: &Path, settings: &ClusterSettings) -> io::Result<Self> {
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
                    cluster: None,
                    nodes: Vec::new(),
                    election_timeout_ms: None,
                }
            }
        };

        let ClusterSettings { address, join, secret, election_timeout, .. } = settings.clone();
        file.address = address.unwrap_or(file.address);
        if let Some(secret) = secret {
            file.secret = secret;
            file.previous_secret = settings.previous_secret.clone();
        }
        file.nodes = if join.is_empty() { file.nodes } else { join };

        let millis = election_timeout.and_then(|time| u64::try_from(time.as_millis()).ok());
        file.election_timeout_ms = millis.or(file.election_timeout_ms);
        Ok(file)
    }

    /// Replaces the file atomically. Only its user may read it.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        if Self::read(folder)?.as_ref() == Some(self) {
            return Ok(());
        }
        let mut file = NamedTempFile::with_prefix_in(NAME, folder)?;
        serde_json::to_writer_pretty(&mut file, self)?;
        file.as_file().sync_all()?;
        file.persist(folder.join(NAME))?;
        fs::File::open(folder)?.sync_all()
    }

    /// Writes the file at a start, and returns what was written. The saved secret is kept if this file would lose it: the new
    /// one may be mistyped. A full disk is no error if the settings are unchanged, since the node can start without the rest.
    pub(crate) fn write_settings(&self, folder: &Path) -> io::Result<Self> {
        let (mut file, Some(saved)) = (self.clone(), Self::read(folder)?) else {
            return self.write(folder).map(|()| self.clone());
        };
        if saved.secret != self.secret && self.previous_secret.as_ref() != Some(&saved.secret) {
            (file.secret, file.previous_secret) =
                (saved.secret.clone(), saved.previous_secret.clone());
        }

        let has_settings =
            Self { cluster: file.cluster, nodes: file.nodes.clone(), ..saved } == file;
        match file.write(folder) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull || !has_settings => Err(error),
            _ => Ok(file),
        }
    }

    /// The addresses of the other nodes.
    pub fn others(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| **node != self.address).cloned().collect()
    }

    /// This node's address, and then those of the others.
    pub fn addresses(&self) -> Vec<String> {
        [vec![self.address.clone()], self.others()].concat()
    }

    /// What the node proves itself with.
    pub fn credentials(&self) -> tls::Credentials {
        self.secret.with(self.previous_secret.as_ref())
    }

    /// A client for the cluster's nodes.
    pub fn client(&self, world: Arc<dyn World>) -> io::Result<tls::Client> {
        let client = tls::Client::new(self.credentials().for_nodes()?.0, world);
        Ok(client.resolving_with(RESOLVE))
    }
}

/// The [seal key](seal_file) of the data folder `folder`; created if it is missing.
pub fn seal_key(folder: &Path) -> Result<SealKey, Failure> {
    seal_file::load_or_create(folder, || match ClusterFile::read(folder)? {
        // The nodes of a cluster share one store, so they need one key.
        Some(node) => Ok(SealKey::from_bytes(tls::derive(&node.secret.0, "outrigger seal"))),
        None => SealKey::new().map_err(io::Error::other),
    })
}

/// The address of a node on this machine that reaches `other`.
fn own_address(other: &str) -> Option<String> {
    let ip = own_ip(other.to_socket_addrs().ok()?.next()?)?;
    Some(SocketAddr::new(ip, PORT).to_string())
}

#[cfg(test)]
mod tests {
    use super::{ClusterFile, ClusterSettings, Secret};

    #[test]
    fn a_start_does_not_lose_the_saved_secret() {
        let folder = tempfile::tempdir().unwrap();
        let saved_after = |secret: &str, previous: Option<&str>| {
            let settings = ClusterSettings {
                address: Some("a:1".to_owned()),
                secret: Some(Secret(secret.to_owned())),
                previous_secret: previous.map(|text| Secret(text.to_owned())),
                ..ClusterSettings::default()
            };
            let file = ClusterFile::with(folder.path(), &settings).unwrap();
            file.write_settings(folder.path()).unwrap();
            let saved = ClusterFile::read(folder.path()).unwrap().unwrap();
            (saved.secret.0, saved.previous_secret.is_some())
        };
        assert_eq!(saved_after("old", None), ("old".to_owned(), false));
        assert_eq!(saved_after("typo", None), ("old".to_owned(), false));
        assert_eq!(saved_after("new", Some("old")), ("new".to_owned(), true));
        assert_eq!(saved_after("old", None), ("new".to_owned(), true));
        assert_eq!(saved_after("new", None), ("new".to_owned(), false));
    }
}
