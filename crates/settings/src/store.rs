//! Where a runtime has its data: in memory, in a folder, on another host, or in PostgreSQL.

use crate::{Environment, Layers, cluster, data_dir};
use outrigger_calls::without_secrets;
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_raft::tls::Credentials;
use std::{fmt, path::PathBuf, time::Duration};

/// Where the data is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataLocation {
    /// In memory; lost at exit.
    Memory,
    /// In this folder.
    Folder(PathBuf),
    /// In the data folder of another host.
    Host(StoreHost),
    /// In a PostgreSQL database.
    Database(StoreDatabase),
}

impl DataLocation {
    /// `credentials` are those for a store in a cluster.
    pub(crate) fn read(
        layers: &Layers,
        credentials: Option<Credentials>,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        Ok(match (layers.text("data.store"), layers.switch("data.ephemeral")) {
            (Some(url), false) if is_postgres(url) => {
                Self::Database(StoreDatabase::read(url, layers, environment)?)
            }
            (Some(store), _) => {
                Self::Host(StoreHost::read(store, credentials, layers, environment)?)
            }
            (None, true) => Self::Memory,
            (None, false) => Self::Folder(data_dir::choose(layers.text("data.dir"), environment)?),
        })
    }
}

/// A PostgreSQL database that stores the data.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreDatabase {
    /// The connection string.
    pub url: String,
    /// The folder with the sockets of the local processes that share the database.
    pub folder: PathBuf,
}

impl StoreDatabase {
    /// The database in the settings, if they name one.
    pub fn of(layers: &Layers, environment: &Environment) -> Option<Result<Self, Failure>> {
        let url = layers.text("data.store").filter(|store| is_postgres(store))?;
        Some(Self::read(url, layers, environment))
    }

    fn read(url: &str, layers: &Layers, environment: &Environment) -> Result<Self, Failure> {
        let (rest, _) = url.split_once('?').unwrap_or((url, ""));
        let place = rest.rsplit_once('@').map_or(rest, |(_, place)| place);
        let place = place.rsplit_once("//").map_or(place, |(_, place)| place);
        let name: String =
            place.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let stores = data_dir::choose(layers.text("data.dir"), environment)?.join("stores");
        Ok(Self { url: url.to_owned(), folder: stores.join(format!("postgres_{name}")) })
    }

    /// The same database, for a runtime with the data folder `data`.
    pub fn beside(self, data: &std::path::Path) -> Self {
        let folder = data.join("stores").join(self.folder.file_name().unwrap_or_default());
        Self { folder, ..self }
    }
}

impl fmt::Debug for StoreDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the URL, which may hold a password.
        write!(f, "StoreDatabase({})", self.folder.display())
    }
}

/// The host that has the data folder, the hosts that may hold a database, or the nodes of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreHost {
    /// The addresses, each as `host:port`.
    pub addresses: Vec<String>,
    /// The credentials, for a cluster.
    pub secret: Option<Credentials>,
    /// The join token, needed for the first start.
    pub token: Option<String>,
    /// Allowed clock skew.
    pub skew: Duration,
    /// The local folder for this store's certificate and sockets.
    pub folder: PathBuf,
}

impl StoreHost {
    /// Parses `outrigger://host[:port]`, or several addresses with commas.
    fn read(
        text: &str,
        secret: Option<Credentials>,
        layers: &Layers,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let origin = layers.origin("data.store");
        if layers.switch("data.ephemeral") {
            let what = "data is in memory or in a store, not in both";
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .at(origin)
                .help("give --store or --ephemeral"));
        }

        let unusable = || {
            // A connection string such as `host=db password=..` is not quoted at all.
            let shown = without_secrets(text);
            let shown = if shown.contains('=') { "(hidden)" } else { &shown };
            Failure::new("OUTR-0001", Exit::Usage, format!("{shown:?} is not a store"))
                .at(&origin)
                .help("give outrigger://HOST:PORT, where PORT is the port for other hosts (50002 unless it was changed), or postgres://USER@HOST/DATABASE")
        };

        let addresses =
            text.strip_prefix("outrigger://").and_then(cluster::addresses).ok_or_else(unusable)?;
        let stores = data_dir::choose(layers.text("data.dir"), environment)?.join("stores");
        let folder_of = |address: &String| stores.join(folder_name(address));

        // The certificate is found again if the list has changed.
        let existing = addresses.iter().map(folder_of).find(|folder| folder.exists());
        Ok(Self {
            folder: existing.unwrap_or_else(|| folder_of(&addresses[0])),
            addresses,
            secret,
            token: layers.owned("identity.join-token"),
            skew: layers.duration("identity.clock-skew").unwrap_or_default(),
        })
    }

    /// Links the names of the other addresses to the folder, so that it is found after its own address has left the list.
    pub fn link_folder(&self) {
        let Some(own) = self.folder.file_name() else { return };
        for address in &self.addresses {
            // A name that exists stays as it is.
            drop(std::os::unix::fs::symlink(own, self.folder.with_file_name(folder_name(address))));
        }
    }
}

/// The name of the local folder for the store at `address`.
fn folder_name(address: &str) -> String {
    let (host, port) = cluster::host_and_port(address);
    format!("{}_{port}", host.replace(':', "-"))
}

impl fmt::Display for StoreHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outrigger://{}", self.addresses.join(","))
    }
}

impl fmt::Debug for StoreHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the token.
        write!(f, "StoreHost({self})")
    }
}

fn is_postgres(store: &str) -> bool {
    store.starts_with("postgres://") || store.starts_with("postgresql://")
}
