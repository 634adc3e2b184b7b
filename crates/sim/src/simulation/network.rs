//! The simulated network: a directed link between every two nodes, with loss, duplication, delay and partitions.

use super::{Node, executor::Executor};
use crate::random::Stream;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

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
    quality: LinkQuality,
    /// The links that are cut, as (from, to).
    cut: BTreeSet<(usize, usize)>,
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

/// Controls the network.
#[derive(Clone, Debug)]
pub struct Network(pub(super) Arc<Executor>);

impl Network {
    /// Changes the quality of all links from now on.
    pub fn set_quality(&self, quality: LinkQuality) {
        let mut state = self.0.state();
        state.links.quality = quality;
        state.note("network", &format!("{quality:?}"));
    }

    /// Drops all messages `from` one node `to` another, including those in flight. The other direction is not affected.
    pub fn cut(&self, from: &Node, to: &Node) {
        let mut state = self.0.state();
        if state.links.cut.insert((from.index, to.index)) {
            state.note_link("cut", from.index, to.index);
        }
    }

    /// Lets messages through again.
    pub fn reconnect(&self, from: &Node, to: &Node) {
        let mut state = self.0.state();
        if state.links.cut.remove(&(from.index, to.index)) {
            state.note_link("mended", from.index, to.index);
        }
    }

    /// Reconnects every link, and makes it reliable.
    pub fn heal(&self) {
        self.0.state().links.cut.clear();
        self.set_quality(LinkQuality::RELIABLE);
    }
}
