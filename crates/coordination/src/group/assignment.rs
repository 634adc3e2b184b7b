//! Slot assignment: which member of a group should own which slot, computed by every member for itself.
//!
//! ```text
//!   members, who owns what now --> plan --> who should own what
//!                                            | differs: the owner drains and releases
//!                                            | free: the one planned takes it
//! ```
//!
//! Three rules, in this order. *Shares*: each member has its share by capacity, to less than one slot. *Rest*: an owner within
//! its share keeps what it has, so nothing moves but what must. *Fit*: where there is a choice, the best draw decides
//! ([`super::score`]), so a member that comes back finds what it had.
//!
//! Members do not exchange their plans, and a plan is carried out by many commits. So **a plan that is carried out in part must
//! lead to the same plan**: a member that looks in between finds the rest of it, not another one. A property test holds that.

use super::score::Draws;
use std::cmp::Reverse;

/// A member that slots can be given to.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) draws: Draws,
    /// Its weight.
    pub(super) capacity: u32,
}

impl Candidate {
    pub(super) fn new(group: &str, member: &str, capacity: u32) -> Self {
        Self { draws: Draws::new(group, member, capacity), capacity: capacity.max(1) }
    }
}

/// What is given as a whole: a slot, or several that are being merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The slot's number; the first one's of several.
    pub(super) slot: u32,
    /// Who has it, as an index of the candidates.
    pub(super) owner: Option<usize>,
}

/// Who should own each of `pieces`, as indices of `candidates`. Empty where there are none.
///
/// The order of the candidates decides nothing, but must be the same for all; that of the pieces must be by number.
pub(super) fn plan(candidates: &[Candidate], pieces: &[Piece]) -> Vec<usize> {
    if candidates.is_empty() {
        return Vec::new();
    }
    let mut owned = vec![0; candidates.len()];
    pieces.iter().filter_map(|piece| piece.owner).for_each(|owner| owned[owner] += 1);
    let shares = shares(candidates, &owned, pieces.len());

    let mut planned: Vec<Option<usize>> = pieces.iter().map(|piece| piece.owner).collect();
    for (member, share) in shares.iter().enumerate() {
        if owned[member] > *share {
            let surplus = owned[member] - share;
            give_up(candidates, pieces, member, surplus).for_each(|piece| planned[piece] = None);
        }
    }
    let mut room: Vec<usize> =
        shares.iter().zip(&owned).map(|(share, owned)| share.saturating_sub(*owned)).collect();
    let mut choose = |slot: u32| {
        let open = (0..candidates.len()).filter(|&member| room[member] > 0);
        let best = open.min_by_key(|&member| (candidates[member].draws.of(slot), member));
        // Shares add up to the pieces, so there is always one with room.
        let best = best.unwrap_or_default();
        room[best] = room[best].saturating_sub(1);
        best
    };
    let chosen = planned.into_iter().zip(pieces);
    chosen.map(|(owner, piece)| owner.unwrap_or_else(|| choose(piece.slot))).collect()
}

/// How many pieces each candidate should have: its share by capacity, rounded so that they add up. Who is to have the odd
/// one has it already, if possible.
fn shares(candidates: &[Candidate], owned: &[usize], pieces: usize) -> Vec<usize> {
    let whole: u64 = candidates.iter().map(|candidate| u64::from(candidate.capacity)).sum();
    let part = |candidate: &Candidate| pieces as u64 * u64::from(candidate.capacity);
    let mut shares: Vec<usize> =
        candidates.iter().map(|candidate| (part(candidate) / whole) as usize).collect();
    let mut order: Vec<usize> = (0..candidates.len()).collect();
    order.sort_by_key(|&member| {
        let candidate = &candidates[member];
        let fraction = part(candidate) % whole;
        Reverse((fraction > 0, owned[member] > shares[member], fraction, candidate.draws.lot()))
    });
    let odd = pieces - shares.iter().sum::<usize>();
    order.into_iter().take(odd).for_each(|member| shares[member] += 1);
    shares
}

/// The `surplus` pieces that suit `member` least: first those that suit another member best, since that one may have come back
/// for them.
fn give_up(
    candidates: &[Candidate],
    pieces: &[Piece],
    member: usize,
    surplus: usize,
) -> impl Iterator<Item = usize> {
    let suits = |piece: &Piece| {
        let own = candidates[member].draws.of(piece.slot);
        let best = candidates.iter().all(|other| other.draws.of(piece.slot) >= own);
        (best, Reverse(own))
    };
    let own = pieces.iter().enumerate().filter(|(_, piece)| piece.owner == Some(member));
    let mut own: Vec<_> = own.map(|(at, piece)| (suits(piece), at)).collect();
    own.sort_unstable();
    own.into_iter().take(surplus).map(|(_, at)| at)
}

#[cfg(test)]
mod tests {
    use super::{Candidate, Piece, plan};
    use proptest::prelude::*;

