//! The [`Map`] of an app, which says where each partition is, and the steps from one map to the next.
//!
//! ```text
//!   settled --begin--> copying --freeze--> frozen --switch--> settled, with a store to sweep
//!      ^                 |   ^               |
//!      '-----cancel------'   '-----thaw------'
//! ```

use outrigger_work::planted::Bug;
use std::cmp::Reverse;

/// The number of an app's partitions. It decides where rows are, so it must never change.
pub(crate) const PARTITIONS: u32 = 256;
/// The number of the main store. Partitions begin there, and never return.
pub(super) const MAIN: u32 = 0;

/// Where the partitions of an app are.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Map {
    /// Tells the stores of this app from those of an app with its name in another system.
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    /// Grows with each change. It is 0 until the map is decided.
    #[prost(uint64, tag = "2")]
    pub(super) version: u64,
    /// The stores apart from the main one.
    #[prost(message, repeated, tag = "3")]
    pub(super) stores: Vec<Store>,
    /// For each partition, the number of its store.
    #[prost(uint32, repeated, tag = "4")]
    pub(super) placements: Vec<u32>,
    /// For each partition, how often it has moved.
    #[prost(uint32, repeated, tag = "5")]
    pub(super) generations: Vec<u32>,
    /// Whether no process can commit any longer in the belief that the app has no map.
    #[prost(bool, tag = "6")]
    pub(super) is_announced: bool,
    #[prost(message, optional, tag = "7")]
    pub(super) transfer: Option<Transfer>,
    /// The stores that may have rows of partitions which are elsewhere.
    #[prost(uint32, repeated, tag = "8")]
    pub(super) unswept: Vec<u32>,
    /// The number of the store that was added last. None is used twice.
    #[prost(uint32, tag = "9")]
    pub(super) last_number: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Store {
    #[prost(uint32, tag = "1")]
    pub(super) number: u32,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    /// Whether it is to give up all its partitions, and then leave the map.
    #[prost(bool, tag = "3")]
    pub(super) is_draining: bool,
}

/// The move of some partitions from one store to another.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Transfer {
    /// The version of the map that began it.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(uint32, tag = "2")]
    pub(super) from: u32,
    #[prost(uint32, tag = "3")]
    pub(super) to: u32,
    #[prost(uint32, repeated, tag = "4")]
    pub(super) partitions: Vec<u32>,
    /// Whether they can be neither read nor written, so that the last changes can be copied.
    #[prost(bool, tag = "5")]
    pub(super) is_frozen: bool,
}

impl Map {
    /// A map that is not decided yet, with all partitions in the main store.
    pub(super) fn new(id: u64) -> Self {
        let placements = vec![MAIN; PARTITIONS as usize];
        let generations = vec![0; PARTITIONS as usize];
        Self { id, placements, generations, ..Self::default() }
    }

    /// Whether a stored map has an entry for each partition.
    pub(super) fn is_whole(&self) -> bool {
        [&self.placements, &self.generations].iter().all(|list| list.len() == PARTITIONS as usize)
    }

    /// The number of the store that has `partition`.
    pub(super) fn store_of(&self, partition: u32) -> u32 {
        self.placements[partition as usize]
    }

    pub(super) fn generation_of(&self, partition: u32) -> u32 {
        self.generations[partition as usize]
    }

    pub(super) fn store(&self, number: u32) -> Option<&Store> {
        self.stores.iter().find(|store| store.number == number)
    }

    /// The name of the store `number`; empty for the main store.
    pub(super) fn name_of(&self, number: u32) -> &str {
        self.store(number).map_or("", |store| &store.name)
    }

    pub(super) fn store_named(&self, name: &str) -> Option<&Store> {
        self.stores.iter().find(|store| store.name == name)
    }

    pub(super) fn partitions_in(&self, store: u32) -> Vec<u32> {
        (0..PARTITIONS).filter(|partition| self.store_of(*partition) == store).collect()
    }

    /// The transfer that includes `partition`.
    pub(super) fn transfer_of(&self, partition: u32) -> Option<&Transfer> {
        self.transfer.as_ref().filter(|transfer| transfer.partitions.contains(&partition))
    }

    /// Whether `store`, with this map as its guard, takes the reads and commits of `partition`.
    pub(super) fn serves(&self, store: u32, partition: u32) -> bool {
        let is_frozen = || self.transfer_of(partition).is_some_and(|transfer| transfer.is_frozen);
        self.store_of(partition) == store && (!is_frozen() || Bug::SwitchWithoutFreeze.is_planted())
    }

