//! The keys of one instance in all tables, and the writes that change them.

use super::{
    BY_STATUS, BY_TIME, DISCARDED, Due, EARLIER_CHILDREN, HISTORY, INBOX, INSTANCES, Listed, MARKS,
    MEMOS, Mark, Message, NOTICES, Notice, OFFERS, Offered, STARTS, TIMERS, Timer, WITHHELD, put,
    search::{FAILURES, Failed, TERMS},
    slot_of,
};
use crate::{
    index::{Indexed, Terms},
    names::EngineName,
    record::{Instance, Lane, PURGE_TIMER, PendingTimer, START_TIMER},
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyPart, KeyRange, KeyTuple, Record, Table, Write};
use std::time::Duration;

/// How long a failure counts as recent.
const RECENT: Duration = Duration::from_secs(60 * 60);
/// How long the object of a retried instance stays. Older backups point to it, and only they still have its key.
const KEPT_FOR_BACKUPS: Duration = Duration::from_hours(35 * 24);

/// The bytes of a key for the number of its table, and for the ends of two names.
const RECORD_KEY_OVERHEAD: usize = 6;

/// The keys of one instance.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(crate) engine: EngineName,
    pub(crate) instance: String,
    pub(crate) slot: u32,
    /// The key of the instance's record.
    pub(crate) record: Bytes,
    /// Where the instance begins in that key.
    instance_at: usize,
}

impl Keys {
    pub(crate) fn new(engine: &EngineName, instance: &str) -> Self {
        Self::owning(engine.clone(), instance.to_owned())
    }

    /// The same for the name of an engine from a record or an event.
    pub(crate) fn from_text(engine: &str, instance: &str) -> Self {
        Self::owning(EngineName::from_text(engine), instance.to_owned())
    }

    fn owning(engine: EngineName, instance: String) -> Self {
        let mut record = Vec::with_capacity(engine.len() + instance.len() + RECORD_KEY_OVERHEAD);
        record.extend_from_slice(&INSTANCES.number().to_be_bytes());
        engine.write(&mut record);
        let instance_at = record.len();
        instance.write(&mut record);
        Self { slot: slot_of(&instance), record: record.into(), instance_at, engine, instance }
    }

    /// The key in `table` that consists of the engine, the numbers `between`, the instance and the numbers `after`.
    ///
    /// It takes the names from the key of the record, which saves cloning and escaping them for each key of each turn.
    fn key<K: KeyTuple, V: Record>(
        &self,
        table: &Table<K, V>,
        between: &impl KeyTuple,
        after: &impl KeyTuple,
    ) -> Bytes {
        let (engine, instance) = self.record.split_at(self.instance_at);
        let mut key =
            Vec::with_capacity(self.record.len() + size_of_val(between) + size_of_val(after));
        key.extend_from_slice(&table.number().to_be_bytes());
        key.extend_from_slice(&engine[size_of::<u16>()..]);
        between.write(&mut key);
        key.extend_from_slice(instance);
        after.write(&mut key);
        key.into()
    }

    pub(crate) fn pair(&self) -> (EngineName, String) {
        (self.engine.clone(), self.instance.clone())
    }

    pub(crate) fn start(&self) -> Bytes {
        self.key(&STARTS, &(), &())
    }

    pub(crate) fn history(&self) -> KeyRange {
        KeyRange::prefix(self.key(&HISTORY, &(), &()))
    }

    pub(crate) fn batch(&self, first: u32) -> Bytes {
        self.key(&HISTORY, &(), &(first,))
    }

    pub(crate) fn inbox(&self) -> KeyRange {
        INBOX.range(&self.pair())
    }

    pub(crate) fn mark(&self) -> Bytes {
        self.key(&MARKS, &(self.slot,), &())
    }

    pub(crate) fn timer(&self, timer: PendingTimer) -> Bytes {
        let instance = self.instance.clone();
        TIMERS.key(&(self.engine.clone(), self.slot, timer.due_us, instance, timer.number))
    }

    /// The instance's key in the status index for this status.
    pub(crate) fn index_key(&self, status: u32) -> Bytes {
        self.key(&BY_STATUS, &(status,), &())
    }

