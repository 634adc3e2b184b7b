//! The directed links between every two nodes: which are cut, and how they lose, duplicate and delay messages.

use crate::random::Stream;
use std::{collections::BTreeSet, time::Duration};

/// Latency, loss and duplication of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkQuality {
    /// The shortest and the longest delay. If they differ, messages can be reordered.
    pub latency: (Duration, Duration),
    /// How many of 1,000 messages get lost.
    pub loss: u32,
    /// How many of 1,000 messages arrive twice, each copy with its own delay.
    pub duplication: u32,
    /// How many of 1,000 messages take much longer.
    pub lateness: u32,
    /// The longest extra delay of those late messages.
    pub late_by: Duration,
}

impl LinkQuality {
    /// Nothing gets lost, and every message takes about half a millisecond.
    pub const RELIABLE: Self = Self {
        latency: (Duration::from_micros(300), Duration::from_micros(700)),
        loss: 0,
        duplication: 0,
        lateness: 0,
        late_by: Duration::ZERO,
    };
}

/// The state of all links.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) quality: LinkQuality,
    /// The links that are cut, as (from, to).
    pub(super) cut: BTreeSet<(usize, usize)>,
    stream: Stream,
}

impl Links {
    pub(super) fn new(stream: Stream) -> Self {
        Self { quality: LinkQuality::RELIABLE, cut: BTreeSet::new(), stream }
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    /// The delays of a message's zero, one or two copies. Always draws the same number of random values.
    pub(super) fn delays(&mut self, from: usize, to: usize) -> [Option<Duration>; 2] {
        let LinkQuality { latency, loss, duplication, lateness, late_by } = self.quality;
        let lost = self.stream.chance(loss) || self.is_cut(from, to);
        let twice = self.stream.chance(duplication);
        let delays = [(), ()].map(|()| {
            let late = self.stream.chance(lateness);
            let by = self.stream.between(Duration::ZERO, late_by);
            self.stream.between(latency.0, latency.1) + if late { by } else { Duration::ZERO }
        });
        if from == to {
            return [Some(Duration::ZERO), None];
        }
        [(!lost).then_some(delays[0]), (!lost && twice).then_some(delays[1])]
    }
}