    /// The next version, as `change` makes it.
    pub(super) fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = Self { version: self.version + 1, ..self.clone() };
        change(&mut next);
        next
    }

    pub(super) fn add_store(&mut self, name: &str) {
        self.last_number += 1;
        let number = self.last_number;
        self.stores.push(Store { number, name: name.to_owned(), is_draining: false });
        // It may have been drained while it was down.
        self.needs_sweep(number);
    }

    pub(super) fn remove_store(&mut self, number: u32) {
        self.stores.retain(|store| store.number != number);
        self.unswept.retain(|store| *store != number);
    }

    pub(super) fn set_frozen(&mut self, is_frozen: bool) {
        if let Some(transfer) = &mut self.transfer {
            transfer.is_frozen = is_frozen;
        }
    }

    /// Ends the transfer with its partitions in its target.
    pub(super) fn switch(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        for partition in transfer.partitions {
            self.placements[partition as usize] = transfer.to;
            self.generations[partition as usize] += 1;
        }
        self.needs_sweep(transfer.from);
    }

    /// Ends the transfer with its partitions where they were.
    pub(super) fn cancel(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        self.needs_sweep(transfer.from);
        self.needs_sweep(transfer.to);
    }

    fn needs_sweep(&mut self, store: u32) {
        if !self.unswept.contains(&store) {
            self.unswept.push(store);
        }
    }

    /// The share of each store. Those that are to be emptied come first.
    pub(super) fn shares(&self) -> Vec<Share> {
        let share = |store| Share { store, held: self.partitions_in(store).len(), wanted: 0 };
        let (draining, staying): (Vec<_>, Vec<_>) =
            self.stores.iter().partition(|store| store.is_draining);
        let mut staying = Vec::from_iter(staying.iter().map(|store| share(store.number)));

        // The remainder goes to the fullest stores, so that the fewest partitions move.
        staying.sort_by_key(|share| Reverse(share.held));
        let count = staying.len();
        for (rank, share) in staying.iter_mut().enumerate() {
            let all = PARTITIONS as usize;
            share.wanted = all / count + usize::from(rank < all % count);
        }

        let mut shares = vec![share(MAIN)];
        shares.extend(draining.iter().map(|store| share(store.number)));
        shares.extend(staying);
        shares
    }

    /// The transfer that brings the map closer to an even one; `None` if it is even.
    pub(super) fn next_transfer(&self) -> Option<Transfer> {
        let shares = self.shares();
        let source = shares.iter().find(|share| share.held > share.wanted)?;
        let target = shares.iter().find(|share| share.held < share.wanted)?;

        let mut partitions = self.partitions_in(source.store);
        // A partition can move only so often, so they take turns.
        partitions.sort_by_key(|partition| self.generation_of(*partition));
        partitions.truncate((source.held - source.wanted).min(target.wanted - target.held));
        let id = self.version + 1;
        Some(Transfer { id, from: source.store, to: target.store, partitions, is_frozen: false })
    }
}

/// How many partitions a store has, and is to have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) store: u32,
    pub(super) held: usize,
    pub(super) wanted: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes all transfers, and returns how many partitions have moved.
    fn settle(map: &mut Map) -> usize {
        let mut moved = 0;
        while let Some(transfer) = map.next_transfer() {
            moved += transfer.partitions.len();
            map.transfer = Some(transfer);
            map.switch();
        }
        moved
    }

    fn counts(map: &Map) -> Vec<usize> {
        map.stores.iter().map(|store| map.partitions_in(store.number).len()).collect()
    }

    #[test]
    fn stores_get_even_shares_by_the_fewest_moves() {
        let mut map = Map::new(1);
        map.add_store("a");
        assert_eq!((settle(&mut map), counts(&map)), (256, vec![256]));

        ["b", "c", "d"].into_iter().for_each(|name| map.add_store(name));
        assert_eq!((settle(&mut map), counts(&map)), (192, vec![64; 4]));

        map.stores[1].is_draining = true;
        assert_eq!((settle(&mut map), counts(&map)), (64, vec![86, 0, 85, 85]));
    }

    #[test]
    fn a_frozen_partition_is_served_by_no_store() {
        let mut map = Map::new(1);
        map.add_store("a");
        map.transfer = map.next_transfer();
        assert_eq!([map.serves(MAIN, 7), map.serves(1, 7)], [true, false]);
        map.set_frozen(true);
        assert_eq!([map.serves(MAIN, 7), map.serves(1, 7)], [false, false]);
        map.switch();
        assert_eq!([map.serves(MAIN, 7), map.serves(1, 7)], [false, true]);
    }
}
