//! Which partition a key belongs to. A table that is not in [`TABLES`] stays in the main store.
//!
//! Marks, timers and notices have a slot in their keys. The first [`SLOTS`] slots are those of the main store. In another store each
//! partition has [a slot of its own](slot_of_partition), but only its owner says so in a key: [`stored_form`](super::stored_form) translates for all others.

use super::{
    map::PARTITIONS,
    tables::{OUTBOX, OWNERS, RECEIVED},
};
use crate::{
    names::EngineName,
    tables::{
        BY_STATUS, BY_TIME, EARLIER_CHILDREN, FAILURES, HISTORY, INBOX, INSTANCES, Keys, MARKS,
        MEMOS, NOTED, NOTICES, OFFERS, RECEIPTS, SLOTS, STARTS, TERMS, TIMERS, UNAWAITED, WITHHELD,
    },
};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{KeyPart, KeyRange, KeyReader, Write};
use xxhash_rust::xxh3::xxh3_64;

const TABLE_BYTES: usize = size_of::<u16>();
/// The two bytes that end a text in a key.
const TEXT_END: [u8; 2] = [0, 1];

/// What follows the name with which a key begins.
#[derive(Clone, Copy)]
enum Shape {
    /// So many bytes of numbers, and then the instance.
    Instance { skipped: usize },
    /// The slot, and then as above.
    SlotAndInstance { skipped: usize },
    /// The slot, and no instance.
    Slot,
    /// The number of a partition, and then another app and number.
    Link,
    /// Nothing: the name is the id of a request.
    Request,
}

struct Layout {
    table: u16,
    shape: Shape,
    /// Whether a stamp follows, and ends the key.
    is_stamped: bool,
}

const fn plain(table: u16, shape: Shape) -> Layout {
    Layout { table, shape, is_stamped: false }
}

const fn stamped(table: u16, shape: Shape) -> Layout {
    Layout { table, shape, is_stamped: true }
}

const OF_INSTANCE: Shape = Shape::Instance { skipped: 0 };

/// The tables whose rows belong to partitions.
const TABLES: &[Layout] = &[
    plain(INSTANCES.number(), OF_INSTANCE),
    plain(STARTS.number(), OF_INSTANCE),
    plain(HISTORY.number(), OF_INSTANCE),
    stamped(INBOX.number(), OF_INSTANCE),
    plain(MARKS.number(), Shape::SlotAndInstance { skipped: 0 }),
    stamped(NOTICES.number(), Shape::Slot),
    plain(TIMERS.number(), Shape::SlotAndInstance { skipped: size_of::<u64>() }),
    plain(BY_STATUS.number(), Shape::Instance { skipped: size_of::<u32>() }),
    plain(BY_TIME.number(), Shape::Instance { skipped: size_of::<u64>() }),
    plain(EARLIER_CHILDREN.number(), OF_INSTANCE),
    plain(OFFERS.number(), OF_INSTANCE),
    plain(NOTED.number(), OF_INSTANCE),
    stamped(WITHHELD.number(), OF_INSTANCE),
    plain(UNAWAITED.number(), Shape::Request),
    plain(MEMOS.number(), OF_INSTANCE),
    plain(RECEIPTS.number(), OF_INSTANCE),
    plain(TERMS.number(), Shape::Instance { skipped: 2 * size_of::<u64>() }),
    plain(FAILURES.number(), Shape::Instance { skipped: size_of::<u64>() }),
    plain(OWNERS.number(), Shape::Slot),
    stamped(OUTBOX.number(), Shape::Link),
    plain(RECEIVED.number(), Shape::Link),
];

/// A partition of an app.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) app: StorageName,
    pub(crate) number: u32,
}

impl Partition {
    pub(crate) fn new(app: &StorageName, number: u32) -> Self {
        Self { app: app.clone(), number }
    }

    /// The two ends of a parcel's way, as its key has them. An end without a partition is the main store.
    pub(super) fn link(source: Option<&Self>, destination: Option<&Self>) -> Option<[Self; 2]> {
        let app = &source.or(destination)?.app;
        let end = |end: Option<&Self>| end.cloned().unwrap_or_else(|| Self::new(app, PARTITIONS));
        Some([end(source), end(destination)])
    }

