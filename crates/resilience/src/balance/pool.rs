//! [`Pool`]: the endpoints among which a strategy chooses.

use crate::rng::Rng;

/// A subset of the set's members, prepared for weighted random draws.
#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The indexes in the set of the members with a non-zero weight.
    pub(super) members: Box<[u32]>,
    /// The cumulative weights; empty if all weights are equal.
    sums: Box<[u64]>,
    pub(super) weight_max: u32,
}

impl Pool {
    pub(super) fn new(members: impl Iterator<Item = (u32, u32)>) -> Self {
        let weighted: Vec<(u32, u32)> = members.filter(|(_, weight)| *weight > 0).collect();
        let weight_max = weighted.iter().map(|(_, weight)| *weight).max().unwrap_or(0);
        let even = weighted.iter().all(|(_, weight)| *weight == weight_max);
        let mut sum = 0;
        let add = |(_, weight): &(u32, u32)| {
            sum += u64::from(*weight);
            sum
        };
        let sums = if even { Box::default() } else { weighted.iter().map(add).collect() };
        Self { members: weighted.into_iter().map(|(index, _)| index).collect(), sums, weight_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn draw(&self, rng: &mut Rng) -> usize {
        let position = match self.sums.last() {
            None => rng.below(self.members.len() as u64) as usize,
            Some(total) => {
                let drawn = rng.below(*total);
                self.sums.partition_point(|sum| *sum <= drawn)
            }
        };
        self.members[position] as usize
    }

    pub(super) fn at(&self, position: usize) -> usize {
        self.members[position % self.members.len()] as usize
    }
}
