//! Dapr's partitioner, so that messages of one key stay in order when
//! both runtimes publish.

use super::offsets::PartitionId;
use rdkafka::producer::Partitioner;
use std::sync::atomic::{AtomicU32, Ordering};

/// By the key's hash; round robin over the partitions that have a leader for messages without a key.
#[derive(Debug, Default)]
pub(super) struct ByKey {
    next: AtomicU32,
}

impl Partitioner for ByKey {
    fn partition(
        &self,
        _topic: &str,
        key: Option<&[u8]>,
        count: PartitionId,
        has_leader: impl Fn(PartitionId) -> bool,
    ) -> PartitionId {
        let count = count.max(1);
        let next =
            || (self.next.fetch_add(1, Ordering::Relaxed) % count.unsigned_abs()).cast_signed();
        match key {
            Some(key) => (hash(key).cast_signed() % count).abs(),
            None => (0..count)
                .map(|_| next())
                .find(|partition| has_leader(*partition))
                .unwrap_or_else(next),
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
    use rdkafka::producer::Partitioner;

    #[test]
    fn a_key_has_the_same_partition_as_in_dapr() {
        // Test vectors of the algorithm's authors.
        assert_eq!(hash(b""), 0x811c_9dc5);
        assert_eq!(hash(b"a"), 0xe40c_292c);
        assert_eq!(hash(b"foobar"), 0xbf9c_f968);
        // Both hashes are negative as signed numbers: the remainder is taken first, and its sign dropped.
        let partitioner = ByKey::default();
        assert_eq!(partitioner.partition("t", Some(b"a"), 7, |_| false), 468_965_076 % 7);
        assert_eq!(partitioner.partition("t", Some(b"foobar"), 7, |_| false), 1_080_231_576 % 7);
    }

    #[test]
    fn messages_without_a_key_are_spread_round_robin() {
        let partitioner = ByKey::default();
        let turns: Vec<i32> =
            (0..5).map(|_| partitioner.partition("t", None, 4, |one| one != 2)).collect();
        assert_eq!(turns, [0, 1, 3, 0, 1]);
    }
}
