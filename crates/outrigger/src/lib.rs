//! # Outrigger: the library behind the binary
//!
//! One binary that runs next to services and gives them calls, state and events over the API their SDKs speak. This
//! crate names everything that is concrete: the engine, the ports, the files, the processes.
//!
//! ```text
//!   main -> cli (one file per command) -> settings, launch (data) -> lifecycle: in which order all starts and stops
//!                |                                                       |
//!                +-> client: asks a running runtime                      +-> node: wiring of engines, components, listeners
//! ```
//!
//! The invariant: below [`node`] no code knows a concrete engine, above it none knows a block.
//!
//! Rust programs can embed a runtime: [`Runtime`].
#![forbid(unsafe_code)]

pub mod cli;
mod client;
mod dapr_output;
mod demo;
mod embedded;
mod failure;
mod launch;
mod lifecycle;
mod logging;
mod node;
mod ports;
mod procfs;
mod running;
mod settings;
mod stop_request;
mod supervise;
mod telemetry;
mod topic_tail;

pub use embedded::{Runtime, StartError};
