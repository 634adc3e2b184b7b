//! What an operator changes: the next map is planned, and decided. Movers do the rest.

use crate::{
    Sharded,
    key::{Prefix, is_actor},
    map::{Map, Phase, Place, Shard, Strategy},
    map_change::MapChange,
    messages::{PlannedMove, PlannedShard, ShardPlan},
    plan::Units,
    refusals::{busy, refused},
    survey::Survey,
};
use outrigger_state::GetError;

/// By how much a shard may miss its share before a rebalancing moves keys.
const TOLERANCE: f64 = 0.1;
const PINS_MAX: usize = 1_000;
const RANGES_MAX: usize = 4_096;
const PATTERN_BYTES_MAX: usize = 256;

fn index_of(map: &Map, name: &str) -> Result<usize, GetError> {
    map.shards
        .iter()
        .position(|shard| shard.name == name)
        .ok_or_else(|| refused(format!("{name} is none of the shards")))
}

/// Refuses a split at a key that has nothing to do with its two shards.
fn check_cut(map: &Map, (from, to): (&str, &str), at: Option<&str>) -> Result<(), GetError> {
    let Some(at) = at else { return Ok(()) };
    let owner = &*map.layout.range_at(at).shard;
    if owner == from || owner == to {
        return Ok(());
    }
    Err(refused(format!("that key is in a range of {owner}, not of {from}")))
}

impl Sharded {
    /// Plans a change and, unless it is a dry run, begins it.
    ///
    /// # Errors
    /// If the change makes no sense, another is under way, or a shard does not answer.
    pub async fn change(
        &self,
        change: &MapChange,
        is_dry_run: bool,
    ) -> Result<ShardPlan, GetError> {
        if let MapChange::Accept { shard } = change {
            return self.accept(shard, is_dry_run).await;
        }
        let map = &*self.current_map().await?;
        if !matches!(map.phase, Phase::Settled) || self.awaits_actors(map) {
            return Err(busy());
        }

        let mut next = map.followed_by(Phase::Moving(map.layout.clone()));
        self.edit(&mut next, change)?;
        self.check_actors_follow(map, change).await?;

        let needs_survey = match change {
            MapChange::Pin { .. } | MapChange::Unpin { .. } => false,
            MapChange::Split { at: Some(_), .. } => is_dry_run,
            _ => matches!(change, MapChange::Rebalance) || map.layout.strategy == Strategy::Range,
        };
        let survey = if needs_survey { Some(self.survey(map).await?) } else { None };
        let cut = if let MapChange::Split { at, .. } = change { at.as_deref() } else { None };
        let mut units = Units::of(&map.layout, survey.as_ref().map(|survey| &survey.costs), cut);
        let weights = |map: &Map| -> Vec<u32> {
            map.shards.iter().map(|shard| shard.weight).filter(|weight| *weight > 0).collect()
        };
        match change {
            MapChange::Add { .. } if weights(&next) == weights(map) => {}
            MapChange::Add { .. } | MapChange::Remove { .. } => units.balance(&next.shards, 0.0),
            MapChange::Rebalance => units.balance(&next.shards, TOLERANCE),
            MapChange::Split { from, to, .. } => units.split((from, to), cut),
            _ => {}
        }

        next.layout.ranges = units.ranges(next.epoch);
        if matches!(change, MapChange::Unpin { .. }) {
            // Keys return to places that they may have had before.
            next.layout
                .ranges
                .iter_mut()
                .chain(&mut next.layout.pins)
                .for_each(|place| place.since = next.epoch);
        }

        if next.layout.pins.len() > PINS_MAX || next.layout.ranges.len() > RANGES_MAX {
            return Err(refused("a map has at most 1,000 pins and 4,096 ranges"));
        }

        let described = |map: &Map| {
            map.shards
                .iter()
                .map(|shard| (shard.name.clone(), shard.weight, shard.is_leaving))
                .collect::<Vec<_>>()
        };

        let changes = !units.moves().is_empty()
            || next.layout.pins != map.layout.pins
            || described(&next) != described(map);
        next.layout.version = next.epoch;
        for shard in next.shards.iter().filter(|shard| map.shard(&shard.name).is_none()) {
            self.join(&shard.name, map, is_dry_run).await?;
        }

        let pinned =
            if let MapChange::Pin { shard, .. } = change { Some(shard.clone()) } else { None };
        for taker in units.moves().into_keys().map(|(_, to)| to).chain(pinned) {
            self.check_keeps_keys(&taker).await?;
        }
        if changes && !is_dry_run {
            for shard in &map.shards {
                self.check_movable(&shard.name, map).await?;
            }
        }

        let plan = plan(&next, &units, survey.as_ref(), changes);
        if changes && !is_dry_run && !self.advance(map, next).await? {
            return Err(busy());
        }
        Ok(plan)
    }

