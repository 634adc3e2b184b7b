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
//! Fairness needs no gate: each instance has a [`Lane`](crate::record::Lane), by which the queues for the workers are ordered.
//! That is all that an app with several stores has: its instances are in no group.
//!
//! | file | what |
//! |---|---|
//! | `settings.rs` | the `flow` of each workflow, and its copy for other apps |
//! | `standing.rs` | what the record of an instance says about its flow: pure |
//! | `tables.rs`, `entry.rs` | the stored rows; which of them an instance has |
//! | `gate.rs`, `window.rs` | admitting queued instances; counting starts for a rate |
//! | `sweep.rs` | applying changed limits, and repairing rows |
//! | `report.rs` | who runs and who waits, for people and for metrics |

mod entry;
mod gate;
pub(crate) mod report;
mod settings;
mod standing;
mod sweep;
pub(crate) mod tables;
mod window;

pub(crate) use gate::Gates;
pub(crate) use settings::{Flows, Rule, has_stored_limits, stored_rule};

use outrigger_work::Slot;

impl Gates {
    /// Runs the gates of the groups of a slot. It never ends.
    pub(crate) async fn run(&self, slot: &Slot) {
        let changes = self.flows.loaded().await;
        tokio::join!(biased; self.follow_gates(slot), self.sweep_flows(slot, changes));
    }
}
