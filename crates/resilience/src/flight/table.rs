//! The sharded table of single-flight loads: each shard has a lock, and each flight a slot in one.

use super::SingleFlightSettings;
use hashbrown::HashTable;
use outrigger_kernel::{BoxFuture, Mono, World};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::{Arc, OnceLock},
    task::Waker,
};

/// The number of shards, so that different keys rarely contend for a lock.
const SHARDS: usize = 32;

pub(super) struct Table<K, V> {
    pub(super) settings: SingleFlightSettings,
    pub(super) hasher: RandomState,
    /// The clock for callers that pass no time.
    pub(super) world: OnceLock<Arc<dyn World>>,
    pub(super) shards: [Mutex<Shard<K, V>>; SHARDS],
}

pub(super) struct Shard<K, V> {
    /// The slots of the flights that can be joined, by their keys.
    known: HashTable<usize>,
    /// The flights, each in its slot until its last waiter leaves.
    flights: Vec<Flight<K, V>>,
    /// The free slots.
    free: Vec<usize>,
}

pub(super) struct Flight<K, V> {
    key: K,
    hash: u64,
    /// `None` until the load turns out not to be ready at once.
    pub(super) started: Option<Mono>,
    pub(super) load: Load<V>,
    /// The number of waiters, polled or not.
    pub(super) waiting: usize,
    /// The number that the next waiter gets.
    next: u64,
    /// The number of the waiter that polls the load.
    pub(super) driver: Option<u64>,
    /// The wakers of the other waiters that were polled.
    pub(super) others: BTreeMap<u64, Waker>,
}

pub(super) enum Load<V> {
    Waiting(BoxFuture<'static, V>),
    /// The driver is polling the load.
    Taken,
    /// The result, cloned under its own lock since it may be large.
    Done(Arc<Mutex<V>>),
    Lost,
}

/// The shard of a hash, from its middle bits: the hash table in the shard uses the lowest and highest.
pub(super) fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

impl<K, V> Table<K, V> {
    pub(super) fn new(settings: SingleFlightSettings) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { settings, hasher: RandomState::new(), world: OnceLock::new(), shards }
    }

    pub(super) fn hash(&self, key: &K) -> u64
    where
        K: Hash,
    {
        self.hasher.hash_one(key)
    }

    /// The current time; zero if there is no clock.
    pub(super) fn now(&self) -> Mono {
        self.world.get().map_or(Mono(0), |world| world.mono())
    }

    pub(super) fn shard(&self, at: usize) -> MutexGuard<'_, Shard<K, V>> {
        self.shards[at % SHARDS].lock()
    }
}

impl<K, V> Default for Shard<K, V> {
    fn default() -> Self {
        Self { known: HashTable::new(), flights: Vec::new(), free: Vec::new() }
    }
}

impl<K, V> Shard<K, V> {
    pub(super) fn flight(&mut self, at: usize) -> Option<&mut Flight<K, V>> {
        self.flights.get_mut(at)
    }

    /// How many flights can be joined.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// Closes a flight to new waiters. A newer flight with the same key stays open.
    fn close(&mut self, at: usize) {
        let hash = self.flights[at].hash;
        if let Ok(known) = self.known.find_entry(hash, |known| *known == at) {
            known.remove();
        }
    }

    /// Frees the slot of a flight without waiters. The caller drops the load outside the lock, since that may run any
    /// code.
    pub(super) fn clear(&mut self, at: usize) -> Load<V> {
        self.close(at);
        self.free.push(at);
        std::mem::replace(&mut self.flights[at].load, Load::Taken)
    }

    /// Ends a flight and returns the wakers of its other waiters.
    pub(super) fn end(&mut self, at: usize, load: Load<V>) -> BTreeMap<u64, Waker> {
        self.close(at);
        self.flights[at].load = load;
        std::mem::take(&mut self.flights[at].others)
    }
}

impl<K: Eq, V> Shard<K, V> {
    /// The slot of a key's flight, if it can be joined.
    pub(super) fn find(&self, hash: u64, key: &K) -> Option<usize> {
        self.known.find(hash, |at| self.flights[*at].key == *key).copied()
    }

    /// Closes the flight of a key to new waiters.
    pub(super) fn forget(&mut self, hash: u64, key: &K) {
        if let Some(at) = self.find(hash, key) {
            self.close(at);
        }
    }

    /// Begins a flight for a key that has no open flight, and returns its slot.
    pub(super) fn begin(
        &mut self,
        (hash, key): (u64, K),
        started: Option<Mono>,
        load: Load<V>,
    ) -> usize {
        let at = self.free.pop().unwrap_or(self.flights.len());
        if let Some(flight) = self.flights.get_mut(at) {
            // `others` is empty already. Writing the whole struct would add a tenth to the cost of a flight.
            flight.key = key;
            flight.hash = hash;
            flight.started = started;
            flight.load = load;
            flight.waiting = 1;
            flight.next = 1;
            flight.driver = None;
        } else {
            let others = BTreeMap::new();
            let waiting = 1;
            let next = 1;
            let driver = None;
            self.flights.push(Flight { key, hash, started, load, waiting, next, driver, others });
        }

        let Self { known, flights, .. } = self;
        known.insert_unique(hash, at, |at| flights[*at].hash);
        at
    }
}

impl<K, V> Flight<K, V> {
    /// Adds a waiter and returns its number.
    pub(super) fn enter(&mut self) -> u64 {
        self.waiting += 1;
        self.next += 1;
        self.next - 1
    }

    /// Whether this waiter is the driver, which it becomes if there is none. Otherwise stores its waker.
    pub(super) fn drives(&mut self, number: u64, waker: &Waker) -> bool {
        if *self.driver.get_or_insert(number) == number {
            self.others.remove(&number);
            return true;
        }
        self.others.entry(number).or_insert_with(|| waker.clone()).clone_from(waker);
        false
    }
}
