//! The lengths of the watched prefixes, by table: a changed key is looked up only with those of its own table.

use crate::byte_set::ByteSet;

/// The first two bytes of a key. A shorter prefix has none, and can match keys of several tables.
type TableNumber = Option<u16>;

fn table_of(key: &[u8]) -> TableNumber {
    key.first_chunk().copied().map(u16::from_be_bytes)
}

#[derive(Debug)]
struct Length {
    table: TableNumber,
    bytes: usize,
    /// How many prefixes of the table have this length.
    prefixes: usize,
    /// The last byte of each of them, and of those that have been removed.
    last_bytes: ByteSet,
}

impl Length {
    /// The prefix of `key` with this length, unless it is certainly not watched.
    fn candidate<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let prefix = key.get(..self.bytes)?;
        prefix.last().is_none_or(|last| self.last_bytes.contains(*last)).then_some(prefix)
    }
}

#[derive(Debug, Default)]
pub(super) struct Lengths {
    /// Sorted by table and length. A list, since every written key reads it, and it is short.
    all: Vec<Length>,
    /// The [`digest`] of each table that is or has been in the list. Most written keys are of other tables.
    tables: ByteSet,
}

/// One byte for a table. If two tables have the same, a key is only searched for in vain.
fn digest(table: u16) -> u8 {
    let [block, number] = table.to_be_bytes();
    block.rotate_left(4) ^ number
}

impl Lengths {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn add(&mut self, prefix: &[u8]) {
        let at = self.find(prefix).unwrap_or_else(|at| {
            let table = table_of(prefix);
            let last_bytes = ByteSet::default();
            self.all.insert(at, Length { table, bytes: prefix.len(), prefixes: 0, last_bytes });
            at
        });
        if let Some(table) = table_of(prefix) {
            self.tables.insert(digest(table));
        }
        let length = &mut self.all[at];
        length.prefixes += 1;
        if let Some(last) = prefix.last() {
            length.last_bytes.insert(*last);
        }
    }

    pub(super) fn remove(&mut self, prefix: &[u8]) {
        let Ok(at) = self.find(prefix) else { return };
        self.all[at].prefixes -= 1;
        if self.all[at].prefixes == 0 {
            self.all.remove(at);
        }
    }

    fn find(&self, prefix: &[u8]) -> Result<usize, usize> {
        let sought = (table_of(prefix), prefix.len());
        self.all.binary_search_by_key(&sought, |length| (length.table, length.bytes))
    }

    /// Visits each prefix of `key` that may be watched, `key` itself included.
    pub(super) fn for_each_prefix(&self, key: &[u8], mut visit: impl FnMut(&[u8])) {
        let mut visit_table = |first: usize, table: TableNumber| {
            for length in self.all[first..].iter().take_while(|length| length.table == table) {
                if let Some(prefix) = length.candidate(key) {
                    visit(prefix);
                }
            }
        };
        visit_table(0, None);
        let table = table_of(key);
        if table.is_some_and(|table| self.tables.contains(digest(table))) {
            visit_table(self.all.partition_point(|length| length.table < table), table);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Lengths;
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn a_prefix_with_another_last_byte_is_not_visited() {
        let mut lengths = Lengths::default();
        lengths.add(b"abc");
        lengths.add(b"abde");
        let mut visited = Vec::new();
        lengths.for_each_prefix(b"abcd", |prefix| visited.push(prefix.to_vec()));
        assert_eq!(visited, [b"abc"]);
    }

    proptest! {
        #[test]
        fn each_watched_prefix_of_a_key_is_visited_once(
            watched in vec(vec(0..2_u8, 0..5), 0..12),
            removed in vec(vec(0..2_u8, 0..5), 0..12),
            key in vec(0..2_u8, 0..5),
        ) {
            let mut lengths = Lengths::default();
            watched.iter().chain(&removed).for_each(|prefix| lengths.add(prefix));
            removed.iter().for_each(|prefix| lengths.remove(prefix));

            let mut visited = Vec::new();
            lengths.for_each_prefix(&key, |prefix| visited.push(prefix.to_vec()));
            for prefix in watched.iter().filter(|prefix| key.starts_with(prefix)) {
                prop_assert_eq!(visited.iter().filter(|seen| *seen == prefix).count(), 1);
            }
            watched.iter().for_each(|prefix| lengths.remove(prefix));
            prop_assert_eq!(lengths.len(), 0);
        }
    }
}
