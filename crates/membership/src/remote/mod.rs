//! A remote store: a runtime here joins the data folder of another host as if it were a process of that host.
//!
//! ```text
//!   this host                                             the other one
//!   engine, processes --> sockets in a folder of its own --TLS--> StoreServer --> sockets of the data folder
//!   own socket        <----------------------------------TLS----- sockets in this process's name <-- its processes
//! ```
//!
//! Processes that share a data folder communicate over Unix sockets in it. Here the sockets are in a folder of their
//! own, and each is a proxy for the socket of the same name on the other host; there, proxy sockets with this process's
//! name forward to this host. So everything that works between processes works between hosts: the store, events,
//! workflows, calls and heartbeats.
//!
//! This needs a separate identity ([`outrigger_identity::STORE`]), for which `outrigger ca token --store` creates a
//! token. It grants the same access as a process of the same user on that host, unless it is bound to a namespace.
//!
//! In a cluster every node is such a host, and the cluster's secret replaces the identity. A runtime without data
//! attaches to one node, and to another when that one fails or cannot serve. Every runtime, including a node's, reaches a process
//! through that process's node, if need be by way of a second node. Calls take this way only if there is no direct one.
//!
//! | file | what |
//! |---|---|
//! | `client.rs`, `server.rs` | the two sides |
//! | `protocol.rs`, `streams.rs` | what passes between them |
//! | `hosts.rs`, `choice.rs`, `moves.rs` | which host a client uses, of which cluster, and at which IP address |
//! | `locate.rs` | which host has a process, or that none has |
//! | `absence.rs` | why a client cannot use its store |
//! | `certificate.rs`, `renewal.rs`, `token.rs` | a client's certificate: from a join token, of a pod, or from a host's token |
//! | `binding.rs` | what a host that is bound to a namespace may ask |
//! | `direct_tls.rs` | TLS for the calls that pass no host of the store |

mod absence;
mod binding;
mod certificate;
mod choice;
mod client;
mod direct_tls;
mod hosts;
mod locate;
mod moves;
mod protocol;
mod renewal;
mod server;
pub(crate) mod streams;
mod token;

pub(crate) use client::RemoteStore;
pub(crate) use hosts::StoreHosts;
pub(crate) use protocol::DRAIN_PROTOCOL;
pub(crate) use server::Served;
pub use server::StoreServer;
