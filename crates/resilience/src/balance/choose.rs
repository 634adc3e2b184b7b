//! Load balancing strategies over a pool of candidates, each looking at as few of them as it can.
//!
//! A candidate is drawn by weight and then checked for eligibility; only after several ineligible draws in a row are
//! all candidates scanned. So the common case costs the same for three endpoints as for a thousand.

use super::{
    NoEndpoint, PickConstraints, Strategy,
    pool::Pool,
    set::{EndpointSet, Member, Zones},
    sticky,
};
use crate::rng::Rng;
use outrigger_kernel::Mono;
use std::sync::atomic::Ordering::Relaxed;

/// The number of random draws before all candidates are scanned.
const DRAWS_MAX: usize = 6;

/// How much more than its share of usable weight a zone is trusted to carry.
const OVERPROVISIONING: f64 = 1.4;

/// One attempt's view of the set.
pub(super) struct Choice<'a, T, F> {
    pub(super) set: &'a EndpointSet<T>,
    pub(super) constraints: PickConstraints<'a>,
    pub(super) now: Mono,
    pub(super) rng: Rng,
    pub(super) usable: F,
}

/// Which drawbacks a candidate may have without being skipped.
#[derive(Clone, Copy)]
struct Tolerance {
    ejected: bool,
    tried: bool,
}

