//! Which slots or ranges change their shard, so that few move.

use crate::map::{Layout, Place, SLOTS, Shard, Strategy, slot};
use std::collections::{BTreeMap, BTreeSet};

/// Into how many parts of equal cost the keys of the strategy `range` are cut.
const PARTS: f64 = 256.0;

/// The smallest parts that can move, in order.
#[derive(Debug)]
pub(crate) struct Units(Vec<Unit>);

#[derive(Debug)]
struct Unit {
    /// Where it is.
    place: Place,
    /// Where it is to be.
    shard: String,
    cost: f64,
}

impl Units {
    /// Without the `costs` of positions, all cost the same. One of them begins at `cut`.
    pub(crate) fn of(
        layout: &Layout,
        costs: Option<&BTreeMap<String, f64>>,
        cut: Option<&str>,
    ) -> Self {
        let mut starts: BTreeSet<_> =
            layout.ranges.iter().map(|range| &*range.keys).chain(cut).map(str::to_owned).collect();
        let total = costs.into_iter().flatten().map(|(_, cost)| cost).sum::<f64>();
        let mut part = 0.0;
        match layout.strategy {
            Strategy::Hash => starts = (0..SLOTS).map(slot).collect(),
            Strategy::Range => {
                for (position, cost) in costs.into_iter().flatten() {
                    if part > 0.0 && part + cost > total / PARTS {
                        starts.insert(position.clone());
                        part = 0.0;
                    }
                    part += cost;
                }
            }
        }

        let unit = |keys: String| {
            let place = Place { keys: keys.clone(), ..layout.range_at(&keys).clone() };
            Unit {
                shard: place.shard.clone(),
                place,
                cost: if costs.is_some() { 0.0 } else { 1.0 },
            }
        };

        let mut units: Vec<_> = starts.into_iter().map(unit).collect();
        for (position, cost) in costs.into_iter().flatten() {
            let at = units.partition_point(|unit| unit.place.keys <= *position).saturating_sub(1);
            units[at].cost += cost;
        }
        Self(units)
    }

    fn cost(&self, is_counted: impl Fn(&Unit) -> bool) -> f64 {
        self.0.iter().filter(|unit| is_counted(unit)).fold(0.0, |sum, unit| sum + unit.cost)
    }

    /// The share of all costs that a shard has now, and the one that it is to have.
    pub(crate) fn shares(&self, shard: &str) -> (f64, f64) {
        let total = self.cost(|_| true).max(f64::MIN_POSITIVE);
        (
            self.cost(|unit| unit.place.shard == shard) / total,
            self.cost(|unit| unit.shard == shard) / total,
        )
    }

    /// The share of all costs that moves from one shard to another.
    pub(crate) fn moves(&self) -> BTreeMap<(String, String), f64> {
        let total = self.cost(|_| true).max(f64::MIN_POSITIVE);
        let mut moves = BTreeMap::new();
        for unit in self.0.iter().filter(|unit| unit.shard != unit.place.shard) {
            *moves.entry((unit.place.shard.clone(), unit.shard.clone())).or_default() +=
                unit.cost / total;
        }
        moves
    }

    /// Gives each shard the share of its weight, unless all are within `tolerance` of it. Only those that have too much give.
    pub(crate) fn balance(&mut self, shards: &[Shard], tolerance: f64) {
        let total = self.cost(|_| true);
        let weights = shards.iter().map(|shard| f64::from(shard.weight)).sum::<f64>();
        let goal = |shard: &Shard| total * f64::from(shard.weight) / weights;
        let mut lacks: Vec<_> = shards
            .iter()
            .map(|shard| goal(shard) - self.cost(|unit| unit.shard == shard.name))
            .collect();
        let is_fair = shards
            .iter()
            .zip(&lacks)
            .all(|(shard, lack)| shard.weight == 0 || lack.abs() <= tolerance * goal(shard));

        // What a shard lacks only by earlier rounding is not worth a move.
        let is_taker: Vec<_> =
            lacks.iter().map(|lack| *lack >= total / self.0.len() as f64).collect();
        let mut to = 0;

        // First what brings both shards nearer to their goals, then what rounding has left.
        for is_strict in [true, false] {
            for unit in self.0.iter_mut().rev().filter(|unit| unit.shard == unit.place.shard) {
                let Some(from) = shards.iter().position(|shard| shard.name == unit.shard) else {
                    continue;
                };
                // A shard that takes goes on taking, so that ranges stay together.
                if shards[to].weight == 0
                    || !is_taker[to]
                    || lacks[to] < unit.cost / 2.0
                    || !is_strict
                {
                    let taking = (0..shards.len()).filter(|at| shards[*at].weight > 0);
                    to = taking
                        .max_by(|left, other| lacks[*left].total_cmp(&lacks[*other]))
                        .unwrap_or(from);
                }

                let surplus = -lacks[from];
                let lack = lacks[to];
                let helps = if is_strict {
                    surplus.min(lack) >= unit.cost / 2.0 && is_taker[to]
                } else {
                    surplus > 0.0 && lack >= unit.cost
                };
                if shards[from].weight == 0 || !is_fair && unit.cost > 0.0 && helps {
                    (lacks[from], lacks[to]) = (lacks[from] + unit.cost, lacks[to] - unit.cost);
                    unit.shard.clone_from(&shards[to].name);
                }
            }
        }
    }

