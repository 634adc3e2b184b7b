//! Blobs as files in a folder, readable only by their owner.

use bytes::Bytes;
use outrigger_events::{BlobStore, ConnectorError, limits::MESSAGE_BYTES_MAX};
use outrigger_kernel::BoxFuture;
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

#[derive(Debug)]
pub(super) struct Folder(PathBuf);

#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", folder.display())]
struct FolderError {
    folder: PathBuf,
    error: io::Error,
}

impl Folder {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
        fs::create_dir_all(&path)?;
        for parent in path.ancestors().skip(1).take(missing) {
            File::open(parent)?.sync_all()?;
        }
        Ok(Self(path))
    }

    /// Runs `work` on a blocking thread, with the open folder and the blob's path. A missing folder is an error.
    fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(File, PathBuf) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, ConnectorError>> {
        let folder = self.0.clone();
        let path = self.0.join(name);
        Box::pin(async move {
            let done = tokio::task::spawn_blocking(move || work(File::open(folder)?, path)).await;
            let done = done.unwrap_or_else(|error| Err(error.into()));
            done.map_err(|error| ConnectorError::new(FolderError { folder: self.0.clone(), error }))
        })
    }
}

impl BlobStore for Folder {
    fn location(&self) -> String {
        self.0.to_string_lossy().into_owned()
    }

    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), ConnectorError>> {
        self.run(name, move |folder, path| {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(&data)?;
            file.sync_all()?;
            folder.sync_all()
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, ConnectorError>> {
        self.run(name, |_, path| {
            let Some(file) = if_found(File::open(path))? else { return Ok(None) };
            let mut data = Vec::new();
            file.take(MESSAGE_BYTES_MAX as u64).read_to_end(&mut data)?;
            Ok(Some(data.into()))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ConnectorError>> {
        self.run(name, |_, path| if_found(fs::remove_file(path)).map(drop))
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
