//! Dapr's partitioner, so that messages of one key stay in order when
//! both runtimes publish.

use krafka::{PartitionId, producer::Partitioner};
use std::sync::atomic::{AtomicUsize, Ordering};

/// By the key's hash; round robin for messages without a key.
#[derive(Debug, Default)]
pub(super) struct ByKey {
    next: AtomicUsize,
}

impl Partitioner for ByKey {
    fn partition(&self, _topic: &str, key: Option<&[u8]>, count: usize) -> PartitionId {
        let count = PartitionId::try_from(count).unwrap_or(PartitionId::MAX).max(1);
        match key {
            Some(key) => (hash(key).cast_signed() % count).abs(),
            None => {
                let next = self.next.fetch_add(1, Ordering::Relaxed);
                PartitionId::try_from(next % count.unsigned_abs() as usize).unwrap_or_default()
            }
        }
    }
}

/// FNV-1a.
fn hash(key: &[u8]) -> u32 {
    key.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::{ByKey, hash};
    use krafka::producer::Partitioner;

    #[test]
    fn a_key_has_the_same_partition_as_in_dapr() {
        // Test vectors of the algorithm's authors.
        assert_eq!(hash(b""), 0x811c_9dc5);
        assert_eq!(hash(b"a"), 0xe40c_292c);
        assert_eq!(hash(b"foobar"), 0xbf9c_f968);
        // Both hashes are negative as signed numbers: the remainder is taken first, and its sign dropped.
        let partitioner = ByKey::default();
        assert_eq!(partitioner.partition("t", Some(b"a"), 7), 468_965_076 % 7);
        assert_eq!(partitioner.partition("t", Some(b"foobar"), 7), 1_080_231_576 % 7);
    }

    #[test]
    fn messages_without_a_key_are_spread_round_robin() {
        let partitioner = ByKey::default();
        let turns: Vec<i32> = (0..5).map(|_| partitioner.partition("t", None, 3)).collect();
        assert_eq!(turns, [0, 1, 2, 0, 1]);
    }
}
