//! # Command: what commands are made of
//!
//! The commands themselves are in the blocks and in the binary. Data goes to stdout, everything else to stderr, and the
//! exit code gives the kind of failure.
//!
//! | module | what |
//! |---|---|
//! | [`Commands`], [`Context`] | how a block contributes commands, and what they run in |
//! | [`failure`] | error reports and exit codes |
//! | [`output`], [`dapr_output`] | results in the format that was asked for |
//! | [`target`], [`running`], [`client`] | choosing a runtime of this machine, and talking to it |
//! | [`supervise`], [`signals`] | child processes and signals |
#![forbid(unsafe_code)]

pub mod client;
mod context;
pub mod dapr_output;
mod environment;
pub mod failure;
pub mod log_stream;
pub mod output;
#[deprecated(note = "use the crate `outrigger-platform`")]
pub mod procfs;
pub mod progress;
pub mod running;
mod set;
pub mod signals;
pub mod supervise;
mod table;
pub mod target;

pub use context::{Context, ProgramName};
pub use environment::{ADMIN_TOKEN_VARIABLES, Environment};
pub use set::{CommandSet, Commands, Outcome, Parsed};
