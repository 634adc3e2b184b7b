//! The disk interface of durable stores: one flat folder of files with positional reads and writes, and syncs of files and
//! of the folder.
//!
//! The contract is the weak one that real file systems keep, and no stronger, so that a simulated disk may break
//! everything else:
//!
//! - written bytes are visible to reads at once, and survive the end of the process; they survive a power cut only
//!   after [`DiskFile::sync`] has returned. Until then any subset of them may persist, in any order, torn at any
//!   sector;
//! - a created, renamed or removed name is durable after [`Disk::sync_folder`], and a file's new length after
//!   [`DiskFile::sync`];
//! - after a failed sync the contents of the disk are unknown, now and later: a retry that succeeds must not be
//!   trusted.

use std::{fmt, io, sync::Arc};

/// A folder that one store owns exclusively. Names are plain file names without separators.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Opens the file `name`, which must exist.
    ///
    /// # Errors
    /// Any I/O error; [`io::ErrorKind::NotFound`] if the file does not exist.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates the empty file `name`, which must not exist.
    ///
    /// # Errors
    /// Any I/O error; [`io::ErrorKind::AlreadyExists`] if the file exists.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames `from` to `to`, replacing `to` if it exists. Handles stay valid.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes the file `name`. Handles stay valid until they are dropped.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The names of all files, sorted.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes the creation, renaming and removal of files durable.
    ///
    /// # Errors
    /// Any I/O error. Do not retry: see the module documentation.
    fn sync_folder(&self) -> io::Result<()>;

    /// The free and total space of the disk.
    ///
    /// # Errors
    /// If the operating system does not report the space.
    fn room(&self) -> io::Result<Room>;
}

/// An open file. Clones of the handle are the same file; calls may come from several threads.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Fills `buffer` from byte offset `at`.
    ///
    /// # Errors
    /// Any I/O error; [`io::ErrorKind::UnexpectedEof`] if the file ends before the buffer is full.
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()>;

    /// Writes all of `bytes` at byte offset `at`; the file grows if necessary.
    ///
    /// # Errors
    /// Any I/O error; some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;

    /// Makes all writes so far, and the file's length, durable (`fdatasync`).
    ///
    /// # Errors
    /// Any I/O error. Do not retry: see the module documentation.
    fn sync(&self) -> io::Result<()>;

    /// The length of the file, in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros, to a length of `bytes`.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_length(&self, bytes: u64) -> io::Result<()>;
}

/// The space of a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The space available for writing.
    pub free_bytes: u64,
    /// The capacity of the disk.
    pub total_bytes: u64,
}
