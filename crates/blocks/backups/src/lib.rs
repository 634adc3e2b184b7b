//! # Backups: taking, keeping and restoring them
//!
//! The engine writes a backup to a [`Disk`](outrigger_kernel::disk::Disk). Here that is a generation of an [`Archive`]:
//!
//! ```text
//!   engine --> files --> age --> objects      ARCHIVE                     the id of the store
//!                                             REVISION-TIME/BACKUP        a generation: its manifest,
//!                                             REVISION-TIME/rows-000001   a full backup,
//!                                             REVISION-TIME/plans-000002  and the commits since
//! ```
//!
//! A generation has one writer and needs no other generation.
//! The files have the format of `engine-local`, whichever engine holds the store.
//!
//! | modules | job |
//! |---|---|
//! | `take`, `schedule` | one backup, and backups at intervals |
//! | `restore`, `target` | building a store from a backup, and moving it into a data folder |
//! | `hold` | a restored store that holds its outgoing work |
//! | `archive`, `generation`, `transfer`, `encryption` | where the files are kept |
//! | `payloads` | the payloads of claim checks, which are outside the store |
//! | `tables`, `block` | what a store knows of its backups, as metrics and problems too |
#![forbid(unsafe_code)]

mod archive;
mod block;
mod client;
#[cfg(feature = "age")]
mod encryption;
mod error;
mod files;
mod generation;
mod hold;
mod location;
pub mod payloads;
mod restore;
mod schedule;
pub mod tables;
mod take;
mod target;
#[cfg(test)]
mod tests;
mod transfer;
#[cfg(not(feature = "age"))]
mod without_encryption;

pub use archive::Archive;
pub use block::BackupsBlock;
pub use client::Client;
#[cfg(feature = "age")]
pub use encryption::Keys;
pub use error::Error;
pub use generation::Generation;
pub use hold::follow_hold;
pub use restore::{FORMAT_FILE, RestoreOptions, Source, Staged, repair_times};
pub use schedule::{Schedule, ScheduleSettings, StoreHolder};
pub use take::{Taken, to_archive, to_folder};
pub use target::{TargetError, TargetFolder, refuse_unfinished_restore};
#[cfg(not(feature = "age"))]
pub use without_encryption::Keys;