    fn candidates(capacities: &[u32]) -> Vec<Candidate> {
        let named = capacities.iter().enumerate();
        named.map(|(at, capacity)| Candidate::new("g", &format!("m{at}"), *capacity)).collect()
    }

    fn free(pieces: u32) -> Vec<Piece> {
        (0..pieces).map(|slot| Piece { slot, owner: None }).collect()
    }

    /// The pieces with the owners that `plan` gives them.
    fn carried_out(pieces: &[Piece], plan: &[usize]) -> Vec<Piece> {
        let both = pieces.iter().zip(plan);
        both.map(|(piece, owner)| Piece { owner: Some(*owner), ..*piece }).collect()
    }

    /// Those of `gone` lose theirs, and those after them move up.
    fn without(pieces: &[Piece], gone: usize) -> Vec<Piece> {
        let owner = |owner: usize| (owner != gone).then(|| owner - usize::from(owner > gone));
        pieces.iter().map(|piece| Piece { owner: piece.owner.and_then(owner), ..*piece }).collect()
    }

    fn moved(before: &[Piece], after: &[usize]) -> usize {
        before.iter().zip(after).filter(|(piece, owner)| piece.owner != Some(**owner)).count()
    }

    #[test]
    fn the_eleventh_takes_its_share_and_nothing_else_moves() {
        for slots in [64, 256, 1_000] {
            let ten = carried_out(&free(slots), &plan(&candidates(&[1; 10]), &free(slots)));
            let after = plan(&candidates(&[1; 11]), &ten);
            let moved = moved(&ten, &after);
            assert!(moved as f64 <= f64::from(slots) * (1.0 / 11.0 + 0.05), "{moved} of {slots}");
            let to_others = ten
                .iter()
                .zip(&after)
                .filter(|(piece, owner)| piece.owner != Some(**owner) && **owner != 10);
            assert_eq!(to_others.count(), 0);
        }
    }

    #[test]
    fn a_member_that_comes_back_gets_most_of_what_it_had() {
        let all = candidates(&[1; 5]);
        let before = carried_out(&free(500), &plan(&all, &free(500)));
        let meanwhile = without(&before, 4);
        let meanwhile = carried_out(&meanwhile, &plan(&all[..4], &meanwhile));
        let back = plan(&all, &meanwhile);
        let had = before.iter().zip(&back).filter(|(piece, _)| piece.owner == Some(4));
        let again = had.filter(|(_, owner)| **owner == 4).count();
        assert!(again >= 70, "{again} of 100");
    }

    proptest! {
        /// From any distribution, however it came about.
        #[test]
        fn shares_follow_capacities_and_only_what_must_move_moves(
            capacities in proptest::collection::vec(1_u32..20, 1..12),
            owners in proptest::collection::vec(proptest::option::of(any::<u16>()), 1..200),
        ) {
            let all = candidates(&capacities);
            let owner = |owner: Option<u16>| owner.map(|owner| usize::from(owner) % all.len());
            let pieces: Vec<Piece> = owners.into_iter().zip(0..)
                .map(|(of, slot)| Piece { slot, owner: owner(of) })
                .collect();
            let planned = plan(&all, &pieces);
            let whole: u32 = capacities.iter().sum();
            let mut must_move = 0;
            for (member, capacity) in capacities.iter().enumerate() {
                let exact = pieces.len() as f64 * f64::from(*capacity) / f64::from(whole);
                let count = planned.iter().filter(|owner| **owner == member).count();
                prop_assert!((count as f64 - exact).abs() < 1.0, "{} for {}", count, exact);
                let had = pieces.iter().filter(|piece| piece.owner == Some(member)).count();
                must_move += had.saturating_sub(count);
            }
            must_move += pieces.iter().filter(|piece| piece.owner.is_none()).count();
            prop_assert_eq!(moved(&pieces, &planned), must_move);
        }

        /// Members carry out their parts in any order, and look again at any time.
        #[test]
        fn a_plan_carried_out_in_part_is_still_the_plan(
            capacities in proptest::collection::vec(1_u32..20, 1..9),
            steps in proptest::collection::vec((proptest::option::of(any::<u16>()), 0_u8..3), 1..120),
        ) {
            let all = candidates(&capacities);
            let owner = |owner: Option<u16>| owner.map(|owner| usize::from(owner) % all.len());
            let pieces: Vec<Piece> = steps.iter().zip(0..)
                .map(|((of, _), slot)| Piece { slot, owner: owner(*of) })
                .collect();
            let planned = plan(&all, &pieces);
            let partly: Vec<Piece> = pieces.iter().zip(&steps).zip(&planned)
                .map(|((piece, (_, step)), planned)| match (piece.owner, step) {
                    (Some(owner), _) if owner == *planned => *piece,
                    (_, 0) => *piece,
                    (_, 1) => Piece { owner: None, ..*piece },
                    (_, _) => Piece { owner: Some(*planned), ..*piece },
                })
                .collect();
            prop_assert_eq!(plan(&all, &partly), planned);
        }
    }
}
