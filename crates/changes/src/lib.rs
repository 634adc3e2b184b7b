//! # Changes: may an app go from the components that it has to those that are wanted?
//!
//! ```text
//!   the Setup before  --+
//!   the wanted Setup  --+--  plan()  --  steps, each Apply, Wait or Refuse  --  an Occasion: what to do with Wait
//!   Facts             --+     pure
//! ```
//!
//! A start, a reload, a pod and `outrigger check --plan` all ask [`plan`]. They differ in where they get the facts, and in whether
//! they can wait.
//!
//! | module | what | does I/O |
//! |---|---|---|
//! | `setup.rs` | the [`Record`] of each component, and the [`Setup`] of an app | no |
//! | `rules.rs` | the table of rules with their verdicts, and what each [`Occasion`] does with a verdict | no |
//! | `planner.rs` | which rule applies | no |
//! | `partial.rs` | the signs that a pod has only a part of a change | no |
//! | `wording.rs`, [`moves`] | a step as a message; a move from the embedded store | no |
//! | [`ledger`] | the stored records, with what earlier releases have stored | yes |
//! | `survey.rs`, `sagas.rs` | the facts, from the blocks | yes |
//! | `first_look.rs` | what a start reads, and when it does without | yes |
//! | [`review`] | gathers the facts of each occasion, and plans | yes |
//! | [`handover`], [`leftovers`] | what follows a change: former components finish their work, and what is left is listed | yes |
//!
//! To add a rule, give it a variant of [`Rule`], a case in `planner.rs`, and a row in `docs/operate/changing-components.md`.
//! `tests/table.rs` holds the three together, and the test `verdicts` of the crate `node` wants a change that reaches it.
//!
//! The invariant: acknowledged work is passed on by some component, or the change says where it stays.
#![forbid(unsafe_code)]

mod first_look;
pub mod handover;
pub mod ledger;
pub mod leftovers;
pub mod moves;
mod partial;
mod planner;
pub mod review;
mod rules;
mod sagas;
mod setup;
mod survey;
#[cfg(test)]
mod tests;
mod wording;

pub use partial::Partial;
pub use planner::{Detail, Facts, Outage, Plan, SagaFinding, Step, plan};
pub use rules::{Occasion, Rule, Until, Verdict};
pub use setup::{Documents, IdleOutbox, Record, Setup};
pub use survey::{App, OtherRuntimes, PingError, RESPONSE_TIMEOUT, Unchecked, ping};
pub use wording::{ALLOW_LEFTOVERS_IN_POD, LEFT_BEHIND, POSTPONED};
