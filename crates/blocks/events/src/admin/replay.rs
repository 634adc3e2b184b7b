//! Replay (moving a consumer group's cursor) and pausing of a group, while its consumers run.
//!
//! For a replay, one commit sets the cursor and deletes the claim. A running dispatcher finds its claim gone and ends,
//! its uncommitted verdicts are discarded, and its consumers subscribe again at the new position.
//!
//! The consumers of a paused group finish their deliveries in flight, and get no new ones.

use crate::{
    broker::Broker,
    error::{IllegalName, StoreError},
    groups::{notice, parked::remove_parked},
    limits::COMMIT_WITHIN,
    names::check_name,
    tables::{
        ATTEMPTS, Attempts, Cursor, Group, GroupKeys, LogStart, Message, STORED_MESSAGES, Tally,
        TopicKeys, Trim, parse_id,
    },
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{KeyRange, Level, Record, Space, Stamp, TransactError, Tx, Write};
use outrigger_work::Scan;

/// The position at which a group is to continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// At the earliest message that is stored.
    Start,
    /// After the last message.
    End,
    /// At the message with this offset, counted from 0.
    Offset(u64),
    /// At the first message that was published then or later.
    Time(Wall),
    /// At the message of this id.
    Event(String),
}

/// The position of a group after a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The offset of the first message that it gets.
    pub offset: u64,
    /// How many messages are stored from there on.
    pub messages: u64,
}

/// Where a [`Place`] is in the log of its topic.
#[derive(Clone, Copy)]
struct Location {
    /// The topic's trim record when the place was located.
    trim: Trim,
    /// The stamp of the last message before the place.
    floor: Stamp,
    offset: u64,
}

/// The result of moving a group's cursor.
enum CursorMove {
    /// The group continues at this offset.
    At(u64),
    /// There is no such group.
    NoGroup,
    /// Compaction invalidated the position, which has to be located again.
    Outdated,
}

