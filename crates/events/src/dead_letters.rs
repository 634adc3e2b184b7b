//! Administration of dead letters: list, redrive to the original consumer group, and discard.
//!
//! ```text
//!   dead-letter topic --redrive--> failed messages of the group (one commit for each batch)
//!                     --discard--> nowhere
//! ```
//!
//! What was moved leaves a row without a value in the dead-letter topic, which consumers skip: places in the log stay what
//! they were, and so do the figures of its groups.

use crate::{
    Broker,
    claim_check::{BlobError, referrers},
    dead_letter::Notes,
    error::{IllegalName, StoreError},
    message::{id, parse_id},
    notice,
    publish::check_name,
    sweep::{COMMIT_WITHIN, SCAN_PAGE},
    tables::{Attempts, GroupKeys, Message, TopicKeys, Trim, full_size, stamp_of, stamped},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, Entry, Level, Record, Stamp, TransactError, Tx, Write};
use std::{
    collections::{BTreeMap, btree_map::Entry::Vacant},
    time::Duration,
};

/// Most dead letters of one answer or one call.
pub const LETTERS_MAX: usize = 1_000;
/// Most bytes they take, and one more letter.
const LETTERS_BYTES: usize = 8 * 1024 * 1024;
/// Most messages that are looked at in one call.
const LOOKED_AT_MAX: usize = 100_000;
/// A download from the blob store counts as so many of them.
const DOWNLOAD_COST: usize = 1_000;
/// What goes into one commit: so many letters, or so many bytes and one more letter.
const BATCH: (usize, usize) = (500, 2 * 1024 * 1024);

/// An event that a group gave up.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// Its id in the dead-letter topic.
    pub id: String,
    /// The size of its payload; see [`Broker::payload`].
    pub bytes: u64,
    /// What the payload is.
    pub content_type: String,
    /// What the publisher attached.
    pub metadata: BTreeMap<String, String>,
    /// Why it is here.
    pub notes: Notes,
    stamp: Stamp,
    stored: Message,
}

/// Which dead letters are meant: all that fit everything given here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Only those with these ids; any where it is empty.
    pub ids: Vec<String>,
    /// What is in the message.
    pub text: Option<String>,
    /// What is in the first or the last reason, or its cause.
    pub reason: Option<String>,
    /// The group that gave it up.
    pub group: Option<String>,
    /// Given up at this time or later.
    pub from: Option<Wall>,
    /// Given up before this time.
    pub until: Option<Wall>,
    /// Only those after this id.
    pub after: Option<String>,
}

/// Dead letters, and after which id to go on where there may be more.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterPage {
    /// In the order in which they came.
    pub letters: Vec<DeadLetter>,
    /// For [`Filter::after`].
    pub next: Option<String>,
}

/// What becomes of dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The group that gave them up gets them again, with all its attempts.
    Redrive {
        /// When the first may be delivered, from now.
        delay: Duration,
        /// How long after each the next one may be.
        pause: Duration,
        /// What is delivered instead of what was published.
        data: Option<Bytes>,
    },
    /// They are deleted.
    Discard,
}

/// What was done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// How many were moved or deleted.
    pub moved: usize,
    /// How many stay because their group is not there any more.
    pub stayed: usize,
    /// As in [`DeadLetterPage::next`].
    pub next: Option<String>,
}

