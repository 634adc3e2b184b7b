//! Records which components were served by an external system: a file in the data folder with a line for each.
//!
//! Where nothing listens at a loopback address, a component is served from the embedded store. That must not happen to one
//! whose data is in a Redis that is merely away.

use crate::settings::node::DataPlace;
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write,
    path::PathBuf,
    sync::{Mutex, PoisonError},
};

const FILE: &str = "served-outside.txt";

/// The names of these components.
#[derive(Debug, Default)]
pub(crate) struct ServedExternally {
    /// `None` where nothing is kept.
    file: Option<PathBuf>,
    here: Mutex<BTreeSet<String>>,
}

impl ServedExternally {
    pub(crate) fn of(place: &DataPlace) -> Self {
        let file = match place {
            DataPlace::Folder(folder) => Some(folder.join(FILE)),
            DataPlace::Host(host) => Some(host.folder.join(FILE)),
            DataPlace::Database(database) => Some(database.folder.join(FILE)),
            DataPlace::Memory => None,
        };
        Self { file, here: Mutex::default() }
    }

    /// Whether the component `name` was served outside, by this process or by one before it.
    pub(crate) fn knows(&self, name: &str) -> bool {
        let here = self.here.lock().unwrap_or_else(PoisonError::into_inner);
        here.contains(name) || self.read().lines().any(|line| line == name)
    }

    pub(crate) fn remember(&self, name: &str) {
        if self.knows(name) {
            return;
        }
        self.here.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        let Some(file) = &self.file else { return };
        let opened = OpenOptions::new().create(true).append(true).open(file);
        // One write, so that lines of several processes do not mix.
        let written = opened.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes()));
        if let Err(error) = written {
            tracing::warn!(%error, file = %file.display(), "cannot remember that {name} is served outside");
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
    use crate::settings::node::DataPlace;

    #[test]
    fn outlives_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let place = DataPlace::Folder(folder.path().to_owned());
        let first = ServedExternally::of(&place);
        assert!(!first.knows("shop"));
        first.remember("shop");
        first.remember("shop");
        first.remember("cart");
        let next = ServedExternally::of(&place);
        assert!(next.knows("shop") && next.knows("cart") && !next.knows("sho"));
        assert_eq!(next.read(), "shop\ncart\n");
    }
}
