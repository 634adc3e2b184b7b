//! The key space table of state entries, and the encoding of its keys.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0100` | region (string), key (raw bytes to the end) | [`Entry`] |
//! | `0x0101` | namespace and name of a store, key | [`Mark`]: the key is pending for a saga |
//! | `0x0102` | region, key | [`Sum`]: a counter |
//! | `0x0103` | name of a store, stamp | [`Invalidation`]: keys that its caches must evict; expires |
//! | `0x0104` | app, cache, key | [`PendingWrite`]: the newest write of the key, until the store has it |
//! | `0x0105` | app, cache | [`Sum`]: how many writes it has taken |
//! | `0x0106` | app, cache | [`Flushed`]: the result of the last flush |
//! | `0x0107` | app, cache | [`Flushing`]: a write to the store may be on its way |
//! | `0x0108` | app, component, place | [`OpenOutbox`]: an external store may have events of that outbox; expires |
//! | `0x0109` | app, cache, store | [`CacheQueue`]: the name under which its writes are in `0x0104` to `0x0107` |
//! | `0x010a` | app, component, place or nothing | [`Destination`]: where the events of that outbox go |
//! | `0x010b` | app | [`History`]: the queues that its runtimes have left, and the defaults that they have replaced |
//! | `0x010c` | region, key prefix | [`IndexDefinitions`]: the indexes that every write of those keys maintains, and the contended keys |
//! | `0x010d` | region, key prefix | [`IndexBuilds`]: how far each is built, and which apps want it |
//! | `0x010e` | region, key prefix, index, term, key without the prefix | [`IndexRow`]; expires with its entry |
//!
//! The key comes last and without a terminator, so every string prefix of a key is a byte prefix of its stored form:
//! listing by prefix reads one range.
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.
//! Etag and expiry are normally not in the record: the key space keeps a revision and an expiry with every value.

use bytes::{Buf, Bytes};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Corrupt, KeyPart, KeyRange, KeyReader, Record, Stamp, Table, limits};
use outrigger_server::names::JSON;
use prost::{Message, encoding::encode_varint};
use std::{collections::BTreeMap, ops::Range};

/// Every state entry of every region.
pub(crate) const ENTRIES: Table<(String, Tail), Entry> = Table::new(0x0100);

/// The keys that sagas have marked as pending, of stores of any kind.
pub(crate) const MARKS: Table<(String, Tail), Mark> = Table::new(0x0101);

pub(crate) const COUNTERS: Table<(String, Tail), Sum> = Table::new(0x0102);
pub(crate) const INVALIDATIONS: Table<(String, Stamp), Invalidation> = Table::new(0x0103);
pub(crate) const PENDING: Table<(StorageName, String, Tail), PendingWrite> = Table::new(0x0104);
pub(crate) const WRITTEN: Table<(StorageName, String), Sum> = Table::new(0x0105);
pub(crate) const FLUSHED: Table<(StorageName, String), Flushed> = Table::new(0x0106);
pub(crate) const FLUSHING: Table<(StorageName, String), Flushing> = Table::new(0x0107);
pub(crate) const OPEN_OUTBOXES: Table<(StorageName, String, String), OpenOutbox> =
    Table::new(0x0108);
pub(crate) const CACHE_QUEUES: Table<(StorageName, String, String), CacheQueue> =
    Table::new(0x0109);
pub(crate) const DESTINATIONS: Table<(StorageName, String, String), Destination> =
    Table::new(0x010a);
pub(crate) const HISTORIES: Table<(StorageName,), History> = Table::new(0x010b);
pub(crate) const INDEX_DEFINITIONS: Table<(String, String), IndexDefinitions> = Table::new(0x010c);
pub(crate) const INDEX_BUILDS: Table<(String, String), IndexBuilds> = Table::new(0x010d);
pub(crate) const INDEX_ROWS: Table<(String, String, String, Bytes, Tail), IndexRow> =
    Table::new(0x010e);

/// A counter of the key space, which `Write::Add` changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sum(pub(crate) i64);

