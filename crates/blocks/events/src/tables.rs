//! The key space tables and records of this crate. It owns the table numbers `0x0200` to `0x02ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0200` | broker, topic | [`Topic`]: the topic exists |
//! | `0x0201` | broker, topic, partition, stamp | [`Message`]: one published message |
//! | `0x0202` | broker, topic, partition | counter: how many messages were ever published |
//! | `0x0203` | broker, topic, group | [`Group`]: the group is registered |
//! | `0x0204` | broker, topic, partition, group | [`Cursor`]: the messages that the group has settled |
//! | `0x0205` | broker, topic, partition, group | [`Claim`]: which process dispatches to the group |
//! | `0x0206` | broker, topic, partition, group, stamp | [`Attempts`]: a message that failed and waits to be tried again |
//! | `0x0207` | broker, topic, partition, group, stamp | [`Message`]: the failed message itself |
//! | `0x0208` | broker, topic, partition | [`Trim`]: what was deleted from the front of the log |
//! | `0x0209` | broker, topic, id | [`Published`]: a message with this id was published; expires |
//! | `0x020a` | broker, time in milliseconds since 1970, stamp | [`Later`]: a delayed message that is due then |
//! | `0x020b` | broker, topic, partition, key of a message | [`StoredStamp`]: the newest message of the key that every group has handled; see `compaction.rs` |
//! | `0x020c` | broker, topic, partition, stamp | [`Urgent`]: an index entry for an urgent message |
//! | `0x020d` | broker, name of a blob | [`Upload`]: the blob may exist; see `claim_check` |
//! | `0x020e` | name of a blob, stamp | [`Referrer`]: where a message with this blob was written |
//! | `0x020f` | external broker, topic, hash of the message's key, stamp | [`Message`]: a delayed message that is due, and not published yet |
//! | `0x0210` | broker, topic, app | [`RelayQueue`]: where the app's outbox keeps its messages for that topic of another broker |
//! | `0x0211` | broker, app | [`Retention`]: what the app wants topics to keep; expires |
//! | `0x0212` | broker, topic, partition, group | [`Members`]: the processes that subscribe at the group's dispatcher |
//! | `0x0213` | broker, topic | [`Topic`]: none of its messages is deleted; see `kept.rs` |
//! | `0x0214` | broker, group | [`TemporaryGroup`]: the group ends with a process; see `groups/temporary.rs` |
//! | `0x0215` | broker, topic, partition, group | [`Claim`]: the one that the last replay has deleted |
//! | `0x0216` | broker, topic | [`Protection`] |
//! | `0x0217` | external broker, topic | nothing: its app has subscribed there; see `relay/gate.rs` |
//! | `0x0220` | broker, topic, partition, group, stamp | nothing: notifies a dispatcher of this failed message; see `groups/notice.rs` |
//! | from `0x0230` | | see [`limits`] |
//! | `0x0240` | broker, pattern, group | the topics that the group reads by this pattern; see `patterns.rs` |
//!
//! A message row with an empty value was a dead letter that was redriven or discarded: consumers skip it.
//!
//! Every topic has one partition, number 0. Per-partition keys contain the number, so that more partitions need no
//! migration.
//!
//! Records are protocol-buffer fields, so that later releases can add some; the number of a removed field is never used
//! again.

pub(crate) mod limits;
mod spans;
mod wire;

pub(crate) use spans::{Span, pack, unpack};

use crate::message::NewMessage;
use bytes::Bytes;
use outrigger_kernel::{StorageName, Wall, logical::HybridStamp};
use outrigger_keyspace::{Corrupt, KeyRange, Record, Stamp, Table, Write};
use std::{collections::BTreeMap, sync::LazyLock};
use wire::{delimited, field, leading_data, put_leading_data};

pub(crate) const TOPICS: Table<(String, String), Topic> = Table::new(0x0200);
pub(crate) const MESSAGES: Table<(String, String, u32, Stamp), Message> = Table::new(0x0201);
/// [`MESSAGES`] without decoding, for scans that pass over damaged messages.
pub(crate) const STORED_MESSAGES: Table<(String, String, u32, Stamp), Stored> = Table::new(0x0201);
pub(crate) const TALLIES: Table<(String, String, u32), Tally> = Table::new(0x0202);
pub(crate) const GROUPS: Table<(String, String, String), Group> = Table::new(0x0203);
pub(crate) const CURSORS: Table<(String, String, u32, String), Cursor> = Table::new(0x0204);
pub(crate) const CLAIMS: Table<(String, String, u32, String), Claim> = Table::new(0x0205);
pub(crate) const ATTEMPTS: Table<(String, String, u32, String, Stamp), Attempts> =
    Table::new(0x0206);
