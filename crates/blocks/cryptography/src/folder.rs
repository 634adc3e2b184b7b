//! A key source that reads a local folder: one key per file, named after the key.

use crate::{CryptoError, Key, Keys};
use outrigger_kernel::BoxFuture;
use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

/// The maximum number of bytes that are read from a key file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A folder of key files. A file is read on each use, so a key can be replaced at any time.
#[derive(Clone, Debug)]
pub struct KeyFolder(PathBuf);

/// A folder of keys cannot be listed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct UnreadableFolder {
    path: PathBuf,
    error: std::io::Error,
}

impl KeyFolder {
    /// The keys in `path`.
    ///
    /// # Errors
    /// Why `path` is not a readable folder.
    pub fn open(path: &Path) -> Result<Self, UnreadableFolder> {
        let opened = path.read_dir().map(|_| Self(path.to_owned()));
        opened.map_err(|error| UnreadableFolder { path: path.to_owned(), error })
    }
}

impl Keys for KeyFolder {
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Key, CryptoError>> {
        let name = name.to_owned();
        let folder = self.0.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let missing = |reason: &str| CryptoError::Key(format!("the key {name:?} {reason}"));
            if name.contains("..") {
                return Err(missing("is not allowed: its name contains .."));
            }

            // A name is never treated as an absolute path.
            let path = folder.join(name.trim_start_matches('/'));
            let mut content = Vec::new();
            let file = File::open(&path).and_then(|file| {
                if file.metadata()?.is_file() {
                    Ok(file)
                } else {
                    Err(std::io::ErrorKind::NotFound.into())
                }
            });

            let read = file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content));
            read.map_err(|error| missing(&format!("cannot be read: {error}")))?;
            Key::parse(&name, &content)
        });
        Box::pin(async { reading.await.unwrap_or(Err(CryptoError::Cipher)) })
    }
}
