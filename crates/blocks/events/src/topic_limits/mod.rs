//! Limits on the events, bytes and age of a topic, and what happens at them.
//!
//! ```text
//!   components of all apps --> registry --> one gate and one monitor for each bounded topic, in each process
//!
//!   publisher --> gate <-- usage -- monitor --> trim: deletes retained messages, and drops the oldest if that was chosen
//! ```
//!
//! A publish reads nothing for its limit, so publishers still never conflict. The price is that processes learn of each other's
//! publishes only with their next measurement.
//!
//! | file | what |
//! |---|---|
//! | `syntax.rs` | the text of the setting |
//! | `rules.rs` | when a limit is reached, and which applies if apps disagree |
//! | `registry.rs` | storing the limits of this process's apps, and following those of the others |
//! | `gate.rs` | admitting, holding and refusing publishers |
//! | `monitor.rs` | when a topic is measured |
//! | `usage.rs` | what it holds |
//! | `trim.rs`, `oldest.rs` | the transaction that measures and deletes; which messages it drops |

mod gate;
mod monitor;
mod oldest;
mod registry;
mod rules;
mod syntax;
mod trim;
mod usage;

pub use gate::Admission;
pub(crate) use gate::Patience;
pub(crate) use registry::TopicLimits;
pub(crate) use rules::{Usage, combine};
pub(crate) use syntax::parse;
pub(crate) use usage::{read_drops, read_usage};
