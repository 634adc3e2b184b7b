//! Short paths for Unix sockets. A socket address holds about a hundred bytes, and data folders can lie deeper than that.

use crate::system::files::{FolderAlias, SOCKET_PATH_BYTES_MAX};
use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// A folder with Unix sockets in it. Its path may have any length.
#[derive(Debug)]
pub struct SocketFolder {
    path: PathBuf,
    /// Opened when the first path is too long.
    alias: OnceLock<FolderAlias>,
}

impl SocketFolder {
    /// The folder at the absolute `path`, which need not exist yet.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, alias: OnceLock::new() }
    }

    /// A path to the file `name` in this folder that fits into a socket address. It is valid until `self` is dropped.
    ///
    /// # Errors
    /// If the full path is too long and the folder cannot be given a shorter one.
    pub fn short_path(&self, name: impl AsRef<Path>) -> io::Result<PathBuf> {
        let full = self.path.join(&name);
        if full.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
            return Ok(full);
        }
        let alias = match self.alias.get() {
            Some(alias) => alias,
            None => {
                let opened = FolderAlias::open(&self.path)?;
                self.alias.get_or_init(|| opened)
            }
        };
        Ok(alias.path()?.join(name))
    }
}
