//! The size of a file system. The types of its numbers differ between systems.

use nix::sys::statvfs::Statvfs;

/// The room on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    /// What a user other than root can still write.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

impl From<Statvfs> for DiskRoom {
    fn from(system: Statvfs) -> Self {
        let in_bytes = |blocks: u128| {
            u64::try_from(blocks * u128::from(system.fragment_size())).unwrap_or(u64::MAX)
        };
        Self {
            free_bytes: in_bytes(system.blocks_available().into()),
            total_bytes: in_bytes(system.blocks().into()),
        }
    }
}
