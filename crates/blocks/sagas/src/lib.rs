//! # Sagas: steps in several services that all happen, or are undone
//!
//! A saga is a [document](outrigger_resources::saga). Its instances are those of the workflow engine, and their worker is this crate:
//!
//! ```text
//!   history --> facts --> walk over the steps --> tasks and timers --> Actions: calls, publishes, marks
//!      ^                                                                   |
//!      '--------------------------- the engine's commit <------------------'
//! ```
//!
//! | file | what |
//! |---|---|
//! | `facts.rs` | what a history says, by the names of actions and timers |
//! | `walk/` | a turn: forward through the steps, and backward after a failure; pure |
//! | `interrupted.rs` | asking for the response to an attempt that was interrupted; pure |
//! | `repair.rs` | what `workflow retry` means for a saga; pure |
//! | `task.rs` | what an attempt is given, and how it can fail |
//! | `engine.rs`, `tables.rs` | the stored definitions, and the worker |
//! | `first_names.rs` | the name that the triggers of a renamed saga keep |
//! | `ledger/` | which times of a schedule wait, are skipped or start an instance; pure |
//! | `api/` | the real actions, triggers, replies, announcements and routes; the first three also for workflows in code |
//!
//! **Guarantees.** An instance keeps the definition that it has started with. All attempts at an action have one idempotency key, until
//! it has certainly been refused. Compensation begins when no attempt is in flight, and covers every step that may have had an effect.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod command;
mod engine;
mod facts;
mod first_names;
mod interrupted;
mod ledger;
mod repair;
mod restored;
mod tables;
mod task;
mod walk;

pub use block::SagasBlock;
pub use engine::{EXTENSION, Order, Refusal, Sagas};
pub use task::{Actions, Attempt, Failure, FailureKind, Task, Work};
pub use walk::Status;
