//! # Backups: where they are kept, and what a store knows of its backups and its restore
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
//! A generation has one writer and needs no other generation. `node` joins this crate with the engines.
#![forbid(unsafe_code)]

mod archive;
mod block;
mod client;
#[cfg(feature = "age")]
mod encryption;
mod generation;
pub mod payloads;
pub mod tables;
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
pub use generation::Generation;
#[cfg(not(feature = "age"))]
pub use without_encryption::Keys;
