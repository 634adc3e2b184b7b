//! [`Generation`]: a folder of an archive, as the disk of a backup.
//!
//! It can do only what a backup needs: a file is written in one pass, and appears at its sync. As that is atomic, a file `X.new` that is
//! to replace `X` is written to `X` at once.

use crate::{
    Keys,
    location::Location,
    transfer::{Download, Input, Output, Upload},
};
use futures_util::TryStreamExt;
use object_store::{ObjectStoreExt, path::Path};
use outrigger_kernel::{
    Wall,
    disk::{Disk, DiskFile, Room},
};
use parking_lot::Mutex;
use std::{
    fmt,
    io::{self, ErrorKind::Unsupported, SeekFrom},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// Files whose names begin so hold no data. They are not encrypted, since a store has to read them without the private key.
pub(crate) const MANIFEST: &str = "BACKUP";
pub(crate) const NEW: &str = ".new";

/// A full backup and the commits since.
pub struct Generation {
    location: Location,
    keys: Arc<Keys>,
    name: String,
    began: Wall,
    /// Set from the creation of a file until its sync.
    is_writing: Arc<AtomicBool>,
}

impl Generation {
    pub(crate) fn new(location: Location, keys: Arc<Keys>, name: String, began: Wall) -> Arc<Self> {
        Arc::new(Self { location, keys, name, began, is_writing: Arc::default() })
    }

    /// The name of its folder.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// When it was begun.
    #[must_use]
    pub fn began(&self) -> Wall {
        self.began
    }

    /// Whether its last write has not ended well. That may still arrive, and replace a later file of the same name.
    #[must_use]
    pub fn has_write_of_unknown_outcome(&self) -> bool {
        self.is_writing.load(Relaxed)
    }

    /// Another name for [`Self::has_write_of_unknown_outcome`].
    #[must_use]
    pub fn has_write_in_doubt(&self) -> bool {
        self.has_write_of_unknown_outcome()
    }

    /// Deletes it. The manifest sorts first, so what an interruption leaves is no backup.
    ///
    /// # Errors
    /// If a request fails.
    pub fn delete(&self) -> io::Result<()> {
        let Location { client, objects, .. } = &self.location;
        self.list()?.iter().try_for_each(|name| client.wait(objects.delete(&self.path(name))))
    }

    fn path(&self, file: &str) -> Path {
        Path::from_iter([&*self.name, file.trim_end_matches(NEW)])
    }
}

impl fmt::Debug for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Generation({self})")
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.location.name, self.name)
    }
}

impl Disk for Generation {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let download = Download::open(self.location.clone(), self.path(name))?;
        let input =
            if download.is_encrypted() { self.keys.decrypt(download)? } else { Box::new(download) };
        Ok(Arc::new(File(Mutex::new(Stream::Reading { input, position: Some(0) }))))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.is_writing.store(true, Relaxed);
        let upload = Upload::new(self.location.clone(), self.path(name));
        let output = if name.starts_with(MANIFEST) {
            Box::new(upload)
        } else {
            self.keys.encrypt(upload)?
        };
        Ok(Arc::new(File(Mutex::new(Stream::Writing {
            output,
            length: 0,
            is_writing: Arc::clone(&self.is_writing),
        }))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if self.path(from) == self.path(to) { Ok(()) } else { Err(Unsupported.into()) }
    }

    /// A backup removes a file only to create it again, which replaces it anyway.
    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let listing = self.location.objects.list(Some(&self.name.as_str().into()));
        let names =
            listing.map_ok(|object| object.location.filename().unwrap_or_default().to_owned());
        let mut names: Vec<_> = self.location.client.wait(names.try_collect())?;
        names.sort();
        Ok(names)
    }

    fn sync_folder(&self) -> io::Result<()> {
        Ok(())
    }

    fn room(&self) -> io::Result<Room> {
        Err(Unsupported.into())
    }
}

struct File(Mutex<Stream>);

enum Stream {
    Reading { input: Box<dyn Input>, position: Option<u64> },
    Writing { output: Box<dyn Output>, length: u64, is_writing: Arc<AtomicBool> },
    Closed,
}

impl DiskFile for File {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let Stream::Reading { input, position } = &mut *self.0.lock() else {
            return Err(Unsupported.into());
        };
        // A seek decrypts a chunk again.
        if position.take() != Some(at) {
            input.seek(SeekFrom::Start(at))?;
        }
        input.read_exact(buffer)?;
        *position = Some(at + buffer.len() as u64);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        match &mut *self.0.lock() {
            Stream::Writing { output, length, .. } if *length == at => {
                *length += bytes.len() as u64;
                output.write_all(bytes)
            }
            _ => Err(Unsupported.into()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let Stream::Writing { output, is_writing, .. } =
            std::mem::replace(&mut *self.0.lock(), Stream::Closed)
        else {
            return Err(Unsupported.into());
        };
        output.complete()?;
        is_writing.store(false, Relaxed);
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let Stream::Reading { input, position } = &mut *self.0.lock() else {
            return Err(Unsupported.into());
        };
        *position = None;
        input.seek(SeekFrom::End(0))
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Err(Unsupported.into())
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("File")
    }
}
