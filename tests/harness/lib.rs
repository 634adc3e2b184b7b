//! # Harness of the end-to-end tests: the built binary, real clients, real faults
//!
//! The harness behind the tests in `it/`. A test starts the binary with [`Start`] on free ports and a folder of its own,
//! talks to it with [`http`] or with an official client, and kills it by pid when the [`Node`] is dropped.
//!
//! ```text
//!   Start --> Node (pid, ports, log) <-- http::Connection, curl, apps/python, apps/javascript, apps/rust
//!                | app channel
//!                v
//!              App (a recorder on a thread of this process)
//! ```
//!
//! Rules: everything listens on 127.0.0.1 on ports below the range that outgoing connections use; tests poll until a
//! deadline ([`wait`]), and never sleep for a guessed time; a test that cannot run here says why
//! ([`skip`]).
#![forbid(unsafe_code)]

pub mod app;
pub mod clock;
pub mod cluster;
pub mod components;
pub mod folder;
pub mod http;
pub mod mutate;
pub mod network;
pub mod node;
pub mod orders;
pub mod ports;
pub mod proxy;
pub mod scenario;
pub mod servers;
pub mod skip;
pub mod table;
pub mod tools;
pub mod wait;

pub use app::{App, Reply};
pub use folder::Folder;
pub use node::{Node, Start};
pub use wait::eventually;