    /// The partition of an instance. All engines of an app give an id the same one.
    pub(crate) fn of_instance(engine: &EngineName, instance: &str) -> Self {
        // The request for an activity that has outlived its run stays with its instance, which reports to it directly.
        let id = caller_in(engine, instance).unwrap_or(instance);
        let number = (xxh3_64(id.as_bytes()) % u64::from(PARTITIONS)) as u32;
        Self::new(engine.app(), number)
    }
}

/// The slot of a partition that has left the main store.
pub(crate) fn slot_of_partition(number: u32) -> u32 {
    SLOTS + number
}

/// A key in the partition of an instance whose row is small and seldom changes.
pub(crate) fn owner_key(keys: &Keys) -> Bytes {
    let partition = Partition::of_instance(&keys.engine, &keys.instance);
    OWNERS.key(&(keys.engine.clone(), slot_of_partition(partition.number)))
}

/// The instance of `engine` that has made the request with this [id](crate::tables::Caller::request_id).
fn caller_in<'a>(engine: &str, request_id: &'a str) -> Option<&'a str> {
    let rest = request_id.strip_prefix(engine)?.strip_prefix('/')?;
    let (rest, _number) = rest.rsplit_once('/')?;
    let (caller, _run) = rest.rsplit_once('/')?;
    // The caller's own id may look like that of a request.
    Some(caller_in(engine, caller).unwrap_or(caller))
}

/// Whose rows a range can have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// No partition's.
    Main,
    Partition(Partition),
    /// Those of the partitions of this app that are still in the main store.
    MainSlot(StorageName),
    App(StorageName),
    AllApps,
}

/// The beginning of a key of a table in [`TABLES`].
struct Head {
    layout: &'static Layout,
    /// The name with which the key begins, and the position after it.
    name: EngineName,
    end: usize,
}

fn layout_of(key: &[u8]) -> Option<&'static Layout> {
    let table = u16::from_be_bytes(*key.first_chunk()?);
    TABLES.iter().find(|layout| layout.table == table)
}

/// The text at position `at` of `key`, and the position after it.
fn text_at(key: &[u8], at: usize) -> Option<(String, usize)> {
    let text = String::read(&mut KeyReader::new(key.get(at..)?)).ok()?;
    // A zero takes two bytes.
    let zeros = text.matches('\0').count();
    let end = at + text.len() + zeros + TEXT_END.len();
    Some((text, end))
}

/// The number at position `at` of `key`, and the position after it.
fn number_at(key: &[u8], at: usize) -> Option<(u32, usize)> {
    let number = u32::from_be_bytes(*key.get(at..)?.first_chunk()?);
    Some((number, at + size_of::<u32>()))
}

impl Head {
    fn of(key: &[u8]) -> Option<Self> {
        let layout = layout_of(key)?;
        let (name, end) = text_at(key, TABLE_BYTES)?;
        Some(Self { layout, name: EngineName::from_text(name), end })
    }

    /// The partition of `key`, and the length of the prefix that decides it.
    fn partition(
        &self,
        key: &[u8],
        is_mapped: &impl Fn(&StorageName) -> bool,
    ) -> Option<(Partition, usize)> {
        let of_instance_at = |at| {
            let (instance, end) = text_at(key, at)?;
            Some((Partition::of_instance(&self.name, &instance), end))
        };
        let numbered = |number: u32, end| {
            (number < PARTITIONS).then(|| (Partition::new(self.name.app(), number), end))
        };

        let found = match self.layout.shape {
            Shape::Request => (partition_of_request(&self.name, is_mapped)?, self.end),
            Shape::Instance { skipped } => of_instance_at(self.end + skipped)?,
            Shape::Link => {
                let (number, end) = number_at(key, self.end)?;
                numbered(number, end)?
            }
            shape @ (Shape::Slot | Shape::SlotAndInstance { .. }) => {
                let (slot, end) = number_at(key, self.end)?;
                match (slot.checked_sub(SLOTS), shape) {
                    (Some(number), _) => numbered(number, end)?,
                    (None, Shape::SlotAndInstance { skipped }) => of_instance_at(end + skipped)?,
                    (None, _) => return None,
                }
            }
        };
        is_mapped(&found.0.app).then_some(found)
    }
}

