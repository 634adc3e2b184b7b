//! Administration of dead letters: list, redrive to the original consumer group, and discard.
//!
//! ```text
//!   dead-letter topic --redrive--> failed messages of the group (one commit for each batch)
//!                     --discard--> nowhere
//! ```
//!
//! A moved dead letter leaves a row with an empty value, which consumers skip, so that offsets and group statistics do
//! not change.

use crate::{
    broker::Broker,
    claim_check::BlobError,
    dead_letter::{NAMESPACE, Notes},
    error::{IllegalName, StoreError},
    groups::{
        claim::{is_answered, last_claim},
        notice,
    },
    limits::COMMIT_WITHIN,
    names::check_name,
    tables::{
        Attempts, GroupKeys, Message, STORED_MESSAGES, TopicKeys, Trim, full_size, id, parse_id,
        stamped,
    },
    writes::referrers,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, StorageName, Wall, whole_millis};
use outrigger_keyspace::{KeyRange, Level, Record, Stamp, TransactError, Tx, Write};
use outrigger_work::{Limit, Scan};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry::Vacant},
    time::Duration,
};

/// Most dead letters that one call lists or moves.
pub const DEAD_LETTERS_MAX: usize = 1_000;
/// Most bytes of them; the last dead letter may exceed this.
const DEAD_LETTERS_BYTES: usize = 8 * 1024 * 1024;
/// Most messages scanned in one call.
const SCANNED_MAX: usize = 100_000;
/// A download from the blob store counts as this many scanned messages.
const DOWNLOAD_COST: usize = 1_000;
/// Most dead letters, and most bytes, of one commit; the last may exceed the bytes.
const BATCH: Limit = Limit { rows: 500, bytes: 2 * 1024 * 1024 };

/// An event that a group gave up.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// Its id in the dead-letter topic.
    pub id: String,
    /// The size of its payload; see [`Broker::payload`].
    pub bytes: u64,
    /// The media type of the payload.
    pub content_type: String,
    /// The publisher's metadata.
    pub metadata: BTreeMap<String, String>,
    /// Its origin and cause.
    pub notes: Notes,
    stamp: Stamp,
    stored: Message,
}

/// Selects the dead letters that match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// One of these ids; any id if empty.
    pub ids: Vec<String>,
    /// A substring of the payload.
    pub text: Option<String>,
    /// A substring of the first or last reason, or of the cause.
    pub reason: Option<String>,
    /// The group that gave it up.
    pub group: Option<String>,
    /// Given up at this time or later.
    pub from: Option<Wall>,
    /// Given up before this time.
    pub until: Option<Wall>,
    /// Only dead letters after this id.
    pub after: Option<String>,
}

/// A page of dead letters.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterPage {
    /// Oldest first.
    pub letters: Vec<DeadLetter>,
    /// The [`Filter::after`] of the next page, if there may be one.
    pub next: Option<String>,
}

/// The action to apply to dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeadLetterAction {
    /// They are delivered again to the group that gave them up, with the attempt count reset.
    Redrive {
        /// The delay before the first is delivered.
        delay: Duration,
        /// The interval between deliveries.
        pause: Duration,
        /// A payload that replaces the published one.
        data: Option<Bytes>,
    },
    /// They are deleted.
    Discard,
}

/// The result of a redrive or a discard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// How many were moved or deleted.
    pub moved: usize,
    /// How many stay because their group no longer exists, was replaced or, with an external broker, is not served here.
    pub stayed: usize,
    /// As in [`DeadLetterPage::next`].
    pub next: Option<String>,
}