impl Record for Sum {
    fn encode_record(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }
    fn decode_record(bytes: Bytes) -> Result<Self, Corrupt> {
        let bytes = bytes[..].try_into().map_err(|_| Corrupt("not a counter of 8 bytes"))?;
        Ok(Self(i64::from_le_bytes(bytes)))
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Invalidation {
    /// Physical keys; none for all.
    #[prost(string, repeated, tag = "1")]
    pub(crate) keys: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct PendingWrite {
    /// The value in its stored form; none for a delete.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) data: Option<Bytes>,
    #[prost(string, optional, tag = "2")]
    pub(crate) content_type: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) expires_at_ms: Option<u64>,
    /// When it was written.
    #[prost(uint64, tag = "4")]
    pub(crate) at_ms: u64,
    /// The name of the store that it is for; empty if that is not known.
    #[prost(string, tag = "5")]
    pub(crate) store: String,
    /// A hash of where that store keeps its keys, by which it is known under another name.
    #[prost(fixed64, optional, tag = "6")]
    pub(crate) place: Option<u64>,
    /// Whether that store is an embedded one, which a backup has at the same point in time as this write. Release 0.4 does not say.
    #[prost(bool, optional, tag = "7")]
    pub(crate) is_for_embedded: Option<bool>,
    /// Whether a restore has set it aside. It is neither read nor flushed until an operator says so.
    #[prost(bool, tag = "8")]
    pub(crate) is_set_aside: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Flushed {
    /// How many writes there were at its start, less the keys that it has left.
    #[prost(uint64, tag = "1")]
    pub(crate) writes: u64,
    /// Why it has left keys; empty if it has left none.
    #[prost(string, tag = "2")]
    pub(crate) cause: String,
    #[prost(uint64, tag = "3")]
    pub(crate) failing_since_ms: u64,
    /// The name of the store; empty if that is not known.
    #[prost(string, tag = "4")]
    pub(crate) store: String,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Flushing {}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct OpenOutbox {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    /// Until when a publisher is taken to run; after that, the outbox counts as backlog. Without it, it never counts.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) attended_until_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct CacheQueue {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// As in a [`PendingWrite`].
    #[prost(fixed64, optional, tag = "2")]
    pub(crate) place: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Destination {
    #[prost(string, tag = "1")]
    pub(crate) pubsub: String,
    #[prost(string, tag = "2")]
    pub(crate) topic: String,
}

/// The saga instance for which a key is pending.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Mark {
    #[prost(string, tag = "1")]
    pub(crate) app_id: String,
    #[prost(string, tag = "2")]
    pub(crate) saga: String,
}

/// Apart from [`IndexBuilds`], because each change of this row makes the writes in progress run again.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexDefinitions {
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
    /// The keys, without the prefix, that are written so often that their rows are unordered for now.
    #[prost(string, repeated, tag = "2")]
    pub(crate) contended_keys: Vec<String>,
}

impl IndexDefinitions {
    pub(crate) fn is_contended(&self, key: &str) -> bool {
        self.contended_keys.iter().any(|contended| contended == key)
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexBuilds {
    /// The same indexes as in [`IndexDefinitions`].
    #[prost(btree_map = "string, message", tag = "1")]
    pub(crate) by_name: BTreeMap<String, IndexBuild>,
}

impl IndexBuilds {
    /// Has all indexes built again.
    pub(crate) fn restart(&mut self) {
        self.by_name.values_mut().for_each(|build| build.set_phase(IndexPhase::Declared));
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexBuild {
    /// By the storage name of an app, when one of its runtimes last declared the index, in milliseconds.
    #[prost(btree_map = "string, uint64", tag = "1")]
    pub(crate) claims: BTreeMap<String, u64>,
    #[prost(enumeration = "IndexPhase", tag = "2")]
    pub(crate) phase: i32,
    /// When it began to wait, or when the last batch was indexed.
    #[prost(uint64, tag = "3")]
    pub(crate) since_ms: u64,
    /// The runtime that has indexed the last batch.
    #[prost(fixed64, tag = "4")]
    pub(crate) builder: u64,
    /// The stored key of the last entry that the build has passed; empty at its start.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) after: Bytes,
    /// How many entries the build has passed.
    #[prost(uint64, tag = "6")]
    pub(crate) entries: u64,
    /// What `Registry::upgraded_since` returned when the build began.
    #[prost(uint64, tag = "7")]
    pub(crate) upgraded_since: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum IndexPhase {
    /// Some writers may not maintain it.
    Declared = 0,
    /// The leases of such writers are running out.
    Waiting = 1,
    /// All writers maintain it, and the existing entries are being added.
    Building = 2,
    Ready = 3,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexRow {
    /// The entry's key without the prefix, if the key of this row has only its hash.
    #[prost(string, optional, tag = "1")]
    pub(crate) long_key: Option<String>,
}

/// The last part of a key: UTF-8 to the end, unescaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tail(pub(crate) String);

impl KeyPart for Tail {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0.as_bytes());
    }
    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        let mut bytes = Vec::new();
        while !reader.is_done() {
            bytes.push(u8::read(reader)?);
        }
        String::from_utf8(bytes).map(Self).map_err(|_| Corrupt("not UTF-8"))
    }
}

/// Encodes the stored keys of one region; their common prefix is computed once.
#[derive(Clone, Debug)]
pub(crate) struct Region(Bytes);

impl Region {
    pub(crate) fn new(name: String) -> Self {
        Self(ENTRIES.start_with(&(name,)))
    }

    /// The longest key that still fits into a stored key.
    pub(crate) fn key_bytes_max(&self) -> usize {
        limits::KEY_BYTES_MAX.saturating_sub(self.0.len())
    }

    /// The stored form of `key`; the same as `ENTRIES.key`, in one allocation and without an owned key.
    pub(crate) fn key(&self, key: &str) -> Bytes {
        let mut stored = Vec::with_capacity(self.0.len() + key.len());
        stored.extend_from_slice(&self.0);
        stored.extend_from_slice(key.as_bytes());
        stored.into()
    }

    /// All stored keys whose key begins with `prefix`.
    pub(crate) fn range(&self, prefix: &str) -> KeyRange {
        KeyRange::prefix(self.key(prefix))
    }

    /// The key inside `stored`, if that is a stored key of this region.
    pub(crate) fn physical_key<'k>(&self, stored: &'k [u8]) -> Option<&'k str> {
        str::from_utf8(stored.strip_prefix(&self.0[..])?).ok()
    }

    /// The key inside a stored key of this region.
    pub(crate) fn strip(&self, stored: &[u8]) -> Result<String, Corrupt> {
        let key = stored.strip_prefix(&self.0[..]).ok_or(Corrupt("key of another region"))?;
        String::from_utf8(key.to_vec()).map_err(|_| Corrupt("not UTF-8"))
    }
}

/// A stored value. Decoding shares the stored bytes, it does not copy them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Entry {
    /// The bytes as given.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    /// Empty for none.
    #[prost(string, tag = "2")]
    pub(crate) content_type: String,
    /// The hybrid clock of the process that wrote it.
    #[prost(fixed64, tag = "3")]
    pub(crate) stamp: u64,
    /// The revision that wrote the original, if this row is its copy in a namespace's range; otherwise 0. See `etag.rs`.
    #[prost(uint64, tag = "4")]
    pub(crate) original_revision: u64,
}

// The number and the wire type of the fields of an `Entry`.
const DATA: u8 = 0x0a;
const CONTENT_TYPE: u8 = 0x12;
const STAMP: u8 = 0x19;

impl Entry {
    /// The same as `encode_raw`, and cheaper for what a save writes.
    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        if self.stamp == 0 || self.original_revision != 0 {
            return self.encode_raw(out);
        }

        // Protocol buffers leave empty fields out.
        for (field, bytes) in [(DATA, &self.data[..]), (CONTENT_TYPE, self.content_type.as_bytes())]
        {
            if !bytes.is_empty() {
                out.push(field);
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
        }
        out.push(STAMP);
        out.extend_from_slice(&self.stamp.to_le_bytes());
    }

    /// The same as `ENTRIES.decode`, and several times cheaper for what a save writes.
    pub(crate) fn from_stored(mut stored: Bytes) -> Result<Self, Corrupt> {
        let Some(UsualFields { data, content_type, stamp }) = usual_fields(&stored) else {
            return ENTRIES.decode(stored);
        };
        let content_type = content_type.to_owned();

        // Narrowed in place: a slice would change the reference count of the buffer twice.
        stored.truncate(data.end);
        stored.advance(data.start);
        Ok(Self { data: stored, content_type, stamp, original_revision: 0 })
    }
}

/// The fields that a save writes to an [`Entry`].
struct UsualFields<'a> {
    /// Where the data is in the stored bytes.
    data: Range<usize>,
    content_type: &'a str,
    stamp: u64,
}

/// `None` unless the entry has just these fields, in this order. The content type may be missing.
fn usual_fields(stored: &[u8]) -> Option<UsualFields<'_>> {
    let mut rest = stored.strip_prefix(&[DATA])?;
    let data_length = prost::decode_length_delimiter(&mut rest).ok()?;
    let data_start = stored.len() - rest.len();

    // A length below 0x80 takes one byte. A longer content type is left to the general decoder.
    let (content_type, rest) = match rest.get(data_length..)? {
        [CONTENT_TYPE, length @ ..0x80, rest @ ..] => {
            rest.split_at_checked(usize::from(*length))?
        }
        rest => (&[][..], rest),
    };
    let stamp = u64::from_le_bytes(rest.strip_prefix(&[STAMP])?.try_into().ok()?);

    // Comparing with the usual type is cheaper than validating it.
    let is_json = content_type == JSON.as_bytes();
    let content_type = if is_json { JSON } else { str::from_utf8(content_type).ok()? };
    Some(UsualFields { data: data_start..data_start + data_length, content_type, stamp })
}

/// What the runtimes of an app have recorded about their components.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct History {
    /// The ids of the queues that a runtime has left, and none has used since. The oldest comes first.
    #[prost(string, repeated, tag = "1")]
    pub released: Vec<String>,
    /// The names of the default components that a declared one has replaced.
    #[prost(string, repeated, tag = "2")]
    pub replaced_defaults: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::{ENTRIES, Entry, Region, Tail};
    use bytes::Bytes;
    use outrigger_keyspace::Record;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_usual_form_is_encoded_and_decoded_as_any_other(
            data in proptest::collection::vec(any::<u8>(), 0..200),
            content_type in "|application/json|.{0,130}",
            (stamp, original_revision) in (0..3_u64, 0..2_u64),
            damage: Option<(prop::sample::Index, Option<u8>)>,
        ) {
            let entry = Entry { data: data.into(), content_type, stamp, original_revision };
            let mut stored = Vec::new();
            entry.append_to(&mut stored);
            prop_assert_eq!(&stored, &entry.encode_record());
            if let Some((index, byte)) = damage && !stored.is_empty() {
                let at = index.index(stored.len());
                match byte {
                    Some(byte) => stored[at] = byte,
                    None => stored.truncate(at),
                }
            }
            let stored = Bytes::from(stored);
            prop_assert_eq!(Entry::from_stored(stored.clone()), ENTRIES.decode(stored));
        }