impl<T, F: Fn(&T) -> bool> Choice<'_, T, F> {
    pub(super) fn choose(mut self) -> Result<usize, NoEndpoint> {
        let set = self.set;
        if set.all.is_empty() {
            return Err(NoEndpoint::None);
        }
        let steps = [
            Tolerance { ejected: false, tried: false },
            Tolerance { ejected: false, tried: true },
            Tolerance { ejected: true, tried: false },
            Tolerance { ejected: true, tried: true },
        ];

        // Panic mode begins at the steps that ignore ejections.
        let first = if self.is_in_panic_mode() { 2 } else { 0 };
        for &tolerance in &steps[first..] {
            if tolerance.tried && self.constraints.tried.is_empty() {
                continue;
            }
            if let Some(index) = self.by_zone(tolerance) {
                return Ok(index);
            }
        }
        Err(NoEndpoint::Unusable)
    }

    /// Whether ejections leave so little weight that they are ignored (panic mode).
    fn is_in_panic_mode(&self) -> bool {
        if self.set.shared.ejected_until.load(Relaxed) == 0 {
            return false;
        }

        let mut usable_weight = 0;
        let mut total_weight = 0;
        for member in &self.set.members {
            let weight = u64::from(member.endpoint.weight);
            total_weight += weight;
            if (self.usable)(&member.endpoint.value) && !member.state.is_ejected(self.now) {
                usable_weight += weight;
            }
        }
        (usable_weight as f64) < total_weight as f64 * self.set.settings.panic_share
    }

    fn by_zone(&mut self, tolerance: Tolerance) -> Option<usize> {
        let set = self.set;
        let Some(Zones { local, others }) = &set.zones else {
            return self.from(&set.all, tolerance);
        };
        let (first, second) =
            if self.stays_in_zone(local, tolerance) { (local, others) } else { (others, local) };
        let chosen = self.from(first, tolerance).or_else(|| self.from(second, tolerance))?;
        Some(self.cheaper_in_other_zone(chosen, others, tolerance))
    }

    /// Whether this call stays in the local zone, drawn by the zone's share of usable weight.
    fn stays_in_zone(&mut self, local: &Pool, tolerance: Tolerance) -> bool {
        let mut usable_weight = 0;
        let mut total_weight = 0;
        for index in &local.members {
            let weight = u64::from(self.set.members[*index as usize].endpoint.weight);
            total_weight += weight;
            if self.is_eligible(*index as usize, Tolerance { tried: true, ..tolerance }) {
                usable_weight += weight;
            }
        }
        self.rng.unit() < usable_weight as f64 / total_weight.max(1) as f64 * OVERPROVISIONING
    }

    /// Replaces `chosen` with an endpoint of another zone if that one's cost is low enough to justify crossing zones.
    fn cheaper_in_other_zone(
        &mut self,
        chosen: usize,
        others: &Pool,
        tolerance: Tolerance,
    ) -> usize {
        let Some(locality) = &self.set.settings.locality else { return chosen };
        let is_local = self.set.members[chosen].endpoint.zone.as_ref() == Some(&locality.zone);
        if self.set.settings.strategy != Strategy::PeakEwma || !is_local {
            return chosen;
        }
        let Some(other) = self.draw_eligible(others, tolerance, None) else { return chosen };
        let (local_cost, other_cost) = self.costs(chosen, other);
        let factor = locality.cross_zone_cost.max(1.0) as f32;
        if local_cost > other_cost * factor { other } else { chosen }
    }

    fn from(&mut self, pool: &Pool, tolerance: Tolerance) -> Option<usize> {
        if pool.is_empty() {
            return None;
        }
        match (self.set.settings.strategy, self.constraints.key) {
            (Strategy::Random, _) => self.draw_eligible(pool, tolerance, None),
            (Strategy::RoundRobin, _) => self.round_robin(pool, tolerance),
            (Strategy::LeastLoaded, _) => self.least_loaded(pool, tolerance),
            (Strategy::Sticky { load_factor }, Some(key)) => {
                self.sticky(pool, tolerance, key, load_factor)
            }
            (Strategy::PeakEwma | Strategy::Sticky { .. }, _) => self.best_of_two(pool, tolerance),
        }
    }

    fn is_eligible(&self, index: usize, tolerance: Tolerance) -> bool {
        let member = &self.set.members[index];
        (tolerance.ejected || !member.state.is_ejected(self.now))
            && (tolerance.tried || !self.constraints.tried.contains(&member.state.id))
            && (self.usable)(&member.endpoint.value)
    }

    fn slow_start_share(&self, member: &Member<T>) -> f32 {
        member.state.slow_start_share(self.now, self.set.settings.slow_start)
    }

    /// Draws an eligible endpoint by weight, other than `except`.
    fn draw_eligible(
        &mut self,
        pool: &Pool,
        tolerance: Tolerance,
        except: Option<usize>,
    ) -> Option<usize> {
        if pool.members.len() == 1 {
            let only = pool.at(0);
            return (Some(only) != except && self.is_eligible(only, tolerance)).then_some(only);
        }

        let mut held_back = false;
        for _ in 0..DRAWS_MAX {
            let index = pool.draw(&mut self.rng);
            if Some(index) == except || !self.is_eligible(index, tolerance) {
                continue;
            }
            let slow_start_share = self.slow_start_share(&self.set.members[index]);
            if slow_start_share >= 1.0 || self.rng.unit() < f64::from(slow_start_share) {
                return Some(index);
            }
            held_back = true;
        }

        if held_back && except.is_some() {
            // The caller has a candidate already; a small pool must not cut slow start short.
            return None;
        }

        let start = self.rng.below(pool.members.len() as u64) as usize;
        let mut around = (start..start + pool.members.len()).map(|position| pool.at(position));
        around.find(|index| Some(*index) != except && self.is_eligible(*index, tolerance))
    }

    fn best_of_two(&mut self, pool: &Pool, tolerance: Tolerance) -> Option<usize> {
        let one = self.draw_eligible(pool, tolerance, None)?;
        let Some(two) = self.draw_eligible(pool, tolerance, Some(one)) else { return Some(one) };
        let (one_cost, two_cost) = self.costs(one, two);
        Some(if two_cost < one_cost { two } else { one })
    }

    /// The costs of two endpoints, in seconds of expected waiting.
    fn costs(&self, one: usize, two: usize) -> (f32, f32) {
        let decay = self.set.settings.decay;
        let one = &self.set.members[one];
        let two = &self.set.members[two];
        let one_latency = one.state.latency(self.now, decay);
        let two_latency = two.state.latency(self.now, decay);

        // An endpoint without a latency sample counts as equally fast as the other.
        let usual = one_latency.or(two_latency).unwrap_or(1.0);
        let cost = |member: &Member<T>, latency: Option<f32>| {
            let failing = member.state.failing(self.now, decay);
            let penalty = self.set.settings.penalty.as_secs_f32() * failing * failing;
            (latency.unwrap_or(usual) + penalty) * self.load(member)
        };
        (cost(one, one_latency), cost(two, two_latency))
    }

    /// Calls in flight, including the new one, divided by the weight.
    fn load(&self, member: &Member<T>) -> f32 {
        (member.state.in_flight.load(Relaxed) + 1) as f32 / member.endpoint.weight as f32
    }

    fn least_loaded(&mut self, pool: &Pool, tolerance: Tolerance) -> Option<usize> {
        // Start at a random position, so that ties do not always go to the same endpoint.
        let start = self.rng.below(pool.members.len() as u64) as usize;
        let around = (start..start + pool.members.len()).map(|position| pool.at(position));
        let loaded = around.filter(|index| self.is_eligible(*index, tolerance)).map(|index| {
            let member = &self.set.members[index];
            (self.load(member) / self.slow_start_share(member), index)
        });
        loaded.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, index)| index)
    }

    /// Weighted round robin: an endpoint takes part in a share of the rounds equal to its weight over the largest
    /// weight.
    fn round_robin(&mut self, pool: &Pool, tolerance: Tolerance) -> Option<usize> {
        const WHOLE: u64 = 1 << 16;
        let count = pool.members.len() as u64;
        for _ in 0..(4 * count).max(8) {
            let turn = self.set.shared.turn.fetch_add(1, Relaxed);
            let index = pool.at((turn % count) as usize);
            let member = &self.set.members[index];
            let share = f64::from(member.endpoint.weight) / f64::from(pool.weight_max);
            let share =
                (share * f64::from(self.slow_start_share(member)) * WHOLE as f64).ceil() as u64;
            let round = (turn / count).wrapping_add(index as u64 / 2);
            let passes = share.wrapping_mul(round) % WHOLE;
            if passes >= WHOLE - share.min(WHOLE) && self.is_eligible(index, tolerance) {
                return Some(index);
            }
        }

        let start = self.set.shared.turn.load(Relaxed) % count;
        let mut around = (start..start + count).map(|position| pool.at(position as usize));
        around.find(|index| self.is_eligible(*index, tolerance))
    }

    fn sticky(
        &self,
        pool: &Pool,
        tolerance: Tolerance,
        key: u64,
        load_factor: f64,
    ) -> Option<usize> {
        let indexes = pool.members.iter().map(|index| *index as usize);
        let candidates = indexes.filter(|index| self.is_eligible(*index, tolerance)).map(|index| {
            let member = &self.set.members[index];
            let name_hash = member.name_hash;
            let weight = member.endpoint.weight;
            sticky::Candidate { index, name_hash, weight, state: &member.state }
        });
        sticky::place(key, load_factor, candidates)
    }
}
