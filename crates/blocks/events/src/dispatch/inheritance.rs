//! Gives a new group the messages that have left the log, but that another group of the topic has not handled.
//!
//! A parked message exists only in the tables of its group. If an app's group gets another name, nobody reads those any more, and
//! later messages of the key would be handled without it. So the new group copies them before its first delivery. It takes nothing
//! away, since the old group may still run, or return with a rollback.

use super::{Claimed, Saved, Start, save};
use crate::{
    error::StoreError,
    ledger::Plan,
    member::read_claim,
    tables::{ATTEMPTS, Attempts, Cursor, GROUPS, GroupKeys, Message, TopicKeys, stamped},
};
use outrigger_keyspace::{KeyRange, Level, Record, Snapshot, Stamp, Write};
use outrigger_work::{Limit, Row, Scan};
use std::sync::Arc;

/// The records of attempts that are read for one commit.
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// Most bytes of messages in one commit; the last message may exceed this.
const COMMIT_BYTES: u64 = 1 << 20;

/// A new group.
pub(super) struct Heir<'a> {
    pub(super) start: &'a Start,
    pub(super) keys: &'a GroupKeys,
    pub(super) claimed: &'a Claimed,
    pub(super) cursor: &'a Cursor,
}

impl Heir<'_> {
    /// Copies the messages, and then clears [`Cursor::inherits`]. After a crash, the next dispatcher starts over. Returns the
    /// revision of the last commit.
    pub(super) async fn inherit(&self, topic_keys: &TopicKeys) -> Result<u64, StoreError> {
        let Start { shared, topic, group, app, .. } = self.start;
        let snapshot = shared.space.snapshot(Level::AtLeast(self.claimed.revision)).await?;
        let groups = Scan::new(&*snapshot, &GROUPS, topic_keys.groups.clone()).rows().await?;
        drop(snapshot);
        for (.., other) in groups.iter().map(|row| &row.key).filter(|(.., name)| **name != **group)
        {
            let other = GroupKeys::new(&shared.name, topic, other);
            let is_same_app =
                read_claim(&shared.space, &other).await?.is_some_and(|claim| claim.app == *app);
            let mut rest = Some(KeyRange::prefix(other.attempts.clone()));
            while let Some(range) = rest {
                rest = self.copy_page(&other, range, is_same_app).await?;
            }
        }
        let value = Cursor { inherits: false, ..self.cursor.clone() }.encode_record();
        let writes = vec![Write::Put { key: self.keys.cursor.clone(), value, expires_at: None }];
        self.commit(Plan { writes, makes_room: true, ..Plan::default() }).await
    }

    /// Copies the first messages in `range` of the attempts of `other`, and returns the rest of the range.
    async fn copy_page(
        &self,
        other: &GroupKeys,
        range: KeyRange,
        is_same_app: bool,
    ) -> Result<Option<KeyRange>, StoreError> {
        let snapshot =
            self.start.shared.space.snapshot(Level::AtLeast(self.claimed.revision)).await?;
        let rows = self.next_page(&*snapshot, range.clone()).await?;
        let keys = Vec::from_iter(rows.iter().map(|row| stamped(&other.parked, row.key.4)));
        let mut writes = Vec::new();
        for (row, stored) in rows.iter().zip(snapshot.get_many(&keys).await?) {
            let Some(Ok(mut message)) = stored.map(|it| Message::decode_record(it.bytes)) else {
                continue;
            };
            // A redrive is for one app, and may have been edited for it.
            if message.redriven && !is_same_app {
                continue;
            }
            message.metadata.remove(crate::dead_letter::FIRST_FAILURE);
            let attempts = Attempts {
                failed: 0,
                reason: String::new(),
                first_failed_ms: 0,
                ..row.value.clone()
            };
            // Only a paced redrive keeps its time.
            let pause_ms = if row.value.failed == 0 { attempts.pause_ms } else { 0 };
            writes.extend(self.keys.park(
                row.key.4,
                &Attempts { pause_ms, ..attempts },
                message.encode_record(),
            ));
        }
        if !writes.is_empty() {
            self.commit(Plan { writes, ..Plan::default() }).await?;
        }
        Ok(rows.last().map(|last| range.after(&last.stored_key)))
    }

    /// The first attempts of `range` whose messages the new group does not find in the log.
    async fn next_page(
        &self,
        snapshot: &dyn Snapshot,
        range: KeyRange,
    ) -> Result<Vec<AttemptsRow>, StoreError> {
        let mut rows = Scan::new(snapshot, &ATTEMPTS, range).limit(PAGE).rows().await?;
        let floor = Stamp::from(self.cursor.floor);
        let mut bytes = 0;
        rows.retain(|row| {
            let fits = bytes <= COMMIT_BYTES;
            bytes += row.value.message_bytes;
            fits && row.key.4 <= floor
        });
        Ok(rows)
    }

    async fn commit(&self, plan: Plan) -> Result<u64, StoreError> {
        match save(self.start.shared.space.clone(), self.claimed.clone(), plan, Arc::default())
            .await
        {
            Saved::At(revision) => Ok(revision),
            Saved::Superseded => Err(StoreError::Held("another dispatcher".to_owned())),
            Saved::NoRoom | Saved::TooLarge => {
                let why = "there is no room to copy the events that other groups still retry";
                Err(outrigger_keyspace::CommitError::Full(why.to_owned()).into())
            }
        }
    }
}

type AttemptsRow = Row<(String, String, u32, String, Stamp), Attempts>;
