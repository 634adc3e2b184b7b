//! Chooses the messages that a topic drops: the oldest, whether they are in its log or parked for a group.

use super::{
    rules::Load,
    usage::{TopicView, published_at},
};
use crate::{
    dead_letter::was_given_up,
    names::TAIL_GROUP,
    tables::{GroupKeys, full_size, limits::TopicLimit, stamp_of},
};
use outrigger_keyspace::{Direction, Entry, KeyRange, Stamp, StoreFault, Write};

/// Most messages that one commit drops, besides further copies of the last.
const DROP_BATCH: usize = 1_000;

/// The messages that one commit drops.
#[derive(Default)]
pub(super) struct Dropped {
    /// The front of the log.
    pub(super) from_log: Vec<Entry>,
    /// The deletions of parked messages.
    pub(super) unparking: Vec<Write>,
    /// The last of all; `None` if there are none.
    pub(super) through: Option<Stamp>,
    /// How many were unhandled, once for each group.
    pub(super) count: u64,
    pub(super) load: Load,
    /// Whether another commit may find more to drop.
    pub(super) has_more: bool,
}

/// A stored copy of a message.
struct Candidate {
    stamp: Stamp,
    entry: Entry,
    /// The index of the group for which it is parked; `None` in the log.
    group: Option<usize>,
}

/// The oldest messages of a topic, in their order and without a gap.
struct Front {
    candidates: Vec<Candidate>,
    /// Whether later ones were left out.
    is_partial: bool,
}

/// Counts the groups that miss a dropped message. A tail only looks, and misses nothing.
struct Misses<'a> {
    topic: &'a TopicView<'a>,
    /// The index of each other group, and the last message that was counted for it.
    counted_to: Vec<(usize, Stamp)>,
}

impl<'a> Misses<'a> {
    /// A message up to `dropped_to` is counted already. It was in flight when it was dropped, and has been parked since.
    fn new(topic: &'a TopicView<'a>, dropped_to: Stamp) -> Self {
        let groups = topic.groups.iter().enumerate();
        let subscribers = groups.filter(|(_, name)| !name.starts_with(TAIL_GROUP));
        Self { topic, counted_to: subscribers.map(|(index, _)| (index, dropped_to)).collect() }
    }

    /// How many further groups miss the message `stamp` without its copy in the log, or the one that is `parked_for` a group.
    fn count(&mut self, stamp: Stamp, parked_for: Option<usize>) -> u64 {
        if self.counted_to.is_empty() {
            // The first subscriber will miss it.
            return u64::from(parked_for.is_none());
        }

        let mut count = 0;
        for (index, counted_to) in &mut self.counted_to {
            let is_missed = match parked_for {
                Some(group) => group == *index,
                None => !self.topic.has_settled(*index, stamp),
            };
            if is_missed && stamp > *counted_to {
                *counted_to = stamp;
                count += 1;
            }
        }
        count
    }
}

/// Chooses what `topic` drops next. It holds `load`, its log begins after `floor`, and it has dropped up to `dropped_to` before.
pub(super) async fn choose(
    topic: &TopicView<'_>,
    limit: &TopicLimit,
    load: Load,
    floor: Stamp,
    dropped_to: Stamp,
) -> Result<Dropped, StoreFault> {
    let (broker, name) = topic.names;
    let groups: Vec<_> =
        topic.groups.iter().map(|group| GroupKeys::new(broker, name, group)).collect();
    let is_too_old = |candidate: &Candidate| {
        let published = published_at(&candidate.entry.value.bytes).unwrap_or_default();
        limit.is_too_old(published, topic.now)
    };

    // Usually nothing is too old, and the first rows show that.
    let mut dropped = Dropped::default();
    if !limit.is_exceeded_by(load)
        && (limit.age_ms_max.is_none()
            || !front(topic, &groups, floor, 1).await?.candidates.first().is_some_and(is_too_old))
    {
        return Ok(dropped);
    }

    let Front { candidates, is_partial } = front(topic, &groups, floor, DROP_BATCH).await?;
    let mut misses = Misses::new(topic, dropped_to);
    for (index, candidate) in candidates.into_iter().enumerate() {
        // All copies of a message go together, since dispatchers skip it by its stamp.
        if dropped.through != Some(candidate.stamp) {
            if !limit.is_exceeded_by(load - dropped.load) && !is_too_old(&candidate) {
                return Ok(dropped);
            }
            if index >= DROP_BATCH {
                return Ok(Dropped { has_more: true, ..dropped });
            }
        }

        let Candidate { stamp, entry, group } = candidate;
        let stored = &entry.value.bytes;
        // The log is deleted only from its front, so a dead letter keeps all that follow it.
        if was_given_up(stored) {
            return Ok(dropped);
        }
        if !stored.is_empty() {
            dropped.count += misses.count(stamp, group);
        }

        dropped.through = Some(stamp);
        match group {
            Some(group) => {
                dropped.load = dropped.load + Load::of(stored.len() as u64);
                dropped.unparking.extend(groups[group].unpark(stamp));
            }
            None => {
                dropped.load = dropped.load + Load::of(full_size(stored) as u64);
                dropped.from_log.push(entry);
            }
        }
    }
    Ok(Dropped { has_more: is_partial, ..dropped })
}

/// Merges about `rows` messages of the log after `floor`, and as many parked ones of each of the `groups`.
async fn front(
    topic: &TopicView<'_>,
    groups: &[GroupKeys],
    floor: Stamp,
    rows: usize,
) -> Result<Front, StoreFault> {
    let log = (None, topic.keys.between(floor, None));
    let parked = groups.iter().enumerate();
    let parked = parked.map(|(index, keys)| (Some(index), KeyRange::prefix(keys.parked.clone())));
    let sources: Vec<_> = std::iter::once(log).chain(parked).collect();

    let mut candidates = Vec::new();
    // The first stamp after which some source has unread rows.
    let mut horizon: Option<Stamp> = None;
    for (group, mut range) in sources {
        loop {
            let page = topic.snapshot.scan(&range, rows, Direction::Forward).await?;
            let Some(last) = page.entries.last() else { break };
            let last_stamp = stamp_of(&last.key)?;
            range = range.after(&last.key);

            let before = candidates.len();
            for entry in page.entries {
                // A parked message that is or was a dead letter stays, and keeps no other.
                if group.is_none() || !was_given_up(&entry.value.bytes) {
                    candidates.push(Candidate { stamp: stamp_of(&entry.key)?, entry, group });
                }
            }
            if !page.more {
                break;
            }
            if candidates.len() > before {
                horizon = Some(horizon.map_or(last_stamp, |horizon| horizon.min(last_stamp)));
                break;
            }
        }
    }

    candidates.retain(|candidate| horizon.is_none_or(|horizon| candidate.stamp <= horizon));
    candidates.sort_by_key(|candidate| candidate.stamp);
    Ok(Front { candidates, is_partial: horizon.is_some() })
}
