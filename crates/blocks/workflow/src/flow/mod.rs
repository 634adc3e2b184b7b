//! Flow control: limits on how many instances of a key run and start, fairness between keys, and priorities.
//!
//! ```text
//!   start --> Outside --(limits)--> Queued --(gate)--> Admitted --(end)--> Outside
//!                '-----(no limits)--> Free ----------------------(end)------'
//! ```
//!
//! The instances of one workflow and key are a [`Group`](tables::Group). An instance has at most one row in the tables of its group,
//! which follows from its record and is written in the same commit. Those writes read nothing, so the instances of a group never
//! conflict. Only the gate, a task of the owner of the group's slot, counts the rows and admits instances.
//!
//! Fairness needs no gate: each instance has a [`Lane`], by which the queues for the workers are ordered.
//!
//! | file | what |
//! |---|---|
//! | `settings.rs` | the `flow` of each workflow, and its copy for other apps |
//! | `standing.rs` | what the record of an instance says about its flow: pure |
//! | `tables.rs` | the stored rows |
//! | `gate.rs`, `window.rs` | admitting queued instances; counting starts for a rate |
//! | `sweep.rs` | applying changed limits, and repairing rows |
//! | `fair_queue.rs` | the order in which waiting work gets a worker |
//! | `report.rs`, `api.rs` | who runs and who waits, for people and for metrics |

pub mod api;
mod fair_queue;
mod gate;
pub(crate) mod report;
mod settings;
mod standing;
mod sweep;
pub(crate) mod tables;
mod window;

pub(crate) use fair_queue::{FairQueue, Position};
pub(crate) use settings::{Flows, Rule};
pub(crate) use standing::{Lane, Standing};
