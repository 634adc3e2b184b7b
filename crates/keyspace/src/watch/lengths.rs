//! The lengths of the watched prefixes, by table: a changed key is looked up only with those of its own table.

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
}

/// Sorted by table and length. A list, since every written key reads it, and it is short.
#[derive(Debug, Default)]
pub(super) struct Lengths(Vec<Length>);

impl Lengths {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn add(&mut self, prefix: &[u8]) {
        match self.find(prefix) {
            Ok(at) => self.0[at].prefixes += 1,
            Err(at) => {
                let length = Length { table: table_of(prefix), bytes: prefix.len(), prefixes: 1 };
                self.0.insert(at, length);
            }
        }
    }

    pub(super) fn remove(&mut self, prefix: &[u8]) {
        let Ok(at) = self.find(prefix) else { return };
        self.0[at].prefixes -= 1;
        if self.0[at].prefixes == 0 {
            self.0.remove(at);
        }
    }

    fn find(&self, prefix: &[u8]) -> Result<usize, usize> {
        let sought = (table_of(prefix), prefix.len());
        self.0.binary_search_by_key(&sought, |length| (length.table, length.bytes))
    }

    /// Visits each prefix of `key` that may be watched, `key` itself included.
    pub(super) fn for_each_prefix(&self, key: &[u8], mut visit: impl FnMut(&[u8])) {
        let table = table_of(key);
        let of_any_table = self.0.iter().take_while(|length| length.table.is_none());
        let first = self.0.partition_point(|length| length.table < table);
        let of_this_table =
            self.0[first..].iter().take_while(|length| table.is_some() && length.table == table);
        of_any_table.chain(of_this_table).for_each(|length| {
            if let Some(prefix) = key.get(..length.bytes) {
                visit(prefix);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::Lengths;
    use proptest::{collection::vec, prelude::*};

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
