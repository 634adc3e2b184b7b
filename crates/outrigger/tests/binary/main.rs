//! Black-box tests of the built binary: its flags, output, exit codes, and the data that survives its exit.
//!
//! Every test starts the binary that cargo built, on free ports and in its own folders, and stops what it has started.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on should say where and end")]

mod admin;
mod check;
mod commands;
mod console;
mod dapr_cli;
mod drain;
mod durability;
mod encryption;
mod harness;
#[cfg(not(any(feature = "redis", feature = "postgres")))]
mod left_out;
mod middleware;
#[expect(unreachable_pub, reason = "shared with the end-to-end tests, a crate of their own")]
#[path = "../../../../tests/harness/ports.rs"]
mod ports;
mod refusals;
mod reload;
mod run;
mod settings;
mod sidecar;
mod telemetry;
mod watchdog;
