//! The disk interface implemented on a folder of the real file system.
//!
//! The rest of the engine uses only [`Disk`], so that a simulated disk can replace this one. This implementation adds
//! only safety rules to the system calls:
//!
//! - files belong to the user alone (mode 0600) and are never reached through a symbolic link;
//! - a name is a plain file name, so nothing outside of the folder can be meant;
//! - [`DiskFile::sync`] is `fdatasync`, and the folder's own sync is an `fsync` of the open folder. On macOS both are
//!   `F_FULLFSYNC`, which also empties the drive's cache.

use nix::{fcntl::OFlag, sys::statvfs::fstatvfs};
use outrigger_kernel::disk::{Disk, DiskFile, Room};
use outrigger_platform::DiskRoom;
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

/// An existing folder of the file system.
#[derive(Debug)]
pub(crate) struct FolderDisk {
    path: PathBuf,
    /// The open folder, for syncing its entries.
    folder: File,
}

impl FolderDisk {
    /// Opens the folder `path`, which must exist.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_DIRECTORY.bits();
        let folder = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        Ok(Self { path: path.to_owned(), folder })
    }

    fn options() -> OpenOptions {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600).custom_flags(OFlag::O_NOFOLLOW.bits());
        options
    }

    fn file(&self, name: &str) -> io::Result<PathBuf> {
        let plain = !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0']);
        if !plain {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a plain file name"));
        }
        Ok(self.path.join(name))
    }
}

impl Disk for FolderDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FolderFile(Self::options().open(self.file(name)?)?)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FolderFile(Self::options().create_new(true).open(self.file(name)?)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.file(from)?, self.file(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.file(name)?)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            let entry = entry?;
            // A name that is not UTF-8 does not belong to the store.
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_folder(&self) -> io::Result<()> {
        self.folder.sync_all()
    }

    fn room(&self) -> io::Result<Room> {
        let DiskRoom { free_bytes, total_bytes } = fstatvfs(&self.folder)?.into();
        Ok(Room { free_bytes, total_bytes })
    }
}

#[derive(Debug)]
struct FolderFile(File);

impl DiskFile for FolderFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, at)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::FolderDisk;
    use outrigger_kernel::disk::Disk;
    use std::{io::ErrorKind, os::unix::fs::MetadataExt};

    #[test]
    fn a_file_is_private_and_stays_inside_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let disk = FolderDisk::open(folder.path()).unwrap();
        disk.create("a").unwrap().write_at(b"text", 2).unwrap();
        let metadata = std::fs::metadata(folder.path().join("a")).unwrap();
        assert_eq!((metadata.mode() & 0o777, metadata.len()), (0o600, 6));
        for name in ["", ".", "..", "../a", "b/c", "/etc/passwd"] {
            assert_eq!(disk.open(name).unwrap_err().kind(), ErrorKind::InvalidInput, "{name}");
            assert_eq!(disk.create(name).unwrap_err().kind(), ErrorKind::InvalidInput, "{name}");
        }
        std::os::unix::fs::symlink("a", folder.path().join("link")).unwrap();
        assert!(disk.open("link").is_err());
        assert_eq!(disk.list().unwrap(), ["a"], "links and folders are no files of the store");
    }

    #[test]
    fn missing_and_existing_files_give_distinct_errors() {
        let folder = tempfile::tempdir().unwrap();
        let disk = FolderDisk::open(folder.path()).unwrap();
        assert_eq!(disk.open("a").unwrap_err().kind(), ErrorKind::NotFound);
        let file = disk.create("a").unwrap();
        assert_eq!(disk.create("a").unwrap_err().kind(), ErrorKind::AlreadyExists);
        file.write_at(b"0123", 0).unwrap();
        let mut bytes = [0; 5];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        file.set_length(2).unwrap();
        assert_eq!(file.length().unwrap(), 2);

        disk.rename("a", "b").unwrap();
        file.write_at(b"xy", 0).unwrap();
        file.sync().unwrap();
        disk.sync_folder().unwrap();
        let mut bytes = [0; 2];
        disk.open("b").unwrap().read_at(&mut bytes, 0).unwrap();
        assert_eq!(&bytes, b"xy");
        disk.remove("b").unwrap();
        assert!(disk.list().unwrap().is_empty());
        assert!(disk.room().unwrap().free_bytes > 0);
        assert!(FolderDisk::open(&folder.path().join("absent")).is_err());
    }
}
