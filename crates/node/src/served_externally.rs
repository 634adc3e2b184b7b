//! Records which components were served by an external system: a file in the data folder with a line for each.
//!
//! If nothing listens at a loopback address, a component is served from the embedded store. That must not happen to a
//! component whose data is in a Redis that is only temporarily down.
//!
//! | line | meaning |
//! |---|---|
//! | `NAME` | the component was served externally |
//! | `NAME TYPE` | the [shared store](crate::components::stand_in) has recorded the same |
//! | `NAME TYPE embedded APP` | the embedded store has stood in for it in that app |
//! | `NAME TYPE moved APP` | that app has since [moved](crate::components::moves) it |
//! | `TYPE socket` | a user's own program has served such a type |
//! | `STORE secret "NAME"` | the secret has been read from a store of such a type |

use outrigger_settings::node::DataLocation;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write,
    path::PathBuf,
};

pub(super) const FILE: &str = "served-outside.txt";

/// The names of the components that were served externally.
#[derive(Debug, Default)]
pub(crate) struct ServedExternally {
    /// `None` if the data is in memory.
    file: Option<PathBuf>,
    /// Whether new lines are kept only in memory.
    is_read_only: bool,
    here: Mutex<BTreeSet<String>>,
}

impl ServedExternally {
    pub(crate) fn of(location: &DataLocation) -> Self {
        let file = match location {
            DataLocation::Folder(folder) => Some(folder.join(FILE)),
            DataLocation::Host(host) => Some(host.folder.join(FILE)),
            DataLocation::Database(database) => Some(database.folder.join(FILE)),
            DataLocation::Memory => None,
        };
        Self { file, is_read_only: false, here: Mutex::default() }
    }

    pub(crate) fn read_only(self, is_read_only: bool) -> Self {
        Self { is_read_only, ..self }
    }

    /// Whether the component `name` was served externally, by this process or an earlier one.
    pub(crate) fn knows(&self, name: &str) -> bool {
        let here = self.here.lock();
        here.contains(name) || self.read().lines().any(|line| line == name)
    }

    /// The rest of each stored line that begins with `start`.
    pub(crate) fn endings(&self, start: &str) -> Vec<String> {
        self.read().lines().filter_map(|line| line.strip_prefix(start)).map(str::to_owned).collect()
    }

    pub(crate) fn remember(&self, name: &str) {
        if self.knows(name) {
            return;
        }
        self.here.lock().insert(name.to_owned());
        let (Some(file), false) = (&self.file, self.is_read_only) else { return };
        let opened = OpenOptions::new().create(true).append(true).open(file);
        // One write, so that lines of several processes do not mix.
        let written = opened.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes()));
        if let Err(error) = written {
            tracing::warn!(%error, file = %file.display(), "cannot record that {name} is served by an external system");
        }
    }

    fn read(&self) -> String {
        let text = self.file.as_ref().map(fs::read_to_string);
        text.and_then(Result::ok).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::ServedExternally;
    use outrigger_settings::node::DataLocation;

    #[test]
    fn the_record_outlives_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let location = DataLocation::Folder(folder.path().to_owned());
        let first = ServedExternally::of(&location);
        assert!(!first.knows("shop"));
        first.remember("shop");
        first.remember("shop");
        first.remember("cart");
        let next = ServedExternally::of(&location);
        assert!(next.knows("shop") && next.knows("cart") && !next.knows("sho"));
        assert_eq!(next.read(), "shop\ncart\n");
    }
}