pub(crate) const PARKED: Table<(String, String, u32, String, Stamp), Message> = Table::new(0x0207);
pub(crate) const TRIMS: Table<(String, String, u32), Trim> = Table::new(0x0208);
pub(crate) const IDS: Table<(String, String, String), Published> = Table::new(0x0209);
pub(crate) const LATER: Table<(String, u64, Stamp), Later> = Table::new(0x020a);
pub(crate) const URGENT: Table<(String, String, u32, Stamp), Urgent> = Table::new(0x020c);
pub(crate) const NEWEST: Table<(String, String, u32, String), StoredStamp> = Table::new(0x020b);
pub(crate) const BLOBS: Table<(String, String), Upload> = Table::new(0x020d);
pub(crate) const REFERRERS: Table<(String, Stamp), Referrer> = Table::new(0x020e);
pub(crate) const OUTGOING: Table<(String, String, u64, Stamp), Message> = Table::new(0x020f);
pub(crate) const RELAY_QUEUES: Table<(String, String, String), RelayQueue> = Table::new(0x0210);
pub(crate) const RETENTIONS: Table<(String, StorageName), Retention> = Table::new(0x0211);
pub(crate) const KEPT_TOPICS: Table<(String, String), Topic> = Table::new(0x0213);
pub(crate) const TEMPORARY_GROUPS: Table<(String, String), TemporaryGroup> = Table::new(0x0214);

const ENDED_CLAIMS: Table<(String, String, u32, String), Claim> = Table::new(0x0215);
const MEMBERS: Table<(String, String, u32, String), Members> = Table::new(0x0212);
const NOTICES: Table<(String, String, u32, String, Stamp), Notice> = Table::new(0x0220);
pub(crate) const PROTECTIONS: Table<(String, String), Protection> = Table::new(0x0216);
pub(crate) const SUBSCRIBED: Table<(String, String), ()> = Table::new(0x0217);

/// The tables whose keys begin with a broker, a topic, a partition and a group.
pub(crate) const OF_GROUPS: [u16; 7] = [
    CURSORS.number(),
    CLAIMS.number(),
    ATTEMPTS.number(),
    PARKED.number(),
    MEMBERS.number(),
    ENDED_CLAIMS.number(),
    NOTICES.number(),
];

/// Who may use a protected topic.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Protection {
    /// The storage name of the app whose component says so. No other app's component changes it.
    #[prost(string, tag = "1")]
    pub(crate) owner: String,
    /// The ids of the apps that may publish.
    #[prost(string, repeated, tag = "2")]
    pub(crate) publishers: Vec<String>,
    /// The ids of the apps that may subscribe.
    #[prost(string, repeated, tag = "3")]
    pub(crate) subscribers: Vec<String>,
}

/// The only partition so far.
pub(crate) const PARTITION: u32 = 0;

/// The topic in which a relay keeps its messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RelayQueue {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
}

/// The process with which a group ends.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TemporaryGroup {
    #[prost(string, tag = "1")]
    pub(crate) process: String,
}

/// The stored form of [`KeepHandled`](crate::KeepHandled).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Retention {
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) messages: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) bytes: Option<u64>,
    #[prost(string, repeated, tag = "4")]
    pub(crate) newest_of: Vec<String>,
    /// Set if the app has limited how long its dead letters stay.
    #[prost(message, optional, tag = "5")]
    pub(crate) dead_letters: Option<DeadLetterLimit>,
}

/// How long the dead letters of an app's consumer groups stay in a topic without groups.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct DeadLetterLimit {
    #[prost(string, tag = "1")]
    pub(crate) group: String,
    #[prost(uint64, tag = "2")]
    pub(crate) time_ms: u64,
    /// The groups of the app's patterns, and of its handlers with a `consumerID`. They are sorted.
    #[prost(string, repeated, tag = "3")]
    pub(crate) handler_groups: Vec<String>,
}

