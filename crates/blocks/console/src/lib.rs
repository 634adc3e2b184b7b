//! # Console: the web pages, and who may use them
//!
//! ```text
//!   browser -- Host and Origin known? -- token valid? -- role enough for the route? -- audit --> a runtime of the app
//! ```
//!
//! The console has no logic of its own. It passes a request on to a route of the HTTP API that declares a role for it.
//!
//! | file | what |
//! |---|---|
//! | `front.rs` | [`Console`]: answers browsers |
//! | `guard.rs` | the checks of `Host` and `Origin`, and the headers that confine the page |
//! | `tokens.rs`, `audit.rs` | stored tokens, and the record of actions |
//! | `quotes.rs` | erases the keys and ids in that record |
//! | `../web` | the pages, in TypeScript; `cargo xtask console` builds them into `../assets` |
#![forbid(unsafe_code)]

pub mod api;
mod audit;
mod block;
mod command;
mod front;
mod guard;
mod options;
mod quotes;
mod tables;
#[cfg(test)]
mod tests;
mod tls;
mod tokens;

pub use audit::record_action;
pub use block::ConsoleBlock;
pub use front::Console;
pub use guard::host_name;
pub use options::ConsoleOptions;
pub use tls::{CertificateError, tls_config};