/// The partition of the instance that has made a request. The name of its engine has a slash only if it has a namespace.
fn partition_of_request(
    request_id: &str,
    is_mapped: &impl Fn(&StorageName) -> bool,
) -> Option<Partition> {
    let ends = request_id.match_indices('/').take(2);
    let engines = Vec::from_iter(ends.map(|(end, _)| EngineName::from_text(&request_id[..end])));
    let engine = engines.iter().rfind(|engine| is_mapped(engine.app()))?;
    Some(Partition::of_instance(engine, request_id))
}

/// The partition of a key; `None` if it stays in the main store. `is_mapped` tells whether an app has a map.
pub(super) fn partition_of(
    key: &[u8],
    is_mapped: &impl Fn(&StorageName) -> bool,
) -> Option<Partition> {
    Some(Head::of(key)?.partition(key, is_mapped)?.0)
}

/// The same for a write. A range that is deleted must lie in one partition, or in none.
pub(super) fn scope_of_write(write: &Write, is_mapped: &impl Fn(&StorageName) -> bool) -> Scope {
    let partition = match write {
        Write::DeleteRange { range } => return scope_of(range, is_mapped),
        Write::PutStamped { prefix, value, .. } if is_notice(prefix) => {
            partition_of_notice(prefix, value).filter(|partition| is_mapped(&partition.app))
        }
        write => partition_of(write.start(), is_mapped),
    };
    partition.map_or(Scope::Main, Scope::Partition)
}

/// Only the value of a notice names its instance.
fn partition_of_notice(prefix: &[u8], value: &Bytes) -> Option<Partition> {
    let notice = NOTICES.decode(value.clone()).ok()?;
    Some(Partition::of_instance(&Head::of(prefix)?.name, &notice.instance))
}

fn is_notice(key: &[u8]) -> bool {
    key.starts_with(&NOTICES.number().to_be_bytes())
}

/// Whether the table of `key` has rows of partitions.
pub(super) fn is_partitioned(key: &[u8]) -> bool {
    layout_of(key).is_some()
}

/// Whose rows `range` can have. It must lie in one table.
pub(super) fn scope_of(range: &KeyRange, is_mapped: &impl Fn(&StorageName) -> bool) -> Scope {
    let start = &range.start;
    if !is_partitioned(start) {
        return Scope::Main;
    }
    // Whether all keys of the range begin with so many bytes of its start.
    let shares = |length: usize| match (&range.end, KeyRange::prefix(start.slice(..length)).end) {
        (Some(end), Some(limit)) => *end <= limit,
        (_, limit) => limit.is_none(),
    };

    let Some(head) = Head::of(start).filter(|head| shares(head.end)) else {
        return Scope::AllApps;
    };
    if let Some((partition, length)) = head.partition(start, is_mapped)
        && shares(length)
    {
        return Scope::Partition(partition);
    }
    let app = head.name.app();
    if !is_mapped(app) {
        return Scope::Main;
    }

    let number = number_at(start, head.end).filter(|(_, end)| shares(*end));
    match (head.layout.shape, number) {
        (Shape::SlotAndInstance { .. }, Some(_)) => Scope::MainSlot(app.clone()),
        (Shape::Slot | Shape::Link, Some(_)) | (Shape::Request, _) => Scope::Main,
        _ => Scope::App(app.clone()),
    }
}

/// The position of the slot in `key`, if it has one.
pub(super) fn slot_position(key: &[u8]) -> Option<usize> {
    let has_slot = matches!(layout_of(key)?.shape, Shape::Slot | Shape::SlotAndInstance { .. });
    if !has_slot {
        return None;
    }
    let (_, at) = text_at(key, TABLE_BYTES)?;
    number_at(key, at).map(|_| at)
}