/// A counter of the key space: 8 bytes, little-endian, moved by `Write::Add`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally(pub(crate) u64);

impl Record for Tally {
    fn encode_record(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }
    fn decode_record(bytes: Bytes) -> Result<Self, Corrupt> {
        let bytes = bytes[..].try_into().map_err(|_| Corrupt("not a counter of 8 bytes"))?;
        Ok(Self(u64::from_le_bytes(bytes)))
    }
}

/// A record as it is stored.
#[derive(Clone, Debug)]
pub(crate) struct Stored(pub(crate) Bytes);

impl Record for Stored {
    fn encode_record(&self) -> Bytes {
        self.0.clone()
    }
    fn decode_record(bytes: Bytes) -> Result<Self, Corrupt> {
        Ok(Self(bytes))
    }
}

/// The precomputed keys of one partition of a topic.
#[derive(Clone, Debug)]
pub(crate) struct TopicKeys {
    pub(crate) topic: Bytes,
    /// The prefix of its messages, which a stamp follows.
    pub(crate) messages: Bytes,
    pub(crate) tally: Bytes,
    pub(crate) trim: Bytes,
    pub(crate) groups: KeyRange,
    /// The prefix of its index of urgent messages.
    pub(crate) urgent: Bytes,
    /// Its row in [`KEPT_TOPICS`].
    pub(crate) kept: Bytes,
}

impl TopicKeys {
    pub(crate) fn new(broker: &str, topic: &str) -> Self {
        let partition = (broker.to_owned(), topic.to_owned(), PARTITION);
        let names = (broker.to_owned(), topic.to_owned());
        Self {
            topic: TOPICS.key(&names),
            messages: MESSAGES.start_with(&partition),
            tally: TALLIES.key(&partition),
            trim: TRIMS.key(&partition),
            groups: GROUPS.range(&names),
            urgent: URGENT.start_with(&partition),
            kept: KEPT_TOPICS.key(&names),
        }
    }

    /// Every message of the partition.
    pub(crate) fn all(&self) -> KeyRange {
        KeyRange::prefix(self.messages.clone())
    }

    /// The messages after `after` and before `before`.
    pub(crate) fn between(&self, after: Stamp, before: Option<Stamp>) -> KeyRange {
        let end = match before {
            Some(before) => Some(stamped(&self.messages, before)),
            None => self.all().end,
        };
        KeyRange { start: key_after(&self.messages, after), end }
    }

    /// The urgent index entries after `after`, the stamp of such an entry.
    pub(crate) fn urgent_after(&self, after: Stamp) -> KeyRange {
        KeyRange {
            start: key_after(&self.urgent, after),
            end: KeyRange::prefix(self.urgent.clone()).end,
        }
    }

    /// The urgent index entries up to and including `last`.
    pub(crate) fn urgent_through(&self, last: Stamp) -> KeyRange {
        KeyRange::new(self.urgent.clone(), key_after(&self.urgent, last))
    }

    /// The messages after `after`, up to and including `last`.
    pub(crate) fn through(&self, after: Stamp, last: Stamp) -> KeyRange {
        KeyRange::new(key_after(&self.messages, after), key_after(&self.messages, last))
    }
}

/// The precomputed keys of one group on one partition.
#[derive(Clone, Debug)]
pub(crate) struct GroupKeys {
    pub(crate) group: Bytes,
    pub(crate) cursor: Bytes,
    pub(crate) claim: Bytes,
    pub(crate) ended_claim: Bytes,
    pub(crate) members: Bytes,
    /// This and the next two are prefixes, which the stamp of a message follows.
    pub(crate) attempts: Bytes,
    pub(crate) parked: Bytes,
    pub(crate) notices: Bytes,
}

impl GroupKeys {
    pub(crate) fn new(broker: &str, topic: &str, group: &str) -> Self {
        let broker = broker.to_owned();
        let topic = topic.to_owned();
        let group = group.to_owned();
        let on_partition = (broker.clone(), topic.clone(), PARTITION, group.clone());
        Self {
            group: GROUPS.key(&(broker, topic, group)),
            cursor: CURSORS.key(&on_partition),
            claim: CLAIMS.key(&on_partition),
            ended_claim: ENDED_CLAIMS.key(&on_partition),
            members: MEMBERS.key(&on_partition),
            attempts: ATTEMPTS.start_with(&on_partition),
            parked: PARKED.start_with(&on_partition),
            notices: NOTICES.start_with(&on_partition),
        }
    }