        #[test]
        fn region_agrees_with_the_table(region: String, key: String) {
            let stored = Region::new(region.clone()).key(&key);
            prop_assert_eq!(&stored, &ENTRIES.key(&(region.clone(), Tail(key.clone()))));
            let parts = ENTRIES.decode_key(&stored).unwrap();
            prop_assert_eq!(parts, (region.clone(), Tail(key.clone())));
            prop_assert_eq!(Region::new(region).strip(&stored).unwrap(), key);
        }

        #[test]
        fn a_prefix_is_a_range(region in "[a-b\0]{0,3}", other in "[a-b\0]{0,3}", prefix in "[a-b\u{ff}]{0,3}", key in "[a-b\u{ff}]{0,4}") {
            let range = Region::new(region.clone()).range(&prefix);
            let inside = region == other && key.starts_with(&prefix);
            prop_assert_eq!(range.contains(&Region::new(other).key(&key)), inside);
        }
    }

    #[test]
    fn decoding_shares_the_bytes() {
        let entry = Entry {
            original_revision: 0,
            data: Bytes::from(vec![7; 1_000]),
            content_type: "application/json".to_owned(),
            stamp: 7,
        };
        let stored = entry.encode_record();
        let decoded = Entry::decode_record(stored.clone()).unwrap();
        assert_eq!(decoded, entry);
        assert!(stored.as_ptr_range().contains(&decoded.data.as_ptr()));
    }

    #[test]
    fn stored_form_is_stable() {
        let entry =
            Entry { data: Bytes::from("hi"), content_type: "t".to_owned(), ..Entry::default() };
        assert_eq!(&entry.encode_record()[..], b"\x0a\x02hi\x12\x01t");
        // The bytes that a stamp adds to every write.
        let stamped = Entry { stamp: 1, ..entry };
        assert_eq!(&stamped.encode_record()[7..], b"\x19\x01\0\0\0\0\0\0\0");
        assert!(Entry::decode_record(Bytes::from_static(b"\x0a\x09hi")).is_err());
    }
}