/// The position of the stamp in `key`, if its table has stamps and the key reaches so far.
pub(super) fn stamp_position(key: &[u8]) -> Option<usize> {
    let layout = layout_of(key).filter(|layout| layout.is_stamped)?;
    let (_, at) = text_at(key, TABLE_BYTES)?;
    match layout.shape {
        Shape::Slot => Some(number_at(key, at)?.1),
        Shape::Link => {
            let (_, other_app) = number_at(key, at)?;
            let (_, other_number) = text_at(key, other_app)?;
            Some(number_at(key, other_number)?.1)
        }
        _ => Some(text_at(key, at)?.1),
    }
}

/// Ranges that have all rows of the partitions of `app`, and few others.
pub(super) fn ranges_of(app: &StorageName) -> Vec<KeyRange> {
    let mut ranges = Vec::new();
    for layout in TABLES {
        let of_code: &[u8] = if matches!(layout.shape, Shape::Request) { b"/" } else { &TEXT_END };
        let of_extensions: &[u8] = b":";
        for end in [of_code, of_extensions] {
            ranges.push(KeyRange::prefix(
                [&layout.table.to_be_bytes(), app.as_bytes(), end].concat(),
            ));
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        record::{Instance, PendingTimer},
        tables::{Caller, Message, unawaited_mark},
    };

    #[test]
    fn all_rows_of_an_instance_are_in_its_partition() {
        for engine in ["shop", "shop:sagas", "live/shop", "live/shop:sagas"] {
            for id in ["order-1", "a/b/c/d", "shop/a/b/1", "\0\u{1}x", ":"] {
                let keys = Keys::from_text(engine, id);
                let is_mapped = |app: &StorageName| app == keys.engine.app();
                let wanted = Scope::Partition(Partition::of_instance(&keys.engine, id));

                let record =
                    Instance { has_children: true, is_function: true, ..Instance::default() };
                let request_id = Caller::of(&keys, "run").request_id(3);
                let mut writes = keys.cleanup_writes(&record);
                writes.extend(keys.index_writes(None, Some(record.indexed())));
                writes.extend(keys.enqueue_writes(&Message::default()));
                writes.extend(
                    Keys::from_text(engine, &request_id).enqueue_writes(&Message::default()),
                );
                writes.push(keys.timer_write(PendingTimer { number: 1, due_us: u64::MAX }));
                writes.extend([keys.notice_write(), keys.no_offers_write()]);
                writes.push(Write::Delete { key: unawaited_mark(request_id) });

                let ranges = ranges_of(keys.engine.app());
                for write in writes {
                    assert_eq!(scope_of_write(&write, &is_mapped), wanted, "{write:?}");
                    assert_eq!(scope_of_write(&write, &|_| false), Scope::Main, "{write:?}");
                    assert!(ranges.iter().any(|range| range.contains(write.start())), "{write:?}");
                }
            }
        }
    }

    #[test]
    fn a_range_has_the_narrowest_scope() {
        let keys = Keys::from_text("shop", "order-1");
        let app = keys.engine.app();
        let engine = || keys.engine.clone();
        for (range, scope) in [
            (INSTANCES.range(&()), Scope::AllApps),
            (INSTANCES.range(&()).after(&keys.record), Scope::AllApps),
            (INSTANCES.range(&(engine(),)).after(&keys.record), Scope::App(app.clone())),
            (MARKS.range(&(engine(), keys.slot)).after(&keys.mark()), Scope::MainSlot(app.clone())),
            (NOTICES.range(&(engine(), keys.slot)), Scope::Main),
            (
                TIMERS.range(&(engine(), slot_of_partition(255))),
                Scope::Partition(Partition::new(app, 255)),
            ),
            (OUTBOX.range(&(app.clone(), PARTITIONS)), Scope::Main),
        ] {
            assert_eq!(scope_of(&range, &|_| true), scope, "{range:?}");
        }
    }
}