    /// The writes that park the stored `message`: first that of its attempts, then that of its copy.
    pub(crate) fn park(&self, stamp: Stamp, attempts: &Attempts, message: Bytes) -> [Write; 2] {
        let put = |prefix: &Bytes, value| Write::Put {
            key: stamped(prefix, stamp),
            value,
            expires_at: None,
        };
        [put(&self.attempts, attempts.encode_record()), put(&self.parked, message)]
    }

    /// The writes that delete a parked message.
    pub(crate) fn unpark(&self, stamp: Stamp) -> [Write; 2] {
        [&self.attempts, &self.parked].map(|prefix| Write::Delete { key: stamped(prefix, stamp) })
    }
}

/// The prefix of the queue of one ordering key in [`OUTGOING`]. An external broker's keys may be too long for ours.
pub(crate) fn outgoing_of_key(broker: &str, topic: &str, key: &str) -> Bytes {
    let hash = xxhash_rust::xxh3::xxh3_64(key.as_bytes());
    OUTGOING.start_with(&(broker.to_owned(), topic.to_owned(), hash))
}

/// `prefix` and then `stamp`: a whole key of a table whose last part is a stamp.
pub(crate) fn stamped(prefix: &[u8], stamp: Stamp) -> Bytes {
    let mut key = Vec::with_capacity(prefix.len() + Stamp::BYTES);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&stamp.to_bytes());
    key.into()
}

/// The first key after the one of `stamp`.
fn key_after(prefix: &[u8], stamp: Stamp) -> Bytes {
    let mut key = Vec::with_capacity(prefix.len() + Stamp::BYTES + 1);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&stamp.to_bytes());
    key.push(0);
    key.into()
}

/// The stamp that a key of such a table ends with.
pub(crate) fn stamp_of(key: &[u8]) -> Result<Stamp, Corrupt> {
    let bytes = key.last_chunk::<{ Stamp::BYTES }>().ok_or(Corrupt("no stamp at its end"))?;
    Ok(Stamp::from_bytes(*bytes))
}

/// The public id of a message.
#[must_use]
pub fn id(stamp: Stamp) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    // `format!` is several times as slow, and every delivery has an id.
    let digit = |nibble: u8| DIGITS[usize::from(nibble)];
    let pairs = stamp.to_bytes().map(|byte| [digit(byte >> 4), digit(byte & 0xf)]);
    String::from_utf8(pairs.as_flattened().to_vec()).expect("digits are ASCII")
}

/// The stamp of the message with this id.
#[must_use]
pub fn parse_id(id: &str) -> Option<Stamp> {
    const REVISION_DIGITS: usize = 16;
    const INDEX_DIGITS: usize = 4;

    let (revision, index) = id.split_at_checked(REVISION_DIGITS)?;
    if index.len() != INDEX_DIGITS {
        return None;
    }
    // `from_str_radix` would also take a sign.
    if !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    let revision = u64::from_str_radix(revision, 16).ok()?;
    Some(Stamp { revision, index: u16::from_str_radix(index, 16).ok()? })
}

/// One message. Decoding shares the stored bytes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Message {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    #[prost(string, tag = "2")]
    pub(crate) content_type: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[prost(uint64, optional, tag = "4")]
    pub(crate) expires_at_ms: Option<u64>,
    /// The publisher's hybrid logical clock: milliseconds here, and the counter (usually 0) in the next field.
    #[prost(uint64, tag = "5")]
    pub(crate) published_at_ms: u64,
    #[prost(uint32, tag = "6")]
    pub(crate) published_count: u32,
    /// Messages of one key are handled one after the other; empty for none.
    #[prost(string, tag = "7")]
    pub(crate) key: String,
    /// Whether the message is a tombstone for its key.
    #[prost(bool, tag = "8")]
    pub(crate) removes: bool,
    /// Whether the message is delivered before others.
    #[prost(bool, tag = "9")]
    pub(crate) urgent: bool,
    /// Where the payload is, if not in `data`.
    #[prost(message, optional, tag = "10")]
    pub(crate) blob: Option<Blob>,
    /// Whether it was a dead letter, and was redriven.
    #[prost(bool, tag = "11")]
    pub(crate) redriven: bool,
}

