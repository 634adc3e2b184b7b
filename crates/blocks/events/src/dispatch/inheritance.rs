//! Gives a new group the messages that have left the log, but that a former group of its app has not handled.
//!
//! A parked message exists only in the tables of its group. If an app's group gets another name, nobody reads those any more, and
//! later messages of the key would be handled without it. So the new group copies them before its first delivery. It takes nothing
//! away, since the old group may still run, or return with a rollback.

use super::{
    assignment::Assignment,
    commits::{CommitOutcome, save},
};
use crate::{
    dead_letter::FIRST_FAILURE,
    error::StoreError,
    groups::claim::{OwnClaim, last_claim},
    ledger::Plan,
    tables::{ATTEMPTS, Attempts, Cursor, GROUPS, GroupKeys, Message, stamped},
    writes::referrers,
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{CommitError, KeyRange, Level, Record, Stamp, Write};
use outrigger_work::{Limit, Scan};
use std::sync::Arc;

/// The records of attempts that are read for one commit.
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// Most bytes of messages in one commit; the last message may exceed this.
const COMMIT_BYTES: u64 = 1 << 20;

/// A new group.
pub(super) struct Heir<'a> {
    pub(super) assignment: &'a Assignment,
    /// The app whose component names it.
    pub(super) app: &'a StorageName,
    pub(super) claimed: &'a OwnClaim,
    pub(super) cursor: &'a Cursor,
}

impl Heir<'_> {
    /// Copies the messages, and then clears [`Cursor::inherits`]. After a crash, the next dispatcher starts over. Returns the
    /// revision of the last commit.
    pub(super) async fn inherit(&self) -> Result<u64, StoreError> {
        // One commit may use the reserve of a full store, which this group is perhaps needed to drain.
        let mut may_use_reserve = true;
        for former in self.former_groups().await? {
            let mut rest = KeyRange::prefix(former.attempts.clone());
            while let Some(mut writes) = self.copy_page(&former, &mut rest).await? {
                if writes.is_empty() {
                    continue;
                }
                let makes_room = std::mem::take(&mut may_use_reserve);
                if makes_room {
                    // `save` adds these only to other plans.
                    writes.extend(referrers(&writes));
                }
                self.commit(Plan { writes, makes_room, ..Plan::default() }).await?;
            }
        }

        let value = Cursor { inherits: false, ..self.cursor.clone() }.encode_record();
        let writes = vec![Write::Put {
            key: self.assignment.group_keys.cursor.clone(),
            value,
            expires_at: None,
        }];
        self.commit(Plan { writes, makes_room: true, ..Plan::default() }).await
    }

    /// The other groups of the topic that the app's component has named.
    async fn former_groups(&self) -> Result<Vec<GroupKeys>, StoreError> {
        let Assignment { context, topic, group, .. } = self.assignment;
        let snapshot = context.space.snapshot(Level::AtLeast(self.claimed.revision)).await?;
        let mut former = Vec::new();
        for row in
            Scan::new(&*snapshot, &GROUPS, self.assignment.topic_keys.groups.clone()).rows().await?
        {
            let (.., name) = row.key;
            let keys = GroupKeys::new(&context.broker, topic, &name);
            let claim = last_claim(&*snapshot, &keys).await?;
            if *name != **group
                && claim.is_some_and(|claim| claim.app == self.app.as_str() && !claim.is_auxiliary)
            {
                former.push(keys);
            }
        }
        Ok(former)
    }

    /// Takes the first attempts of `former` off `rest`, and returns the writes that copy their messages; `None` at the end.
    async fn copy_page(
        &self,
        former: &GroupKeys,
        rest: &mut KeyRange,
    ) -> Result<Option<Vec<Write>>, StoreError> {
        let snapshot =
            self.assignment.space().snapshot(Level::AtLeast(self.claimed.revision)).await?;
        let mut rows = Scan::new(&*snapshot, &ATTEMPTS, rest.clone()).limit(PAGE).rows().await?;
        let mut bytes = 0;
        rows.retain(|row| {
            let fits = bytes <= COMMIT_BYTES;
            bytes += row.value.message_bytes;
            fits
        });
        let Some(last) = rows.last() else { return Ok(None) };
        *rest = rest.after(&last.stored_key);

        let keys = |prefix| Vec::from_iter(rows.iter().map(|row| stamped(prefix, row.key.4)));
        let parked = snapshot.get_many(&keys(&former.parked)).await?;
        let in_log = snapshot.get_many(&keys(&self.assignment.topic_keys.messages)).await?;
        let mut writes = Vec::new();
        for ((row, parked), in_log) in rows.into_iter().zip(parked).zip(in_log) {
            let (.., stamp) = row.key;
            if in_log.is_some() && stamp > Stamp::from(self.cursor.floor) {
                continue;
            }
            let Some(Ok(mut message)) = parked.map(|value| Message::decode_record(value.bytes))
            else {
                continue;
            };
            message.metadata.remove(FIRST_FAILURE);

            let attempts = match row.value {
                // A paced redrive keeps its time.
                untried @ Attempts { failed: 0, .. } => untried,
                Attempts { key, message_bytes, .. } => Attempts {
                    key,
                    message_bytes,
                    not_before_ms: message.published_at_ms,
                    ..Attempts::default()
                },
            };
            writes.extend(self.assignment.group_keys.park(
                stamp,
                &attempts,
                message.encode_record(),
            ));
        }
        Ok(Some(writes))
    }

    async fn commit(&self, plan: Plan) -> Result<u64, StoreError> {
        match save(self.assignment.space().clone(), self.claimed.clone(), plan, Arc::default())
            .await
        {
            CommitOutcome::At(revision) => Ok(revision),
            CommitOutcome::Superseded => Err(StoreError::Held("another dispatcher".to_owned())),
            CommitOutcome::NoRoom | CommitOutcome::TooLarge => {
                let why =
                    "there is no room to copy the events that the app's former group still retries";
                Err(CommitError::Full(why.to_owned()).into())
            }
        }
    }
}