    /// The writes that add the instance to the indexes, move it there, or remove it.
    pub(crate) fn index_writes(&self, before: Option<Indexed>, now: Option<Indexed>) -> Vec<Write> {
        let mut writes = Vec::new();
        self.add_index_writes(before.as_ref(), now.as_ref(), &mut writes);
        writes
    }

    /// Appends [`Keys::index_writes`] to `writes`.
    pub(crate) fn add_index_writes(
        &self,
        before: Option<&Indexed>,
        now: Option<&Indexed>,
        writes: &mut Vec<Write>,
    ) {
        let none = Terms::default();
        let [old, new] =
            [before, now].map(|indexed| indexed.map_or(&none, |indexed| &indexed.terms));
        writes.extend(old.writes_to(new, self));
        writes.extend(self.listing_writes(before, now));
    }

    /// The part of [`Keys::index_writes`] for the indexes by status and by time.
    pub(crate) fn listing_writes(
        &self,
        before: Option<&Indexed>,
        now: Option<&Indexed>,
    ) -> Vec<Write> {
        let mut writes = Vec::new();
        let place = |indexed: &Indexed| (indexed.created_us, indexed.status);
        if before.map(place) == now.map(place) {
            return writes;
        }
        let status = |indexed: Option<&Indexed>| indexed?.status;
        let removed = status(before).filter(|before| Some(*before) != status(now));
        writes.extend(removed.map(|status| Write::Delete { key: self.index_key(status) }));
        if let Some((created_us, Some(status))) = now.map(place) {
            writes.push(put(self.index_key(status), &Listed { created_us }));
        }

        let [before, now] = [before, now].map(|indexed| Some(indexed?.created_us));
        if before != now {
            let key = |us: u64| self.key(&BY_TIME, &(us,), &());
            writes.extend(before.map(|us| Write::Delete { key: key(us) }));
            writes.extend(now.map(|us| put(key(us), &Mark {})));
        }
        writes
    }

    /// The write that tells the other processes about the offers of `record`.
    pub(crate) fn offers_write(&self, record: &Instance) -> Write {
        match record.offers.len() {
            0 => self.no_offers_write(),
            count => put(
                OFFERS.key(&self.pair()),
                &Offered { is_stalled: record.is_stalled && count == 1 },
            ),
        }
    }

    /// The write that offers a requested activity, which has no record, to the other processes.
    pub(crate) fn request_offer_write(&self) -> Write {
        put(OFFERS.key(&self.pair()), &Offered { is_stalled: false })
    }

    /// The write that tells the other processes that nothing is offered any longer.
    pub(crate) fn no_offers_write(&self) -> Write {
        Write::Delete { key: OFFERS.key(&self.pair()) }
    }

    /// The write that sets a timer.
    pub(crate) fn timer_write(&self, timer: PendingTimer) -> Write {
        let kind = match timer.number {
            START_TIMER => Due::Start,
            PURGE_TIMER => Due::Purge,
            _ => Due::Timer,
        };
        put(self.timer(timer), &Timer { kind: kind.into() })
    }

    /// The writes that delete all that belongs to `record`, apart from the record itself, its index rows and its inbox.
    pub(crate) fn cleanup_writes(&self, record: &Instance) -> Vec<Write> {
        let timers = record.timers.iter().map(|timer| self.timer(*timer));
        let mut writes = Vec::from_iter(timers.map(|key| Write::Delete { key }));
        writes.push(Write::Delete { key: self.start() });
        if let Some(origin) = record.origin(&self.engine) {
            writes.push(Write::Delete { key: origin.key() });
        }
        writes.extend(self.discard_write(record));

        if record.has_children {
            writes.push(Write::DeleteRange { range: EARLIER_CHILDREN.range(&self.pair()) });
        }
        // A function may have got a signal before its first turn.
        if record.is_function || record.takes_signals {
            writes.push(Write::DeleteRange { range: MEMOS.range(&self.pair()) });
        }
        if record.is_stopped() {
            writes.push(Write::DeleteRange { range: WITHHELD.range(&self.pair()) });
        }
        writes.push(Write::DeleteRange { range: self.history() });
        writes
    }

    /// The write that marks the instance as needing an owner.
    pub(crate) fn mark_write(&self) -> Write {
        self.mark_write_in(Lane::default())
    }