/// A reference to a payload in the blob store.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Blob {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// XXH3, 64 bits.
    #[prost(fixed64, tag = "3")]
    pub(crate) checksum: u64,
}

/// A blob that may exist.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Upload {
    /// Zero once the blob is to be deleted.
    #[prost(uint64, tag = "1")]
    pub(crate) started_at_ms: u64,
    /// See [`crate::BlobStore::location`].
    #[prost(string, tag = "2")]
    pub(crate) location: String,
}

/// The row to which the same commit wrote a message with a blob.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Referrer {
    /// The row's key; for a stamped write, its prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// For a stamped write: how many stamped writes earlier in the commit the row was written.
    #[prost(uint32, optional, tag = "2")]
    pub(crate) before: Option<u32>,
}

// The tags of the fields that are read without decoding their record.
const MESSAGE_KEY_TAG: u32 = 7;
const MESSAGE_URGENT_TAG: u32 = 9;
const MESSAGE_BLOB_TAG: u32 = 10;
const LATER_MESSAGE_TAG: u32 = 2;

/// The blob of a stored [`Message`].
fn blob_of(stored: &[u8]) -> Option<Blob> {
    prost::Message::decode(delimited(stored, MESSAGE_BLOB_TAG)?).ok()
}

/// The blob that a row of any table refers to.
pub(crate) fn blob_in_row(key: &[u8], value: &[u8]) -> Option<Blob> {
    static PREFIXES: LazyLock<[Bytes; 3]> =
        LazyLock::new(|| [MESSAGES.start_with(&()), PARKED.start_with(&()), LATER.start_with(&())]);
    let [messages, parked, delayed] = &*PREFIXES;

    if key.starts_with(messages) || key.starts_with(parked) {
        blob_of(value)
    } else if key.starts_with(delayed) {
        blob_of(delimited(value, LATER_MESSAGE_TAG)?)
    } else {
        None
    }
}

/// The bytes of a stored [`Message`] and of its blob.
pub(crate) fn full_size(stored: &[u8]) -> usize {
    let blob = blob_of(stored).and_then(|blob| u32::try_from(blob.bytes).ok());
    stored.len() + blob.unwrap_or(0) as usize
}

/// The key of a stored [`Message`], without decoding the other fields.
pub(crate) fn key_of(stored: &[u8]) -> Option<&str> {
    std::str::from_utf8(delimited(stored, MESSAGE_KEY_TAG)?).ok()
}

/// Whether a stored [`Message`] is urgent.
pub(crate) fn is_urgent(stored: &[u8]) -> bool {
    // Protobuf omits the field when it is false.
    field(stored, MESSAGE_URGENT_TAG).is_some()
}

impl Message {
    /// The stored form of `message`, published `now`.
    pub(crate) fn new(message: NewMessage, now: HybridStamp) -> Self {
        Self {
            data: message.data,
            content_type: message.content_type,
            metadata: message.metadata,
            expires_at_ms: message.expires_at.map(|at| at.0),
            published_at_ms: now.wall().0,
            published_count: u32::from(now.counter()),
            key: message.key,
            removes: message.removes,
            urgent: message.urgent,
            blob: None,
            redriven: false,
        }
    }

    /// Like [`Record::encode_record`], but faster: `prost` would clone the payload, which allocates its reference count.
    pub(crate) fn into_stored(mut self) -> Bytes {
        let mut stored = Vec::with_capacity(prost::Message::encoded_len(&self));
        put_leading_data(&std::mem::take(&mut self.data), &mut stored);
        prost::Message::encode_raw(&self, &mut stored);
        stored.into()
    }

    /// Like [`Record::decode_record`], but faster: only the payload is taken from the shared buffer, and the rest from a slice.
    pub(crate) fn decode_stored(stored: &Bytes) -> Result<Self, Corrupt> {
        let Some((data, rest)) = leading_data(stored) else {
            return Self::decode_record(stored.clone());
        };
        let mut message = Self { data: stored.slice_ref(data), ..Self::default() };
        prost::Message::merge(&mut message, rest).map_err(|_| Corrupt("not a message"))?;
        Ok(message)
    }

