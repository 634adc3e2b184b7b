//! The map: which shard has which keys. It is stored as JSON, so its fields keep their names.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet};

/// The number of slots of the strategy `hash`.
pub(crate) const SLOTS: u32 = 1_024;

/// How shard keys are ordered into ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ShardStrategy")]
pub enum Strategy {
    /// By their hash, into 1,024 slots.
    Hash,
    /// As they are.
    Range,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Map {
    /// Tells the maps of different stores apart.
    pub(crate) id: u64,
    /// Grows with each decision.
    pub(crate) epoch: u64,
    /// When the first shard, which had keys before or was the only one, was taken over; 0 otherwise.
    pub(crate) adopted_at_ms: u64,
    /// When inbox ids were last copied here from a store without shards.
    #[serde(default)]
    pub(crate) ids_copied_at_ms: u64,
    /// Whether the keys of actors are where the layout has them, and move with it; see `actors.rs`.
    #[serde(default)]
    pub(crate) places_actors: bool,
    /// The first one decides the next map.
    pub(crate) shards: Vec<Shard>,
    pub(crate) layout: Layout,
    pub(crate) phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(crate) name: String,
    pub(crate) weight: u32,
    /// It has had a map of this epoch. With an older one it has been restored from a backup.
    pub(crate) epoch_min: u64,
    /// Whether it is taken off the map once it is swept.
    pub(crate) is_leaving: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The first map is being brought to the shards, and is not used yet.
    Joining,
    Settled,
    /// Keys move from where this layout has them.
    Moving(Layout),
    /// These shards have markers, or keys that have moved.
    Sweeping(BTreeSet<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The epoch of the map that introduced it.
    pub(crate) version: u64,
    pub(crate) strategy: Strategy,
    /// In order. The first begins before all positions, and each ends where the next begins.
    pub(crate) ranges: Vec<Place>,
    pub(crate) pins: Vec<Place>,
}

/// A range by its first position, or a pin by its pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) keys: String,
    pub(crate) shard: String,
    /// The epoch at which the keys came there. Their etags carry it, since those of two shards may be equal.
    pub(crate) since: u64,
}

pub(crate) fn slot(number: u32) -> String {
    format!("{number:04}")
}

/// Keys are stored by it, so it never changes. CRC-32 alone is linear, and would put numbered keys close together.
fn slot_of(shard_key: &str) -> u32 {
    let mix = |hash: u32, factor: u32| (hash ^ hash >> 16).wrapping_mul(factor);
    let hash =
        [0x85eb_ca6b, 0xc2b2_ae35].into_iter().fold(crc32fast::hash(shard_key.as_bytes()), mix);
    hash / (u32::MAX / SLOTS + 1)
}

impl Layout {
    pub(crate) fn position<'a>(&self, shard_key: &'a str) -> Cow<'a, str> {
        match self.strategy {
            Strategy::Hash => slot(slot_of(shard_key)).into(),
            Strategy::Range => shard_key.into(),
        }
    }

    pub(crate) fn range_at(&self, position: &str) -> &Place {
        &self.ranges
            [self.ranges.partition_point(|range| *range.keys <= *position).saturating_sub(1)]
    }

    /// The pin of the key itself, or else that with the longest prefix.
    pub(crate) fn pin(&self, shard_key: &str) -> Option<&Place> {
        let length = |pin: &Place| match pin.keys.strip_suffix('*') {
            Some(prefix) => shard_key.starts_with(prefix).then_some(prefix.len()),
            None => (pin.keys == shard_key).then_some(usize::MAX),
        };
        self.pins.iter().filter(|pin| length(pin).is_some()).max_by_key(|pin| length(pin))
    }

    pub(crate) fn place(&self, shard_key: &str) -> &Place {
        self.pin(shard_key).unwrap_or_else(|| self.range_at(&self.position(shard_key)))
    }

    /// The shards that may gain or lose keys between the two layouts.
    pub(crate) fn differing(&self, other: &Self) -> BTreeSet<String> {
        let places = || {
            [self, other].into_iter().flat_map(|layout| layout.ranges.iter().chain(&layout.pins))
        };
        let pins = |layout: &Self| {
            layout.pins.iter().map(|pin| (pin.keys.clone(), pin.shard.clone())).collect::<Vec<_>>()
        };
        if pins(self) != pins(other) {
            return places().map(|place| place.shard.clone()).collect();
        }
        let owners =
            places().map(|place| [self, other].map(|layout| &layout.range_at(&place.keys).shard));
        owners.filter(|[owner, other]| owner != other).flatten().cloned().collect()
    }

    /// How many slots a shard has, or with the strategy `range` how many ranges.
    pub(crate) fn count(&self, shard: &str) -> usize {
        let is_own = |place: &Place| place.shard == shard;
        match self.strategy {
            Strategy::Hash => {
                (0..SLOTS).filter(|number| is_own(self.range_at(&slot(*number)))).count()
            }
            Strategy::Range => self
                .ranges
                .chunk_by(|range, next| range.shard == next.shard)
                .filter(|run| is_own(&run[0]))
                .count(),
        }
    }
}

impl Map {
    /// The shard that a key is moving away from.
    pub(crate) fn source(&self, shard_key: &str) -> Option<&str> {
        let Phase::Moving(before) = &self.phase else { return None };
        Some(&*before.place(shard_key).shard)
            .filter(|source| *source != self.layout.place(shard_key).shard)
    }

    pub(crate) fn shard(&self, name: &str) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// The next map, once all shards have this one.
    pub(crate) fn followed_by(&self, phase: Phase) -> Self {
        let mut next = Self { epoch: self.epoch + 1, phase, ..self.clone() };
        next.shards.iter_mut().for_each(|shard| shard.epoch_min = self.epoch);
        next
    }
}

#[test]
fn a_few_numbered_keys_reach_every_quarter_of_the_slots() {
    for name in ["shop", "tenant-", "user:", "k-"] {
        let mut counts = [0; 4];
        (0..120).for_each(|number| {
            counts[(slot_of(&format!("{name}{number}")) * 4 / SLOTS) as usize] += 1
        });
        assert!(counts.iter().all(|count| (18..=42).contains(count)), "{name}: {counts:?}");
    }
}
