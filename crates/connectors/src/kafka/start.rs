//! Where a group begins to read a partition for which it has no offset.
//!
//! `initialOffset: newest` is about the messages that are older than the group. A partition that was added later has none of
//! those, so it is read from its beginning. Kafka does not record when a group or a partition was created, but partitions are
//! numbered in order. So members commit an offset for every partition up to the highest that they know, and:
//!
//! | the group has offsets | a partition without one | begins |
//! |---|---|---|
//! | for no partition of the topic | is older than the group | as `initialOffset` says |
//! | for a higher partition | was never read by a client that commits only what it has read | as `initialOffset` says |
//! | for lower partitions only | was added | at its beginning |
//!
//! An offset of [an earlier topic](super::origin) of the same name shows that the group is older than all partitions. Those with
//! such an offset, or with none, are read from their beginning.

use super::{client::code_of, native, offsets::PartitionId, origin::Origin};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext},
    error::RDKafkaErrorCode as Code,
};
use std::{collections::BTreeMap, time::Duration};

/// Timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Offsets = BTreeMap<PartitionId, i64>;

/// The present ends of the partitions that are older than the group, if it `skips` their messages. A member asks before it
/// joins: whichever member's answer is committed, it is from before the first of them was ready.
pub(super) fn ends(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    count: PartitionId,
    origin: &Origin,
    skips: bool,
) -> Result<Offsets, Code> {
    let (committed, disowned) = stored(consumer, topic, count, origin)?;
    if !skips || !disowned.is_empty() {
        return Ok(Offsets::new());
    }
    look_up(consumer, topic, older_than_group(&committed, count), Offset::End)
}

/// The offsets that the group has for the first `count` partitions, and those partitions whose offsets `origin` disowns.
pub(super) fn stored(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    count: PartitionId,
    origin: &Origin,
) -> Result<(Offsets, Vec<PartitionId>), Code> {
    let list = committed(consumer, topic, count)?;
    let labelled = list.elements().into_iter().zip(native::offset_labels(&list));
    let disowned = labelled.filter(|(_, label)| origin.disowns(label));
    Ok((offsets_in(&list)?, disowned.map(|(element, _)| element.partition()).collect()))
}

/// Commits an offset for each of the first `count` partitions that has none in `committed`: the one in `ends`, or else its
/// beginning. The group then misses nothing, even if it reads nothing until another member has the partition.
pub(super) fn commit_missing(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    origin: &Origin,
    count: PartitionId,
    committed: &Offsets,
    ends: &Offsets,
) -> Result<(), Code> {
    let missing = || (0..count).filter(|partition| !committed.contains_key(partition));
    let added = missing().filter(|partition| !ends.contains_key(partition));
    // A new partition may have no leader yet. If zero is too low, the client goes on to the beginning.
    let beginnings = look_up(consumer, topic, added, Offset::Beginning).unwrap_or_default();
    let start = |partition| ends.get(&partition).or(beginnings.get(&partition)).copied();
    commit(
        consumer,
        topic,
        origin,
        missing().map(|partition| (partition, start(partition).unwrap_or_default())),
    )
}

/// Commits offsets, and waits for the answer.
pub(super) fn commit(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    origin: &Origin,
    offsets: impl Iterator<Item = (PartitionId, i64)>,
) -> Result<(), Code> {
    let list = list(topic, offsets.map(|(partition, at)| (partition, Offset::Offset(at))))?;
    if list.count() == 0 {
        return Ok(());
    }
    if let Some(label) = origin.label() {
        list.elements().iter_mut().for_each(|element| element.set_metadata(&label));
    }
    consumer.commit(&list, CommitMode::Sync).map_err(|error| code_of(&error))
}

fn older_than_group(committed: &Offsets, count: PartitionId) -> impl Iterator<Item = PartitionId> {
    let highest = committed.last_key_value().map_or(count, |(highest, _)| *highest);
    (0..highest).filter(|partition| !committed.contains_key(partition))
}

fn committed(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    count: PartitionId,
) -> Result<TopicPartitionList, Code> {
    let request = list(topic, (0..count).map(|partition| (partition, Offset::Invalid)))?;
    if request.count() == 0 {
        return Ok(request);
    }
    consumer.committed_offsets(request, TIMEOUT).map_err(|error| code_of(&error))
}

/// The offsets that the beginning or the end of `partitions` have.
fn look_up(
    consumer: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
    partitions: impl Iterator<Item = PartitionId>,
    place: Offset,
) -> Result<Offsets, Code> {
    let request = list(topic, partitions.map(|partition| (partition, place)))?;
    let count = request.count();
    if count == 0 {
        return Ok(Offsets::new());
    }
    let answer = consumer.offsets_for_times(request, TIMEOUT).map_err(|error| code_of(&error))?;
    let offsets = offsets_in(&answer)?;
    if offsets.len() == count { Ok(offsets) } else { Err(Code::LeaderNotAvailable) }
}

fn list(
    topic: &str,
    offsets: impl Iterator<Item = (PartitionId, Offset)>,
) -> Result<TopicPartitionList, Code> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in offsets {
        list.add_partition(topic, partition).set_offset(offset).map_err(|error| code_of(&error))?;
    }
    Ok(list)
}

/// The partitions that have an offset. A partition with an error is not one without an offset, so it fails the whole.
fn offsets_in(list: &TopicPartitionList) -> Result<Offsets, Code> {
    let mut offsets = Offsets::new();
    for element in list.elements() {
        element.error().map_err(|error| code_of(&error))?;
        if let Offset::Offset(offset) = element.offset() {
            offsets.insert(element.partition(), offset);
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::older_than_group;

    #[test]
    fn only_partitions_above_the_highest_committed_one_count_as_added() {
        let older = |committed: &[i32]| {
            let committed = committed.iter().map(|partition| (*partition, 7)).collect();
            older_than_group(&committed, 4).collect::<Vec<_>>()
        };
        assert_eq!(older(&[]), [0, 1, 2, 3]);
        assert_eq!(older(&[0, 2]), [1]);
        assert_eq!(older(&[0]), [0; 0]);
    }
}
