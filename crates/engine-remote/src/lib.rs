//! # The remote engine: one machine is one system
//!
//! Any number of processes with the same data folder share it. One of them *holds* it: it has the engine open, by whose
//! lock there is only one, and serves the others over a Unix socket in the folder. The others *follow*. When the holder
//! leaves or dies, the kernel ends the connections, and the first follower that gets the lock holds the folder.
//!
//! ```text
//!   Shared --holds----> engine <-- Server <-- socket in the folder
//!      \---follows----> Follower ------------------^       (the same engine, one round trip away)
//! ```
//!
//! Invariants:
//!
//! - the engine's lock decides who holds; nothing is agreed on by timing. A holder that is merely slow, or stopped, keeps
//!   everything, and the others wait;
//! - an acknowledged commit stays: that is the engine's promise. A request without a response when its connection ended
//!   is resent: a read unchanged, a commit under the same id, by which the next holder recognises a duplicate;
//! - a snapshot is pinned by its first read and ends with its holder; a watch outlives it and is woken at least once for
//!   what it may have missed;
//! - only processes of the same user are served, whatever the permissions of the folder;
//! - frames, requests, snapshots, watches, connections and waits have bounds, and bytes from the socket cannot break them.
//!
//! What it is not: a way to another machine, or a second copy of the data. Where something else leads from a socket here to the
//! folder of another host, [`Shared::elsewhere`] uses it. [`Shared::dialling`] leaves the search for the holder to its caller.
#![forbid(unsafe_code)]

mod client;
mod error;
mod limits;
mod remote_requests;
mod server;
mod shared;
mod socket;
mod socket_path;
mod wire;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use wire::read_anything;

pub use error::{BoxError, Refused, ShareError};
pub use remote_requests::RemoteRequests;
pub use server::Server;
pub use shared::{Change, Changes, Opened, Shared};
pub use socket_path::SocketPath;