/// Why a group was not set to another position, paused or resumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The topic or group name is invalid.
    #[error(transparent)]
    Name(#[from] IllegalName),
    /// There is no such group.
    #[error("the topic {topic:?} has no group {group:?}")]
    NoGroup {
        /// The topic.
        topic: String,
        /// The group.
        group: String,
    },
    /// A malformed message id.
    #[error(
        "{0:?} is not an event id: expected 20 hexadecimal digits, as `outrigger doctor` and `outrigger topic tail` show them, and not the id of the CloudEvent"
    )]
    NoId(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Broker {
    /// Moves the cursor of `group` to `place`: back to handled messages that are still stored, or forward, which skips
    /// messages. Failed messages that wait for a retry stay.
    ///
    /// # Errors
    /// See [`GroupError`].
    pub async fn replay(
        &self,
        topic: &str,
        group: &str,
        place: &Place,
    ) -> Result<Replayed, GroupError> {
        self.move_group((topic, group), place, false).await
    }

    /// Has `group` begin anew: at the start, without its failed messages, and not paused.
    ///
    /// # Errors
    /// See [`GroupError`].
    pub async fn restart(&self, topic: &str, group: &str) -> Result<Replayed, GroupError> {
        self.move_group((topic, group), &Place::Start, true).await
    }

    /// Whether `group` has spilled messages that may be before `place`. They have left the log, and have no offsets.
    pub(crate) async fn has_spilled_before(
        &self,
        topic: &str,
        group: &str,
        place: &Place,
    ) -> Result<bool, GroupError> {
        if matches!(place, Place::Start | Place::End) {
            return Ok(false);
        }
        let Some((first, attempts)) = self.first_parked(topic, group, Attempts::is_spilled).await?
        else {
            return Ok(false);
        };
        let Location { floor, .. } =
            self.locate(&TopicKeys::new(self.name(), topic), place).await?;
        // A spilled message has been due since its publish.
        Ok(first <= floor
            && !matches!(place, Place::Time(from) if from.0 <= attempts.not_before_ms))
    }

    /// The first parked message of `group` that `is_meant`.
    pub(crate) async fn first_parked(
        &self,
        topic: &str,
        group: &str,
        is_meant: impl Fn(&Attempts) -> bool,
    ) -> Result<Option<(Stamp, Attempts)>, StoreError> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut rows = Scan::new(
            &*snapshot,
            &ATTEMPTS,
            KeyRange::prefix(GroupKeys::new(self.name(), topic, group).attempts),
        );
        while let Some(row) = rows.next().await? {
            if is_meant(&row.value) {
                return Ok(Some((row.key.4, row.value)));
            }
        }
        Ok(None)
    }

    async fn move_group(
        &self,
        (topic, group): (&str, &str),
        place: &Place,
        is_anew: bool,
    ) -> Result<Replayed, GroupError> {
        check_name("topic", topic)?;
        check_name("group", group)?;

        let space = self.space();
        let of_topic = TopicKeys::new(self.name(), topic);
        let of_group = GroupKeys::new(self.name(), topic, group);
        let (floor, offset) = loop {
            let location = self.locate(&of_topic, place).await?;
            match set(space, &of_topic, &of_group, place, location, is_anew).await? {
                CursorMove::At(offset) => break (location.floor, offset),
                CursorMove::NoGroup => return Err(no_group(topic, group)),
                CursorMove::Outdated => {}
            }
        };

        if *place == Place::End {
            let attempts = KeyRange::prefix(of_group.attempts.clone());
            let skipping = remove_parked(space, &of_group, attempts, |stamp, parked| {
                parked.is_spilled() && stamp <= floor
            });
            skipping.await.map_err(StoreError::from)?;
        }

        // A group without consumers has no dispatcher that would ask for this.
        self.sweeper.request(topic.into());
        let snapshot = space.snapshot(Level::Linearizable).await.map_err(StoreError::from)?;
        let tally = snapshot.get(&of_topic.tally).await.map_err(StoreError::from)?;
        let tally = tally.map(|value| Tally::decode_record(value.bytes)).transpose();
        let published = tally.map_err(StoreError::from)?.unwrap_or_default().0;
        Ok(Replayed { offset, messages: published.saturating_sub(offset) })
    }

    /// Pauses or resumes a group. While it is paused, its consumers in all processes get no new deliveries, and
    /// messages are kept for it. The state is durable.
    ///
    /// # Errors
    /// See [`GroupError`].
    pub async fn set_paused(
        &self,
        topic: &str,
        group: &str,
        paused: bool,
    ) -> Result<(), GroupError> {
        check_name("topic", topic)?;
        check_name("group", group)?;
        let space = self.space();
        let keys = GroupKeys::new(self.name(), topic, group);
        let body = async |tx: Tx| {
            let Some(registered) = tx.get_raw(&keys.group).await? else { return Ok(false) };
            let mut group = Group::decode_record(registered.bytes)?;
            if group.paused != paused {
                let paused_at_ms = if paused { space.world().wall().0 } else { 0 };
                group = Group { paused, paused_at_ms, ..group };
            }
            let value = group.encode_record();
            tx.write(Write::Put { key: keys.group.clone(), value, expires_at: None });
            tx.write(notice::wake_up(&keys));
            // A backlog that has filled the store leaves it only if its group can go on.
            tx.making_room();
            Ok::<_, TransactError<StoreError>>(true)
        };

        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        let (exists, _) = space.transact(deadline, body).await.map_err(StoreError::from)?;
        if exists { Ok(()) } else { Err(no_group(topic, group)) }
    }

    async fn locate(&self, keys: &TopicKeys, place: &Place) -> Result<Location, GroupError> {
        let event = match place {
            Place::Event(id) => Some(parse_id(id).ok_or_else(|| GroupError::NoId(id.clone()))?),
            _ => None,
        };
        let failed = StoreError::from;
        let snapshot = self.space().snapshot(Level::Linearizable).await.map_err(failed)?;
        let trim = snapshot.get(&keys.trim).await.map_err(StoreError::from)?;
        let trim = trim.map(|value| Trim::decode_record(value.bytes)).transpose();
        let trim = trim.map_err(StoreError::from)?.unwrap_or_default();
        let LogStart { after: mut floor, deleted: mut offset } = trim.start();
        if *place == Place::Start {
            return Ok(Location { trim, floor, offset });
        }

        let mut scan = Scan::new(&*snapshot, &STORED_MESSAGES, keys.between(floor, None));
        while let Some(row) = scan.next().await.map_err(StoreError::from)? {
            let stamp = row.key.3;
            let is_there = match place {
                Place::Start | Place::End => false,
                Place::Offset(wanted) => offset >= *wanted,
                Place::Event(_) => event.is_some_and(|event| stamp >= event),
                Place::Time(from) => Message::decode_record(row.value.0)
                    .is_ok_and(|message| message.published_at_ms >= from.0),
            };
            if is_there {
                break;
            }
            floor = stamp;
            offset += 1;
        }
        Ok(Location { trim, floor, offset })
    }
}

