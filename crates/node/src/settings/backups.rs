//! The schedule of backups.

use super::{Layers, node::DataLocation};
use outrigger_command::failure::{Exit, Failure};
use std::time::Duration;

/// Where and when the store backs itself up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupSettings {
    pub(crate) location: String,
    pub(crate) interval: Duration,
    pub(crate) full_interval: Duration,
    pub(crate) retention: Duration,
    /// Public keys.
    pub(crate) recipients: Vec<String>,
}

impl BackupSettings {
    pub(super) fn read(layers: &Layers, data: &DataLocation) -> Result<Option<Self>, Failure> {
        let refused = |key, what: &str, help: &str| {
            Err(Failure::new("OUTR-0001", Exit::Usage, what).at(layers.origin(key)).help(help))
        };
        let Some(location) = layers.owned("backup.to") else {
            return match ["backup.every", "backup.full-every", "backup.keep"]
                .into_iter()
                .find(|key| layers.is_set(key))
            {
                Some(key) => refused(key, "the backups have no location", "give --backup-to"),
                None => Ok(None),
            };
        };
        if matches!(data, DataLocation::Memory | DataLocation::Host(_)) {
            return refused(
                "backup.to",
                "this runtime has no store of its own to back up",
                "give --backup-to to the runtimes that have the data",
            );
        }
        let time = |key| layers.duration(key).unwrap_or_default();
        Ok(Some(Self {
            location,
            interval: time("backup.every"),
            full_interval: time("backup.full-every"),
            retention: time("backup.keep"),
            recipients: layers.list("backup.recipients"),
        }))
    }
}