    /// When it was published.
    pub(crate) fn stamp(&self) -> HybridStamp {
        let first = HybridStamp::first_of(Wall(self.published_at_ms)).to_bits();
        HybridStamp::from_bits(first | u64::from(self.published_count & u32::from(u16::MAX)))
    }
}

impl From<Message> for NewMessage {
    fn from(stored: Message) -> Self {
        Self {
            data: stored.data,
            content_type: stored.content_type,
            metadata: stored.metadata,
            expires_at: stored.expires_at_ms.map(Wall),
            key: stored.key,
            removes: stored.removes,
            urgent: stored.urgent,
            ..Self::default()
        }
    }
}

/// Marks that a topic exists. Every first publish overwrites it without reading, so it must hold no state.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Topic {}

/// Notifies a dispatcher; the key names the failed message.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Notice {}

/// The registration of a group.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Group {
    #[prost(uint64, tag = "1")]
    pub(crate) registered_at_ms: u64,
    /// Whether deliveries to the group are paused.
    #[prost(bool, tag = "2")]
    pub(crate) paused: bool,
    /// When its cursor was last moved by a replay.
    #[prost(uint64, tag = "3")]
    pub(crate) replayed_at_ms: u64,
    /// The furthest that its cursor had come before a replay. Later messages were due already then.
    #[prost(message, optional, tag = "4")]
    pub(crate) reached: Option<StoredStamp>,
    /// [`Group::reads_since`] for those messages.
    #[prost(uint64, tag = "5")]
    pub(crate) unreached_since_ms: u64,
    /// When it was paused; 0 if it is not, or if that is not known.
    #[prost(uint64, tag = "6")]
    pub(crate) paused_at_ms: u64,
    /// After a replay to the end: the spilled messages up to this one are skipped, even before they have been deleted.
    #[prost(message, optional, tag = "7")]
    pub(crate) skipped_to: Option<StoredStamp>,
    /// The store's revision when the group was last rebuilt; 0 if it never was.
    #[prost(uint64, tag = "8")]
    pub(crate) rebuilt_at_revision: u64,
}

impl Group {
    /// The earliest time at which a message was due for the group: none is late before the group has asked for it.
    pub(crate) fn reads_since(self) -> Wall {
        Wall(self.registered_at_ms.max(self.replayed_at_ms))
    }
}

/// The messages of one partition that a group has settled: all up to the floor, and the runs above it.
///
/// "Settled" means acknowledged, given up, or moved to the tables of failed messages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Cursor {
    #[prost(message, required, tag = "1")]
    pub(crate) floor: StoredStamp,
    /// The runs, each as four numbers: how far the revision of its first stamp is past that of the stamp before, the
    /// index of that stamp, and the same for its last stamp. See [`pack`].
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) runs: Vec<u64>,
    /// How many messages are settled, including those deleted before the group was registered.
    #[prost(uint64, tag = "3")]
    pub(crate) settled: u64,
    /// For reports, which cannot read all parked messages: how many of those are spilled.
    #[prost(uint64, tag = "4")]
    pub(crate) spilled: u64,
    /// For reports, if any are spilled: the first of those that have failed.
    #[prost(message, repeated, tag = "5")]
    pub(crate) failing: Vec<StoredStamp>,
    /// Whether the group is new, and has yet to copy the parked messages of others; see `dispatch/inheritance.rs`.
    #[prost(bool, tag = "6")]
    pub(crate) inherits: bool,
}

/// Which process dispatches to a group. The revision of this record is a condition of every commit of the dispatcher.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Claim {
    /// Grows with every dispatcher.
    #[prost(uint64, tag = "1")]
    pub(crate) epoch: u64,
    /// The process that dispatches; empty where processes have no names.
    #[prost(string, tag = "2")]
    pub(crate) owner: String,
    /// The storage name of the app that it does so for; empty if that is not known.
    #[prost(string, tag = "3")]
    pub(crate) app: String,
    /// Whether the group is that of a trigger or a pull request, rather than the one that the app's component names.
    #[prost(bool, tag = "4")]
    pub(crate) is_auxiliary: bool,
}

/// The other processes that subscribe at a group's dispatcher, each once for every consumer. The next dispatcher waits for them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Members {
    #[prost(string, repeated, tag = "1")]
    pub(crate) processes: Vec<String>,
}

