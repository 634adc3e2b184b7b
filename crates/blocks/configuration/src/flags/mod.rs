//! Feature flags: documents in a configuration store, compiled in each process that evaluates them.
//!
//! ```text
//!   Flags::put --> document, checked --> store (versions, history, compare-and-set)
//!                                          | a watch wakes every process
//!                                          v
//!   Flags::current --> FlagSet: compiled flags, swapped whole --> Flag::resolve(target, now): pure, no I/O, no lock
//!
//!   Flags::observe, Flags::report: outcomes per variant --> counters --> rollout::judge --> a roll-out that fails more is stopped
//! ```
//!
//! Invariants:
//!
//! - The same key gets the same variant of a flag, in every process and after every restart, as long as the document is the
//!   same. A share that grows keeps the variant for the keys that had it.
//! - A flag that was loaded once is still evaluated while the store is unavailable.
//! - An invalid document is rejected when it is written. If a later release wrote a document that this one cannot read,
//!   the cached flag stays as it was.

mod cache;
mod counters;
mod document;
mod flag;
mod observe;
mod observed;
mod outcomes;
mod pause;
pub mod rollout;
#[cfg(test)]
mod tests;

pub use cache::{FLAGS_BYTES_MAX, FLAGS_MAX, FlagError, FlagSet, Flags};
pub use document::{BadDocument, Document, InvalidServe, Rule, Serve};
pub use flag::{Answer, BadTarget, EvaluationError, Flag, Reason, Target, TargetingKeyMissing};
pub use outcomes::{OUTCOMES_MAX, Outcomes};