/// Moves a group's cursor to `location`, in one commit that also ends its dispatcher.
async fn set(
    space: &Space,
    of_topic: &TopicKeys,
    of_group: &GroupKeys,
    place: &Place,
    location: Location,
    is_anew: bool,
) -> Result<CursorMove, StoreError> {
    let Location { trim: seen, floor, offset } = location;
    // Not in the transaction, which would conflict with every commit of a busy dispatcher.
    let old = space.snapshot(Level::Linearizable).await?.get(&of_group.cursor).await?;
    let old = old.map(|value| Cursor::decode_record(value.bytes)).transpose()?;
    let Cursor { floor: old, inherits, .. } = old.unwrap_or_default();
    let inherits = inherits && *place != Place::End;
    let body = async |tx: Tx| {
        let Some(registered) = tx.get_raw(&of_group.group).await? else {
            return Ok(CursorMove::NoGroup);
        };
        let trim = tx.get_raw(&of_topic.trim).await?;
        let trim = trim.map(|value| Trim::decode_record(value.bytes)).transpose()?;
        let trim = trim.unwrap_or_default();
        if trim != seen && trim.newest > 0 && floor < trim.floor.into() {
            // Compaction may have deleted earlier messages, which would make the offset wrong.
            return Ok(CursorMove::Outdated);
        }

        // Skip messages that were deleted meanwhile.
        let start = trim.start();
        let (floor, settled) =
            if start.after > floor { (start.after, start.deleted) } else { (floor, offset) };
        let cursor = Cursor { floor: floor.into(), settled, inherits, ..Cursor::default() };
        let put = |key: &bytes::Bytes, value| {
            tx.write(Write::Put { key: key.clone(), value, expires_at: None });
        };
        put(&of_group.cursor, cursor.encode_record());

        // The sweeper assumes that cursors only advance. Rewriting the group's record makes its running commit
        // conflict.
        let mut group = Group::decode_record(registered.bytes)?;
        if group.reached.is_none_or(|reached| Stamp::from(reached) < old.into()) {
            group.unreached_since_ms = group.reads_since().0;
            group.reached = Some(old);
        }

        // It always grows, so that no delivery from before the replay is adopted.
        group.replayed_at_ms = space.world().wall().0.max(group.reads_since().0 + 1);
        group.skipped_to = (*place == Place::End).then(|| floor.into());
        if is_anew {
            group.paused = false;
            group.paused_at_ms = 0;
            group.rebuilt_at_revision = tx.read_revision();
            for prefix in [&of_group.attempts, &of_group.parked] {
                tx.write(Write::DeleteRange { range: KeyRange::prefix(prefix.clone()) });
            }
        }

        put(&of_group.group, group.encode_record());
        if let Some(claim) = tx.get_raw(&of_group.claim).await? {
            put(&of_group.ended_claim, claim.bytes);
        }
        tx.write(Write::Delete { key: of_group.claim.clone() });
        tx.write(Write::Delete { key: of_group.members.clone() });
        notice::for_ended_claim(of_group).into_iter().for_each(|write| tx.write(write));
        tx.making_room();
        Ok::<_, TransactError<StoreError>>(CursorMove::At(settled))
    };
    let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
    Ok(space.transact(deadline, body).await?.0)
}

fn no_group(topic: &str, group: &str) -> GroupError {
    GroupError::NoGroup { topic: topic.to_owned(), group: group.to_owned() }
}
