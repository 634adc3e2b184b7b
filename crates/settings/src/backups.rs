//! The schedule of backups.

use crate::{Layers, store::DataLocation};
use outrigger_command::failure::{Exit, Failure};
use std::time::Duration;

/// Where and when the store backs itself up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// A folder, or the URL of a bucket.
    pub location: String,
    /// Time between backups.
    pub interval: Duration,
    /// Time between full backups.
    pub full_interval: Duration,
    /// How long backups are kept.
    pub retention: Duration,
    /// Public keys.
    pub recipients: Vec<String>,
}

impl BackupSettings {
    pub(crate) fn read(layers: &Layers, data: &DataLocation) -> Result<Option<Self>, Failure> {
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
