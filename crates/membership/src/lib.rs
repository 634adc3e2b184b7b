//! # Membership: which other runtimes there are, and how to reach them
//!
//! ```text
//!   peers: the processes of one store, their apps and their liveness      cluster: a data folder as a Raft node
//!     |                                                                     |
//!     +--> remote: the client and the server of a store on another host <---+
//!     |      |
//!     +------+--> sockets: two Unix sockets for each process
//! ```
//!
//! | module | what |
//! |---|---|
//! | [`peers`] | announces this process, makes the apps of the others callable, and decides in `peers/liveness.rs` which are down |
//! | [`cluster`] | founds or joins a cluster, and serves the port of its node |
//! | [`remote`] | carries the sockets of a data folder to other hosts, over mutual TLS |
//! | [`shared_stores`] | further stores, each held by one runtime and reached by the others |
//! | [`sockets`] | the sockets in a data folder |
//! | [`cluster_file`] | what a data folder knows of its cluster |
//! | [`locations`] | the IP addresses of a cluster's nodes, for when DNS is out of date |
//! | `guests` | calls from a host of another namespace |
//!
//! The invariant: every process is reached through a Unix socket, its own or a proxy. So what works between the processes of one
//! machine works between hosts.
//!
//! This crate knows no node. What it needs of the runtime is in [`peers::ThisProcess`].
#![forbid(unsafe_code)]

pub mod cluster;
pub mod cluster_file;
mod guests;
pub mod locations;
pub mod peers;
pub mod remote;
pub mod shared_stores;
pub mod sockets;
