//! Asks a dispatcher through the store whether it still works, before its group is taken over.
//!
//! Two processes that reach the store need not reach each other. If each took the other for gone, they would take the group from
//! each other in turn, and deliver the events in flight again each time.
//!
//! The challenge is a commit among the group's notices that leaves nothing behind. The answer is any later commit of the cursor.

use super::Refused;
use crate::{error::StoreError, tables::GroupKeys};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{KeyRange, Level, Space, Write};
use std::time::Duration;

/// How long a dispatcher has to answer: enough to move to another host of the store.
const ANSWER_WITHIN: Duration = Duration::from_millis(2_500);
/// The pause after an answer, which limits how often the dispatcher is asked.
const PAUSE: Duration = Duration::from_millis(500);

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

/// Challenges the dispatcher of `group`, and returns whether there is one that answers.
pub(crate) async fn is_answered(space: &Space, group: &GroupKeys) -> Result<bool, StoreError> {
    let key = group.notices.clone();
    let world = &**space.world();
    let mut changes = space.watch(KeyRange::prefix(group.cursor.clone()));
    let put = Write::Put { key: key.clone(), value: Bytes::new(), expires_at: None };
    let asked = space.write_making_room(vec![put, Write::Delete { key }]).await?.revision;
    let until = Deadline::after(world, ANSWER_WITHIN);
    loop {
        let is_last = within(world, until, changes.changed()).await.is_err();
        let cursor = space.snapshot(Level::Linearizable).await?.get(&group.cursor).await?;
        let is_answered = cursor.is_some_and(|cursor| cursor.revision > asked);
        if is_answered || is_last {
            return Ok(is_answered);
        }
    }
}