/// A message that failed and waits to be tried again.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Attempts {
    /// How many attempts failed.
    #[prost(uint32, tag = "1")]
    pub(crate) failed: u32,
    /// When it may be tried again, by the dispatcher's wall clock.
    #[prost(uint64, tag = "2")]
    pub(crate) not_before_ms: u64,
    /// The backoff that led to `not_before_ms`. It caps the wait after a restart, however far the wall clock jumped.
    #[prost(uint64, tag = "3")]
    pub(crate) pause_ms: u64,
    /// Why the last attempt failed.
    #[prost(string, tag = "4")]
    pub(crate) reason: String,
    /// When the first attempt failed.
    #[prost(uint64, tag = "5")]
    pub(crate) first_failed_ms: u64,
    /// The stored size of the message, to limit how many are loaded into memory at once.
    #[prost(uint64, tag = "6")]
    pub(crate) message_bytes: u64,
    /// The key of the message: later messages with this key wait for it.
    #[prost(string, tag = "7")]
    pub(crate) key: String,
}

impl Attempts {
    /// Whether its message is parked only because it waits for another of its key; see `ledger/spill.rs`. Redriven and urgent
    /// messages have not failed either, but are parked without a key.
    pub(crate) fn is_spilled(&self) -> bool {
        self.failed == 0 && !self.key.is_empty()
    }
}

/// Marks that the commit which wrote this record published a message with this id.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Published {
    /// The message's index among the stamped writes of the commit.
    #[prost(uint32, tag = "1")]
    pub(crate) index: u32,
}

/// Marks as urgent the message that the same commit wrote `before` stamped writes earlier.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Urgent {
    #[prost(uint32, tag = "1")]
    pub(crate) before: u32,
}

/// A delayed message.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Later {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    /// A [`Message`], as stored.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) message: Bytes,
    /// Whether the broker's name in the key tells the namespace. If not, a name without one may stand for any.
    #[prost(bool, tag = "3")]
    pub(crate) is_scoped: bool,
    /// The storage name of the app that has published it to an embedded broker. Empty if that is not known.
    #[prost(string, tag = "4")]
    pub(crate) publisher: String,
}

impl Later {
    pub(crate) fn new(topic: &str, message: Bytes) -> Self {
        Self { topic: topic.to_owned(), message, is_scoped: true, publisher: String::new() }
    }
}

/// Records how much was deleted from the front of a partition.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Trim {
    /// The last message deleted.
    #[prost(message, required, tag = "1")]
    pub(crate) floor: StoredStamp,
    /// How many messages there were up to the floor.
    #[prost(uint64, tag = "2")]
    pub(crate) count: u64,
    /// How many of them compaction keeps as the newest of their keys.
    #[prost(uint64, tag = "3")]
    pub(crate) newest: u64,
    /// For retention by size: the last message above the floor whose size is counted in `weight`.
    #[prost(message, optional, tag = "4")]
    pub(crate) weighed_to: Option<StoredStamp>,
    /// The bytes of the messages from the floor to `weighed_to`.
    #[prost(uint64, tag = "5")]
    pub(crate) weight: u64,
}

/// Where the stored messages of a partition begin.
#[derive(Clone, Copy)]
pub(crate) struct LogStart {
    /// Every stored message has a later stamp.
    pub(crate) after: Stamp,
    /// How many messages were deleted.
    pub(crate) deleted: u64,
}

impl Trim {
    pub(crate) fn start(&self) -> LogStart {
        match self.newest {
            0 => LogStart { after: self.floor.into(), deleted: self.count },
            // What compaction keeps may lie anywhere below the floor.
            newest => {
                LogStart { after: Stamp::default(), deleted: self.count.saturating_sub(newest) }
            }
        }
    }
}

/// A stamp as a record.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct StoredStamp {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(uint32, tag = "2")]
    index: u32,
}

impl From<Stamp> for StoredStamp {
    fn from(stamp: Stamp) -> Self {
        Self { revision: stamp.revision, index: stamp.index.into() }
    }
}

impl From<StoredStamp> for Stamp {
    fn from(stored: StoredStamp) -> Self {
        Self { revision: stored.revision, index: u16::try_from(stored.index).unwrap_or(u16::MAX) }
    }
}

#[cfg(test)]
mod tests;