    /// The same with the instance's lane, by which a new owner decides which instances to wake first.
    pub(crate) fn mark_write_in(&self, lane: Lane) -> Write {
        put(self.mark(), &lane)
    }

    /// The writes that append a message to the inbox and mark the instance.
    pub(crate) fn enqueue_writes(&self, message: &Message) -> [Write; 2] {
        self.enqueue_writes_in(Lane::default(), message)
    }

    /// The same for an instance whose lane is known.
    pub(crate) fn enqueue_writes_in(&self, lane: Lane, message: &Message) -> [Write; 2] {
        let value = message.encode_record();
        let prefix = INBOX.start_with(&self.pair());
        let sent = Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None };
        [sent, self.mark_write_in(lane)]
    }

    /// The write that tells the slot's owner to wake the instance.
    pub(crate) fn notice_write(&self) -> Write {
        let value = Notice { instance: self.instance.clone() }.encode_record();
        let prefix = NOTICES.start_with(&(self.engine.clone(), self.slot));
        Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None }
    }

    /// The write that has the object of `record` deleted, if it has one. It goes with the deletion of its history.
    pub(crate) fn discard_write(&self, record: &Instance) -> Option<Write> {
        self.discard_write_at(record, Wall(0))
    }

    /// The same for a history that has just moved back to the store.
    pub(crate) fn later_discard_write(&self, record: &Instance) -> Option<Write> {
        self.discard_write_at(record, Wall(record.updated_us / 1_000).plus(KEPT_FOR_BACKUPS))
    }

    fn discard_write_at(&self, record: &Instance, time: Wall) -> Option<Write> {
        let object = record.archived.as_ref()?.object.clone();
        Some(put(DISCARDED.key(&(self.engine.app().clone(), time.0, object)), &Mark {}))
    }
}

impl Terms {
    /// The writes that replace the rows `self` of an instance by the rows `new`.
    pub(crate) fn writes_to(&self, new: &Self, keys: &Keys) -> Vec<Write> {
        let key = |term: u64, at_us: u64| keys.key(&TERMS, &(term, at_us), &());
        let deleted =
            self.without(new).map(|term| Write::Delete { key: key(term, self.created_us) });
        let added = new.without(self).map(|term| put(key(term, new.created_us), &Mark {}));
        let mut writes = Vec::from_iter(deleted.chain(added));
        if self.failure != new.failure {
            let key = |at_us| FAILURES.key(&(keys.engine.clone(), at_us, keys.instance.clone()));
            writes.extend(self.failure.map(|(at_us, _)| Write::Delete { key: key(at_us) }));
            writes.extend(new.failure.map(|(at_us, cause)| Write::Put {
                key: key(at_us),
                value: Failed { cause: cause.0 }.encode_record(),
                expires_at: Some(Wall(at_us / 1_000).plus(RECENT)),
            }));
        }
        writes
    }
}

#[cfg(test)]
#[test]
fn keys_are_those_of_their_tables() {
    for name in ["shop", "live/shop:saga", "", "a\0b"] {
        for id in ["order-1", "", "\0", "\0\u{1}\u{fc}\0"] {
            let keys = Keys::from_text(name, id);
            let engine = || EngineName::from_text(name);
            let id = || id.to_owned();
            assert_eq!(keys.record, INSTANCES.key(&(engine(), id())));
            assert_eq!(keys.start(), STARTS.key(&(engine(), id())));
            assert_eq!(keys.history(), HISTORY.range(&(engine(), id())));
            assert_eq!(keys.batch(7), HISTORY.key(&(engine(), id(), 7)));
            assert_eq!(keys.mark(), MARKS.key(&(engine(), keys.slot, id())));

            let record = Instance { created_us: 9, ..Instance::default() };
            let indexed = record.indexed();
            let terms = Vec::from_iter(indexed.terms.without(&Terms::default()));
            let mut rows =
                Vec::from_iter(terms.into_iter().map(|term| TERMS.key(&(engine(), term, 9, id()))));
            rows.push(BY_STATUS.key(&(engine(), indexed.status.unwrap(), id())));
            rows.push(BY_TIME.key(&(engine(), 9, id())));
            let deletions = Vec::from_iter(rows.into_iter().map(|key| Write::Delete { key }));
            assert_eq!(keys.index_writes(Some(indexed), None), deletions);
        }
    }
}
