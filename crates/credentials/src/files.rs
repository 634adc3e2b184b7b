//! Identities from files, issued by an authority outside Outrigger: SPIRE, cert-manager, `outrigger ca issue`.
//!
//! | file | what |
//! |---|---|
//! | `tls.crt` | the app's certificate, and what leads to a root |
//! | `tls.key` | its key, PKCS#8 or SEC1 |
//! | `ca.crt` | the roots to trust |
//!
//! If the folder has a subfolder named after the app's id, that subfolder is used instead.

use outrigger_identity::{Credentials, Refused};
use std::{
    fs,
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::NamedTempFile;

/// Maximum size of each file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Why the files of a certificate cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A file is missing or not accessible.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// A file exceeds the limit.
    #[error("{} is larger than 1 MiB", .0.display())]
    TooLarge(PathBuf),
}

/// The contents of an app's files: key, certificate chain and roots.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFiles([Vec<u8>; 3]);

/// The folder with the files of the app `app_id`.
pub(crate) fn folder_of_app(folder: &Path, app_id: &str) -> PathBuf {
    let subfolder = folder.join(app_id);
    if subfolder.is_dir() { subfolder } else { folder.to_owned() }
}

/// Reads the files in `folder`.
pub fn read(folder: &Path) -> Result<PemFiles, FileError> {
    // Excludes `write`.
    let _locked = fs::File::open(folder).inspect(|folder| drop(folder.lock_shared()));
    let read = |name: &str| {
        let path = folder.join(name);
        let with_path = |error| FileError::Io { path: path.clone(), error };
        let length = fs::metadata(&path).map_err(with_path)?.len();
        if length > FILE_BYTES_MAX {
            return Err(FileError::TooLarge(path));
        }
        fs::read(&path).map_err(with_path)
    };
    Ok(PemFiles([read("tls.key")?, read("tls.crt")?, read("ca.crt")?]))
}

/// Writes the files that [`read`] reads, accessible only to the current user.
pub fn write(folder: &Path, credentials: &Credentials) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let [key, chain, bundle] = credentials.to_pem();
    let mut written = Vec::new();
    for (name, text) in [("tls.key", key), ("tls.crt", chain), ("ca.crt", bundle)] {
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        written.push((name, file));
    }

    // The runtimes of a host renew at the same time, and the key of one must not end up beside the certificate of another.
    let _locked = fs::File::open(folder).inspect(|folder| drop(folder.lock()))?;
    for (name, file) in written {
        file.persist(folder.join(name))?;
    }
    Ok(())
}

impl PemFiles {
    /// Parses and checks the contents, with an allowed clock `skew`.
    pub fn credentials(&self, skew: Duration) -> Result<Credentials, Refused> {
        let [key, chain, bundle] = &self.0;
        Credentials::from_pem(key, chain, bundle, skew)
    }
}