    /// Gives `to` what `from` has from the position `cut` on, or else the upper half of it.
    pub(crate) fn split(&mut self, (from, to): (&str, &str), cut: Option<&str>) {
        let mut left = self.cost(|unit| unit.shard == from) / 2.0;
        for unit in self.0.iter_mut().rev().filter(|unit| unit.shard == from) {
            if cut.map_or(left <= unit.cost / 2.0, |cut| *unit.place.keys < *cut) {
                return;
            }
            left -= unit.cost;
            to.clone_into(&mut unit.shard);
        }
    }

    /// The ranges of a layout that begins at `epoch`. Neighbours are merged where that changes no etag.
    pub(crate) fn ranges(&self, epoch: u64) -> Vec<Place> {
        let place = |Unit { place, shard, .. }: &Unit| Place {
            keys: place.keys.clone(),
            shard: shard.clone(),
            since: if *shard == place.shard { place.since } else { epoch },
        };
        let mut ranges: Vec<_> = self.0.iter().map(place).collect();
        ranges.dedup_by(|next, previous| {
            (&next.shard, next.since) == (&previous.shard, previous.since)
        });
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::{Layout, Place, Shard, Strategy, Units};

    fn start(strategy: Strategy) -> (Layout, Vec<Shard>) {
        let ranges = vec![Place { keys: String::new(), shard: "0".to_owned(), since: 0 }];
        (Layout { version: 0, strategy, ranges, pins: Vec::new() }, vec![shard(0)])
    }

    fn shard(number: u32) -> Shard {
        Shard { name: number.to_string(), weight: 1 + number % 2, epoch_min: 0, is_leaving: false }
    }

    #[test]
    fn a_new_shard_gets_its_share_and_little_else_moves() {
        let costs = (0..5_000).map(|at| (format!("k{at}"), f64::from(1 + at % 7))).collect();
        for (strategy, costs, most) in
            [(Strategy::Hash, None, 64), (Strategy::Range, Some(&costs), 8)]
        {
            let (mut layout, mut shards) = start(strategy);
            for number in 1..most {
                shards.push(shard(number));
                let mut units = Units::of(&layout, costs, None);
                units.balance(&shards, 0.0);
                let share = f64::from(shard(number).weight)
                    / f64::from(shards.iter().map(|it| it.weight).sum::<u32>());
                let moved = units.moves().values().sum::<f64>();
                let got = units.shares(&number.to_string()).1;
                assert!(
                    moved <= 1.1 * share && got >= 0.9 * share,
                    "{strategy:?} {number}: {moved} and {got} for {share}"
                );
                layout.ranges = units.ranges(number.into());
            }
            assert!(layout.ranges.len() <= 1_024);
        }
    }

    #[test]
    fn a_range_is_split_at_its_median_or_at_a_key() {
        let costs = ["a", "b", "c", "d"].map(|key| (key.to_owned(), 1.0)).into();
        for (cut, first) in [(None, "c"), (Some("aa"), "aa")] {
            let mut units = Units::of(&start(Strategy::Range).0, Some(&costs), cut);
            units.split(("0", "1"), cut);
            let ranges: Vec<_> =
                units.ranges(5).into_iter().map(|it| (it.keys, it.since)).collect();
            assert_eq!(ranges, [(String::new(), 0), (first.to_owned(), 5)]);
        }
    }
}