/// Why dead letters could not be handled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadLetterError {
    /// The topic name is invalid.
    #[error(transparent)]
    Name(#[from] IllegalName),
    /// A malformed message id.
    #[error("{0:?} is not a dead letter id: expected 20 hexadecimal digits")]
    NoId(String),
    /// The external broker rejected the message.
    #[error("the dead letter {0} cannot be redriven: {1}")]
    Refused(String, crate::PublishError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The blob store failed.
    #[error(transparent)]
    Blob(#[from] BlobError),
}

impl Broker {
    /// The payload of `letter`.
    ///
    /// # Errors
    /// When it is in the blob store and cannot be read.
    pub async fn payload(&self, letter: &DeadLetter) -> Result<Bytes, DeadLetterError> {
        match &letter.stored.blob {
            Some(blob) => Ok(self.claim_checks.download(blob).await?),
            None => Ok(letter.stored.data.clone()),
        }
    }

    /// `letter`, if it matches `filter`. Adds the cost of the check to `scanned`.
    async fn select(
        &self,
        letter: Option<DeadLetter>,
        filter: &Filter,
        scanned: &mut usize,
    ) -> Result<Option<DeadLetter>, DeadLetterError> {
        *scanned += 1;
        let copies_of = self.settings().copies_of.as_ref();
        let letter = letter.and_then(|mut letter| {
            // A copy without a namespace belongs to all.
            let noted = letter.metadata.remove(NAMESPACE);
            let is_own = copies_of.zip(noted).is_none_or(|(namespace, noted)| *namespace == noted);
            (is_own && filter.fits(&letter.notes)).then_some(letter)
        });
        let (Some(candidate), Some(text)) = (&letter, &filter.text) else { return Ok(letter) };
        if candidate.metadata.values().any(|value| value.contains(text)) {
            return Ok(letter);
        } else if candidate.stored.blob.is_some() {
            *scanned += DOWNLOAD_COST;
        }

        match self.payload(candidate).await {
            Ok(data) if crate::text_search::contains(&data, text) => Ok(letter),
            Ok(_) | Err(DeadLetterError::Blob(BlobError::Lost(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists up to `limit` dead letters in `topic` that match `filter`. Other messages in the topic are skipped.
    ///
    /// # Errors
    /// See [`DeadLetterError`].
    pub async fn dead_letters(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
    ) -> Result<DeadLetterPage, DeadLetterError> {
        check_name("topic", topic)?;
        let stamp = |id: &String| parse_id(id).ok_or_else(|| DeadLetterError::NoId(id.clone()));
        let keys = TopicKeys::new(self.name(), topic);
        let snapshot = self.space().snapshot(Level::Linearizable).await;
        let snapshot = snapshot.map_err(StoreError::from)?;
        let after = filter.after.as_ref().map(stamp).transpose()?.unwrap_or_default();
        let ids = filter.ids.iter().map(stamp).collect::<Result<BTreeSet<Stamp>, _>>()?;
        let limit = if ids.is_empty() { limit.clamp(1, DEAD_LETTERS_MAX) } else { usize::MAX };
        let mut listing = DeadLetterPage::default();
        let ranges = if ids.is_empty() {
            vec![keys.between(after, None)]
        } else {
            let of_id = |id| KeyRange::prefix(stamped(&keys.messages, id));
            let mut left = Vec::from_iter(ids.into_iter().filter(|id| *id > after));
            if left.len() > DEAD_LETTERS_MAX {
                left.truncate(DEAD_LETTERS_MAX);
                listing.next = left.last().copied().map(id);
            }
            left.into_iter().map(of_id).collect()
        };

        let mut bytes = 0;
        let mut scanned = 0;
        for range in ranges {
            let mut scan = Scan::new(&*snapshot, &STORED_MESSAGES, range);
            while let Some(row) = scan.next().await.map_err(StoreError::from)? {
                let letter = DeadLetter::of(row.key.3, row.value.0);
                if let Some(letter) = self.select(letter, filter, &mut scanned).await? {
                    bytes += row.bytes;
                    listing.letters.push(letter);
                }
                if listing.letters.len() >= limit
                    || bytes > DEAD_LETTERS_BYTES
                    || scanned > SCANNED_MAX
                {
                    listing.next = Some(id(row.key.3));
                    return Ok(listing);
                }
            }
        }
        Ok(listing)
    }

    /// Redrives or discards up to `limit` dead letters of `topic` that match `filter`. Each batch is one commit, so a
    /// redriven message is always in exactly one of the two places.
    ///
    /// # Errors
    /// See [`DeadLetterError`]. Some may have been moved.
    pub async fn settle_dead_letters(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
        action: &DeadLetterAction,
    ) -> Result<Moved, DeadLetterError> {
        self.settle_dead_letters_to(topic, filter, limit, action, None).await
    }

    /// The same, but a redrive goes `to_group` if that is given.
    pub(crate) async fn settle_dead_letters_to(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
        action: &DeadLetterAction,
        to_group: Option<&str>,
    ) -> Result<Moved, DeadLetterError> {
        let DeadLetterPage { mut letters, next } =
            self.dead_letters(topic, filter, limit).await?.redirected(to_group)?;
        let keys = TopicKeys::new(self.name(), topic);
        let listed = letters.len();
        if to_group.is_none() && *action != DeadLetterAction::Discard {
            self.leave_out_replaced(&mut letters).await?;
        }

        let mut done = Moved { next, stayed: listed - letters.len(), ..Moved::default() };
        let mut rest = &letters[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let count = rest.iter().take(BATCH.rows).take_while(|letter| {
                let fits = bytes <= BATCH.bytes;
                bytes += letter.stored.data.len();
                fits
            });
            let (batch, others) = rest.split_at(count.count());
            let Moved { moved, stayed, .. } =
                self.settle_batch(&keys, batch, action, done.moved).await?;
            done.moved += moved;
            done.stayed += stayed;
            rest = others;
        }

        if done.moved > 0 {
            self.sweeper.request(topic.into());
        }
        Ok(done)
    }

    /// Removes the `letters` of groups that their app has replaced. Nobody would get those.
    async fn leave_out_replaced(&self, letters: &mut Vec<DeadLetter>) -> Result<(), StoreError> {
        let groups = BTreeSet::from_iter(
            letters.iter().map(|letter| (letter.notes.topic.clone(), letter.notes.group.clone())),
        );
        for (topic, group) in groups {
            if self.is_replaced(&topic, &group).await? {
                letters.retain(|letter| letter.notes.topic != topic || letter.notes.group != group);
            }
        }
        Ok(())
    }

    /// Whether nobody reads as `group` now, and the component of its last app names another group in this process.
    async fn is_replaced(&self, topic: &str, group: &str) -> Result<bool, StoreError> {
        let keys = GroupKeys::new(self.name(), topic, group);
        let Some(claim) =
            last_claim(&*self.space().snapshot(Level::Linearizable).await?, &keys).await?
        else {
            return Ok(false);
        };
        let is_renamed = !claim.is_auxiliary
            && self
                .component_groups
                .of(&StorageName::from_text(claim.app))
                .is_some_and(|now| now != group);
        Ok(is_renamed
            && self.dispatchers.counters(topic, group).is_none()
            && !is_answered(self.space(), &keys).await?)
    }

    async fn settle_batch(
        &self,
        keys: &TopicKeys,
        batch: &[DeadLetter],
        action: &DeadLetterAction,
        before: usize,
    ) -> Result<Moved, StoreError> {
        let space = self.space();
        let now = space.world().wall();
        let body = async |tx: Tx| {
            let mut moved = 0;
            let mut stayed = 0;
            let trim = tx.get_raw(&keys.trim).await?;
            let trim = trim.map(|value| Trim::decode_record(value.bytes)).transpose()?;
            let mut trim = trim.unwrap_or_default();
            let weight = trim.weight;
            let redriven = if *action == DeadLetterAction::Discard { 0 } else { batch.len() };
            let mut groups = BTreeMap::new();
            for DeadLetter { notes: Notes { topic, group, .. }, .. } in batch.iter().take(redriven)
            {
                if let Vacant(slot) = groups.entry((topic, group)) {
                    let keys = GroupKeys::new(self.name(), topic, group);
                    slot.insert(tx.get_raw(&keys.group).await?.map(|_| keys));
                }
            }

            for letter in batch {
                let key = stamped(&keys.messages, letter.stamp);
                // Another operator may have been faster.
                let stored = tx.get_raw(&key).await?.map_or(0, |value| full_size(&value.bytes));
                if stored == 0 {
                    continue;
                }

                if let DeadLetterAction::Redrive { delay, pause, data } = action {
                    let Notes { topic, group, event, .. } = &letter.notes;
                    let event = parse_id(event).filter(|event| *event != Stamp::default());
                    let (Some(event), Some(group)) = (event, &groups[&(topic, group)]) else {
                        stayed += 1;
                        continue;
                    };
                    let turn = u32::try_from(before + moved).unwrap_or(u32::MAX);
                    let wait = delay.saturating_add(pause.saturating_mul(turn));

                    // After a replay or a rename, the group may be retrying the event, and later ones of its key wait for that.
                    let pending = tx.get_raw(&stamped(&group.attempts, event)).await?;
                    let pending =
                        pending.map(|value| Attempts::decode_record(value.bytes)).transpose()?;
                    let attempts = pending.unwrap_or_else(|| untried(now, wait));
                    letter
                        .put_back(group, event, data.as_ref(), attempts)
                        .for_each(|write| tx.write(write));
                }
                tx.write(Write::Put { key, value: Bytes::new(), expires_at: None });

                let is_weighed = trim.weighed_to.is_some_and(|to| letter.stamp <= to.into());
                if is_weighed && letter.stamp > trim.floor.into() {
                    let stored = u64::try_from(stored).unwrap_or(u64::MAX);
                    trim.weight = trim.weight.saturating_sub(stored);
                }
                moved += 1;
            }

            if trim.weight != weight {
                let key = keys.trim.clone();
                let value = trim.encode_record();
                tx.write(Write::Put { key, value, expires_at: None });
            }
            if *action == DeadLetterAction::Discard {
                tx.making_room();
            }
            Ok::<_, TransactError<StoreError>>(Moved { moved, stayed, next: None })
        };
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        Ok(space.transact(deadline, body).await?.0)
    }
}

impl DeadLetterPage {
    /// This page, as if `to_group` had given its dead letters up.
    pub(crate) fn redirected(mut self, to_group: Option<&str>) -> Result<Self, IllegalName> {
        if let Some(group) = to_group {
            check_name("group", group)?;
            self.letters.iter_mut().for_each(|letter| group.clone_into(&mut letter.notes.group));
        }
        Ok(self)
    }
}

impl DeadLetter {
    /// `None` if the message is not a dead letter, or was moved.
    fn of(stamp: Stamp, stored: Bytes) -> Option<Self> {
        let mut stored = Message::decode_record(stored).ok()?;
        let notes = Notes::take(&mut stored.metadata)?;
        Some(Self {
            id: id(stamp),
            bytes: stored.blob.as_ref().map_or(stored.data.len() as u64, |blob| blob.bytes),
            content_type: stored.content_type.clone(),
            metadata: stored.metadata.clone(),
            notes,
            stamp,
            stored,
        })
    }

    /// The writes that add it to its group's failed messages.
    fn put_back(
        &self,
        group: &GroupKeys,
        event: Stamp,
        data: Option<&Bytes>,
        mut attempts: Attempts,
    ) -> impl Iterator<Item = Write> {
        let mut message = Message { redriven: true, ..self.stored.clone() };
        if let Some(data) = data {
            message.data = data.clone();
            message.blob = None;
        }
        let message = message.encode_record();
        attempts.message_bytes = message.len() as u64;
        let writes = group.park(event, &attempts, message);
        let referrers = referrers(&writes);
        writes.into_iter().chain([notice::of(group, event)]).chain(referrers)
    }
}

/// The attempts of a message that is redriven after this `wait`. They have no key, so that it holds up nothing meanwhile.
fn untried(now: Wall, wait: Duration) -> Attempts {
    Attempts {
        not_before_ms: now.plus(wait).0,
        pause_ms: whole_millis(wait),
        first_failed_ms: now.0,
        ..Attempts::default()
    }
}

impl Filter {
    /// Whether the filter matches every dead letter; `after` is ignored.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        // Everything contains the empty string, which a script passes if its variable is not set.
        let text = self.text.clone().filter(String::is_empty);
        let reason = self.reason.clone().filter(String::is_empty);
        *self == Self { text, reason, after: self.after.clone(), ..Self::default() }
    }

    fn fits(&self, notes: &Notes) -> bool {
        let Notes { cause, reason, first_reason, group, at, .. } = notes;
        let within = |wanted: &Option<String>, texts: &[&str]| {
            wanted.as_ref().is_none_or(|wanted| texts.iter().any(|text| text.contains(&**wanted)))
        };
        self.group.as_ref().is_none_or(|wanted| wanted == group)
            && self.from.is_none_or(|from| *at >= from)
            && self.until.is_none_or(|until| *at < until)
            && within(&self.reason, &[cause, reason, first_reason])
    }
}
