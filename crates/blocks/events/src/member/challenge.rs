//! Asks a dispatcher through the store whether it still works, before its group is taken over.
//!
//! Two processes that reach the store need not reach each other. If each took the other for gone, they would take the group from
//! each other in turn, and deliver the events in flight again each time.
//!
//! The challenge is a commit among the group's notices that leaves nothing behind. The answer is any later commit of the cursor.

use crate::{groups::claim::is_answered, tables::GroupKeys};
use outrigger_keyspace::Space;
use std::time::Duration;

/// The pause after an answer, which limits how often the dispatcher is asked.
const PAUSE: Duration = Duration::from_millis(500);

/// Why the process that holds the claim was not joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It is gone, or does not dispatch to the group: its claim may be taken over.
    NotThere(String),
    /// Its state is unknown.
    Unclear(String),
}

/// Whether the group may be taken from a dispatcher that cannot be joined, for this `reason`.
pub(super) async fn challenge(space: &Space, group: &GroupKeys, reason: &str) -> Refused {
    match is_answered(space, group).await {
        Ok(false) => Refused::NotThere(reason.to_owned()),
        Ok(true) => {
            space.world().sleep(PAUSE).await;
            Refused::Unclear(format!("{reason}, although it still uses the store"))
        }
        Err(error) => Refused::Unclear(error.to_string()),
    }
}
