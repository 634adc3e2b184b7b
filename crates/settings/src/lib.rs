//! # Settings: flags, variables and files become typed values
//!
//! ```text
//!   default < outrigger.yaml < OUTRIGGER__SECTION__NAME < flag  -->  Layers  -->  NodeSettings, AppSettings
//! ```
//!
//! [`Layers`] holds raw text by key and remembers what set it, so that an error can name the flag, the variable or the file,
//! and `outrigger config` can show where each value comes from. The runtime uses only the typed views.
//!
//! ## To add a setting
//!
//! 1. Add a row to `CATALOGUE` in `catalogue.rs`. That makes the flag, the key in the file and the variable.
//! 2. Add a field to [`app::AppSettings`] if each app has its own value, or else to [`node::NodeSettings`], and fill it in `read`.
//! 3. Use the field: `outrigger-node` hands it to the part that needs it. Blocks do not know this crate.
//! 4. Run `cargo xtask docs`, which puts the row into the reference.
//!
//! | modules | job |
//! |---|---|
//! | `catalogue`, `scalar` | which settings there are, and how their values are spelt |
//! | `flags`, `sources`, `layers`, `origin` | reading the command line, the variables and the file |
//! | `typos`, `secrets` | noticing a secret that does not arrive |
//! | `app`, `node` | the typed views; `backups`, `cluster`, `console`, `feed`, `pod` and `store` are sections of `node` |
//! | `watchdog` | the typed view of the limits on an app's process |
//! | `listen`, `ports` | a port as it is configured, and which port is then bound |
//!
//! The invariant: the typed views are data, without a socket, clock or client. Two equal settings make two equal runtimes.
#![forbid(unsafe_code)]

pub mod app;
pub mod backups;
pub mod catalogue;
pub mod cluster;
pub mod console;
pub mod data_dir;
pub mod feed;
pub mod flags;
mod layers;
mod listen;
pub mod node;
mod origin;
pub mod pod;
pub mod ports;
mod scalar;
pub mod secrets;
mod sources;
mod store;
mod strictness;
mod typos;
pub mod watchdog;

pub use catalogue::row;
pub use layers::{Entry, Layers};
pub use origin::Origin;
pub use outrigger_command::Environment;
pub use sources::read_environment;
pub use strictness::Strictness;