    /// A key that is copied and not deleted would come back with a later move. A shard that cannot take the next map would make
    /// the keys that move unreadable.
    async fn check_movable(&self, shard: &str, map: &Map) -> Result<(), GetError> {
        if let Some(key) = self.find_foreign(shard).await? {
            return Err(refused(format!(
                "{key:.200?} in {shard} is a plain string or has other fields, and may not be state: save it as state, or take it elsewhere"
            )));
        }

        let etag = self.confirmed(shard, map).await?.ok_or_else(busy)?;
        let written = self.put_guard(shard, Some(&etag), map).await;
        match written {
            Ok(_) => Ok(()),
            // That says nothing about the shard.
            Err(GetError::Store(fault)) if fault.is_throttled() => Err(fault.into()),
            Err(why) => Err(refused(format!("{shard} must take writes: {why}"))),
        }
    }

    /// Changes the shards and the pins.
    fn edit(&self, next: &mut Map, change: &MapChange) -> Result<(), GetError> {
        match change {
            MapChange::Add { weight: Some(1_001..), .. } => {
                return Err(refused("a weight is at most 1000"));
            }
            MapChange::Add { shard, weight } => {
                let (shard, of_setting) = self.listed(next, shard, None)?;
                shard.weight = weight.unwrap_or(of_setting);
            }
            MapChange::Remove { shard } => {
                if let Some(pin) = next.layout.pins.iter().find(|pin| pin.shard == *shard) {
                    return Err(refused(format!(
                        "{} is pinned to {shard}: pin it elsewhere, or unpin it",
                        pin.keys
                    )));
                }
                let at = index_of(next, shard)?;
                next.shards[at].weight = 0;
                next.shards[at].is_leaving = true;
            }
            MapChange::Split { from, to, .. } if from == to => {
                return Err(refused("name two shards"));
            }
            MapChange::Split { at: Some(at), .. }
                if next.layout.strategy == Strategy::Hash || at.len() > PATTERN_BYTES_MAX =>
            {
                return Err(refused(
                    "only the strategy range is split at a key, of up to 256 bytes",
                ));
            }
            MapChange::Split { from, to, at } => {
                index_of(next, from)?;
                check_cut(next, (from, to), at.as_deref())?;
                if self.listed(next, to, None)?.0.weight == 0 {
                    return Err(refused(format!(
                        "{to} has the weight 0, and takes only pinned keys"
                    )));
                }
            }
            MapChange::Pin { pattern, .. } if !Self::is_pattern(pattern) => {
                return Err(refused(
                    "a pattern is a shard key of up to 256 bytes, or a prefix and *; the shard key of cart:{ada} is ada",
                ));
            }
            MapChange::Pin { pattern, shard } => {
                self.listed(next, shard, Some(0))?;
                if !next.layout.pins.iter().any(|pin| pin.keys == *pattern && pin.shard == *shard) {
                    next.layout.pins.retain(|pin| pin.keys != *pattern);
                    next.layout.pins.push(Place {
                        keys: pattern.clone(),
                        shard: shard.clone(),
                        since: next.epoch,
                    });
                }
            }
            MapChange::Unpin { pattern } => {
                let at = next.layout.pins.iter().position(|pin| pin.keys == *pattern);
                next.layout
                    .pins
                    .remove(at.ok_or_else(|| refused(format!("there is no pin {pattern:.300}")))?);
            }
            MapChange::Rebalance | MapChange::Accept { .. } => {}
        }
        if next.shards.iter().all(|shard| shard.weight == 0) {
            Err(refused("one shard must have a weight above 0"))
        } else {
            Ok(())
        }
    }

    /// Whether `text` is a shard key, or a prefix and `*`.
    #[must_use]
    pub fn is_pattern(text: &str) -> bool {
        (1..=PATTERN_BYTES_MAX).contains(&text.len())
            && !text.strip_suffix('*').unwrap_or(text).contains('*')
            && (Prefix(String::new()).shard_key(text) == Some(text) || is_actor(text))
    }