/// Why dead letters could not be handled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadLetterError {
    /// No topic can be called so.
    #[error(transparent)]
    Name(#[from] IllegalName),
    /// No id of a message.
    #[error("{0:?} is no id of a dead letter: expected 20 hexadecimal digits")]
    NoId(String),
    /// Another system's broker would not take the message back.
    #[error("a dead letter cannot be redriven: {0}")]
    Refused(crate::PublishError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The blob store failed.
    #[error(transparent)]
    Blob(#[from] BlobError),
}

impl Broker {
    /// What was published as `letter`.
    ///
    /// # Errors
    /// When it is in the blob store and cannot be read.
    pub async fn payload(&self, letter: &DeadLetter) -> Result<Bytes, DeadLetterError> {
        match &letter.stored.blob {
            Some(blob) => Ok(blob.download(&self.shared).await?),
            None => Ok(letter.stored.data.clone()),
        }
    }

    /// The dead letter in `entry`, if it fits `filter`. Adds the work that this took to `looked_at`.
    async fn select(
        &self,
        entry: Entry,
        filter: &Filter,
        looked_at: &mut usize,
    ) -> Result<Option<DeadLetter>, DeadLetterError> {
        *looked_at += 1;
        let letter = DeadLetter::of(entry).filter(|letter| filter.fits(&letter.notes));
        let (Some(candidate), Some(text)) = (&letter, &filter.text) else { return Ok(letter) };
        if candidate.stored.blob.is_some() {
            *looked_at += DOWNLOAD_COST;
        }
        match self.payload(candidate).await {
            Ok(data) => Ok(letter.filter(|_| String::from_utf8_lossy(&data).contains(text))),
            Err(DeadLetterError::Blob(BlobError::Lost(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Dead letters in `topic` that fit `filter`, up to `limit` of them. What came into the topic otherwise is none.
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
        let keys = TopicKeys::new(&self.shared.name, topic);
        let limit = limit.clamp(1, LETTERS_MAX);
        let snapshot = self.shared.space.snapshot(Level::Linearizable).await;
        let snapshot = snapshot.map_err(StoreError::from)?;
        let mut found = DeadLetterPage::default();
        if !filter.ids.is_empty() {
            for id in filter.ids.iter().take(LETTERS_MAX) {
                let key = stamped(&keys.messages, stamp(id)?);
                let value = snapshot.get(&key).await.map_err(StoreError::from)?;
                let Some(value) = value else { continue };
                found.letters.extend(self.select(Entry { key, value }, filter, &mut 0).await?);
            }
            return Ok(found);
        }
        let mut after = filter.after.as_ref().map(stamp).transpose()?.unwrap_or_default();
        let (mut bytes, mut looked_at) = (0, 0);
        loop {
            let range = keys.between(after, None);
            let page = snapshot.scan(&range, SCAN_PAGE, Direction::Forward).await;
            let page = page.map_err(StoreError::from)?;
            for entry in page.entries {
                after = stamp_of(&entry.key).map_err(StoreError::from)?;
                if let Some(letter) = self.select(entry, filter, &mut looked_at).await? {
                    bytes += letter.stored.data.len();
                    found.letters.push(letter);
                }
                if found.letters.len() >= limit
                    || bytes > LETTERS_BYTES
                    || looked_at > LOOKED_AT_MAX
                {
                    found.next = Some(id(after));
                    return Ok(found);
                }
            }
            if !page.more {
                return Ok(found);
            }
        }
    }

    /// Puts dead letters of `topic` back, or discards them: up to `limit` that fit `filter`. Each batch is one commit, so a
    /// letter is never in both places nor in neither.
    ///
    /// # Errors
    /// See [`DeadLetterError`]. Some may have been moved.
    pub async fn settle_dead_letters(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
        fate: &Fate,
    ) -> Result<Moved, DeadLetterError> {
        let DeadLetterPage { letters, next } = self.dead_letters(topic, filter, limit).await?;
        let keys = TopicKeys::new(&self.shared.name, topic);
        let mut done = Moved { next, ..Moved::default() };
        let mut rest = &letters[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let count = rest.iter().take(BATCH.0).take_while(|letter| {
                let fits = bytes <= BATCH.1;
                bytes += letter.stored.data.len();
                fits
            });
            let (batch, others) = rest.split_at(count.count());
            let (moved, stayed) = self.settle_batch(&keys, batch, fate, done.moved).await?;
            done.moved += moved;
            done.stayed += stayed;
            rest = others;
        }
        if done.moved > 0 {
            self.shared.sweep.request(&topic.into());
        }
        Ok(done)
    }

    /// Answers how many were moved, and how many stay.
    async fn settle_batch(
        &self,
        keys: &TopicKeys,
        batch: &[DeadLetter],
        fate: &Fate,
        before: usize,
    ) -> Result<(usize, usize), StoreError> {
        let space = &self.shared.space;
        let now = space.world().wall();
        let body = async |tx: Tx| {
            let (mut moved, mut stayed) = (0, 0);
            let trim = tx.get_raw(&keys.trim).await?;
            let trim = trim.map(|value| Trim::decode_record(value.bytes)).transpose()?;
            let mut trim = trim.unwrap_or_default();
            let weight = trim.weight;
            let redriven = if *fate == Fate::Discard { 0 } else { batch.len() };
            let mut groups = BTreeMap::new();
            for DeadLetter { notes: Notes { topic, group, .. }, .. } in batch.iter().take(redriven)
            {
                if let Vacant(slot) = groups.entry((topic, group)) {
                    let keys = GroupKeys::new(&self.shared.name, topic, group);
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
                if let Fate::Redrive { delay, pause, data } = fate {
                    let Notes { topic, group, event, .. } = &letter.notes;
                    let event = parse_id(event).filter(|event| *event != Stamp::default());
                    let (Some(event), Some(group)) = (event, &groups[&(topic, group)]) else {
                        stayed += 1;
                        continue;
                    };
                    let turn = u32::try_from(before + moved).unwrap_or(u32::MAX);
                    let wait = delay.saturating_add(pause.saturating_mul(turn));
                    letter
                        .put_back(group, event, data.as_ref(), now, wait)
                        .for_each(|w| tx.write(w));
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
                let (key, value) = (keys.trim.clone(), trim.encode_record());
                tx.write(Write::Put { key, value, expires_at: None });
            }
            if *fate == Fate::Discard {
                tx.making_room();
            }
            Ok::<_, TransactError<StoreError>>((moved, stayed))
        };
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        Ok(space.transact(deadline, body).await?.0)
    }
}

impl DeadLetter {
    /// `None` for what is no dead letter, or was moved.
    fn of(entry: Entry) -> Option<Self> {
        if entry.value.bytes.is_empty() {
            return None;
        }
        let stamp = stamp_of(&entry.key).ok()?;
        let mut stored = Message::decode_record(entry.value.bytes).ok()?;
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

    /// The writes that put it among the failed messages of its group, as one that was never tried.
    fn put_back(
        &self,
        group: &GroupKeys,
        event: Stamp,
        data: Option<&Bytes>,
        now: Wall,
        wait: Duration,
    ) -> impl Iterator<Item = Write> {
        let mut message = self.stored.clone();
        if let Some(data) = data {
            (message.data, message.blob) = (data.clone(), None);
        }
        let message = message.encode_record();
        let attempts = Attempts {
            failed: 0,
            not_before_ms: now.plus(wait).0,
            pause_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            reason: String::new(),
            first_failed_ms: now.0,
            message_bytes: u64::try_from(message.len()).unwrap_or(u64::MAX),
            // Its turn among those of its key is over: it waits for none of them, and they do not wait for it.
            key: String::new(),
        };
        let put =
            |prefix, value| Write::Put { key: stamped(prefix, event), value, expires_at: None };
        let writes = [
            put(&group.parked, message),
            put(&group.attempts, attempts.encode_record()),
            notice::of(group, event),
        ];
        let referrers = referrers(&writes);
        writes.into_iter().chain(referrers)
    }
}

impl Filter {
    /// Whether it leaves out anything.
    #[must_use]
    pub fn is_any(&self) -> bool {
        *self == Self { after: self.after.clone(), ..Self::default() }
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
