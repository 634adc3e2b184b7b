//! # Outrigger: the library behind the binary
//!
//! One binary that runs next to services and gives them calls, state and events over the API their SDKs speak. This
//! crate has its command line, the order in which a runtime starts and stops, and the supervision of apps.
//!
//! ```text
//!   main -> cli (one file per command) -> launch (data) -> lifecycle: in which order all starts and stops
//!            '-> the commands of the blocks                   '-> outrigger_node: engines, components, listeners
//! ```
//!
//! Rust programs can embed a runtime: [`Runtime`].
//!
//! | file | what |
//! |---|---|
//! | `lifecycle/` | start and shutdown |
//! | `error_pages.rs` | the error codes of the binary, with their remedies |
#![forbid(unsafe_code)]

pub mod cli;
mod demo;
mod embedded;
mod error_pages;
mod launch;
mod lifecycle;

pub use embedded::{Runtime, StartError};