    /// A shard, and its weight in the settings. A new one is added with `weight`, or else with that.
    fn listed<'a>(
        &self,
        next: &'a mut Map,
        name: &str,
        weight: Option<u32>,
    ) -> Result<(&'a mut Shard, u32), GetError> {
        let of_setting = self
            .settings
            .stores
            .iter()
            .find(|(listed, ..)| listed == name)
            .map(|(_, weight, _)| *weight);

        let of_setting = of_setting.ok_or_else(|| {
            refused(format!("first add {name:.100} to the setting shards of every runtime"))
        })?;
        let at = next.shards.iter().position(|shard| shard.name == name).unwrap_or_else(|| {
            let weight = weight.unwrap_or(of_setting);
            let epoch_min = next.epoch - 1;
            next.shards.push(Shard { name: name.to_owned(), weight, epoch_min, is_leaving: false });
            next.shards.len() - 1
        });
        Ok((&mut next.shards[at], of_setting))
    }

    /// Gives an empty store the map that does not have it yet, so that it is noticed if it ever loses its guard.
    async fn join(&self, shard: &str, map: &Map, is_dry_run: bool) -> Result<(), GetError> {
        let guard = self.read_guard(shard).await?;
        if guard.as_ref().is_some_and(|guard| guard.epoch > map.epoch) {
            return Err(busy());
        } else if !self.is_empty(shard).await? {
            return Err(refused(format!(
                "{shard} has keys of the app, and a new shard must have none"
            )));
        }
        let is_joined = is_dry_run
            || self.put_guard(shard, guard.as_ref().map(|guard| &*guard.etag), map).await?;
        if is_joined { Ok(()) } else { Err(busy()) }
    }

    /// A shard that was restored to before a move may have the only copies of the keys that have left it.
    async fn check_last_copies(&self, map: &Map) -> Result<(), GetError> {
        let mut behind = Vec::new();
        for shard in &map.shards {
            if self.read_guard(&shard.name).await?.is_none_or(|guard| guard.epoch < shard.epoch_min)
            {
                behind.push(&shard.name);
            }
        }

        if behind.len() <= 1 {
            return Ok(());
        }

        for shard in &behind {
            let owner = |key: &str| &map.layout.place(self.shard_key(key)).shard;
            if let Some(key) = self
                .find(shard, |entry| {
                    owner(&entry.key) != *shard && behind.contains(&owner(&entry.key))
                })
                .await?
            {
                return Err(refused(format!(
                    "{shard} has keys from before they moved to {}, which has lost data too, and they would be deleted. Restore all shards to one time and restart all runtimes; or copy what {shard} has elsewhere with outrigger state copy, and empty it",
                    owner(&key)
                )));
            }
        }
        Ok(())
    }

    /// The keys that the shard no longer owns are swept, or they would return with a later move.
    async fn accept(&self, shard: &str, is_dry_run: bool) -> Result<ShardPlan, GetError> {
        for other in &self.map().await?.shards {
            self.read_guard(&other.name).await?;
        }

        let guard = self.read_guard(shard).await?;
        let map = &*self.map().await?;
        let epoch_min = map
            .shard(shard)
            .ok_or_else(|| refused(format!("{shard} is none of the shards")))?
            .epoch_min;
        let changes = guard.as_ref().is_none_or(|guard| guard.epoch < epoch_min);
        if changes {
            self.check_last_copies(map).await?;
        }

        if changes && !is_dry_run {
            let phase =
                Phase::Sweeping(map.shards.iter().map(|shard| shard.name.clone()).collect());
            let first = &map.shards[0].name;
            let mut next = Map { epoch: map.epoch + 1, phase, ..map.clone() };
            // Only this store gets that epoch. So the one that it replaces is refused, if another runtime still reaches it.
            next.shards
                .iter_mut()
                .filter(|stored| stored.name == shard)
                .for_each(|stored| stored.epoch_min = map.epoch + 1);

            // Other shards may be waiting to be accepted, so only the first is asked.
            let is_next = match map.phase {
                Phase::Moving(_) => false,
                _ if first == shard => true,
                _ => match self.confirmed(first, map).await {
                    Ok(Some(etag)) => self.put_guard(first, Some(&etag), &next).await?,
                    _ => false,
                },
            };
            self.put_guard(
                shard,
                guard.as_ref().map(|guard| &*guard.etag),
                if is_next { &next } else { map },
            )
            .await?;
        }
        Ok(plan(map, &Units::of(&map.layout, None, None), None, changes))
    }
}

fn plan(next: &Map, units: &Units, survey: Option<&Survey>, changes: bool) -> ShardPlan {
    let has_shares = survey.is_some() || next.layout.strategy == Strategy::Hash;
    let percent = |share: f64| has_shares.then_some((share * 1_000.0).round() / 10.0);
    let shard = |member: &Shard| {
        let (before, after) = units.shares(&member.name);
        let size = survey.and_then(|survey| survey.sizes.get(&member.name));
        PlannedShard {
            shard: member.name.clone(),
            keys: size.map(|size| size.keys),
            bytes: size.map(|size| size.bytes),
            percent_before: percent(before),
            percent_after: percent(after),
        }
    };

    let moves = units.moves().into_iter().map(|((from, to), share)| PlannedMove {
        from,
        to,
        percent: percent(share),
    });
    ShardPlan { changes, shards: next.shards.iter().map(shard).collect(), moves: moves.collect() }
}
