//! Slot assignment: which member of a group should own which slot, computed by every member for itself.
//!
//! ```text
//!   members and current owners --> plan --> planned owners
//!                                            | differs: the owner drains and releases
//!                                            | free: the planned owner takes it
//! ```
//!
//! Three rules, in this order. *Balance*: each member gets its share by capacity, to within less than one slot.
//! *Stickiness*: an owner within its share keeps its slots, so as few as possible move. *Affinity*: if there is a
//! choice, the best rendezvous score decides ([`super::score`]), so a member that returns gets back the slots it had.
//!
//! Members do not exchange their plans, and a plan is carried out by many commits. So **a plan that is carried out in
//! part must lead to the same plan**: a member that plans in between computes the rest of it, not another one. A
//! property test checks that.

use super::score::{Scorer, winner};
use std::cmp::Reverse;

/// A member that slots can be given to.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) scorer: Scorer,
    /// Its weight.
    pub(super) capacity: u32,
}

impl Candidate {
    pub(super) fn new(group: &str, member: &str, capacity: u32) -> Self {
        Self { scorer: Scorer::new(group, member, capacity), capacity: capacity.max(1) }
    }
}

/// The unit of assignment: a slot, or several that are being merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The slot's number; for several slots, that of the first.
    pub(super) slot: u32,
    /// The current owner, as an index into the candidates.
    pub(super) owner: Option<usize>,
}

/// The planned owner of each of `pieces`, as indices into `candidates`. Empty if there are no candidates.
///
/// The candidates may be in any order, but all members must use the same; the pieces must be ordered by number.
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
        let best = winner(open.map(|member| (member, candidates[member].scorer)), slot);
        // The shares add up to the number of pieces, so some candidate always has room.
        let best = best.unwrap_or_default();
        room[best] = room[best].saturating_sub(1);
        best
    };
    let chosen = planned.into_iter().zip(pieces);
    chosen.map(|(owner, piece)| owner.unwrap_or_else(|| choose(piece.slot))).collect()
}

/// How many pieces each candidate should have: its share by capacity, rounded so that the shares add up. If possible,
/// the remainder goes to candidates that own an extra piece already.
fn shares(candidates: &[Candidate], owned: &[usize], pieces: usize) -> Vec<usize> {
    let total: u64 = candidates.iter().map(|candidate| u64::from(candidate.capacity)).sum();
    let part = |candidate: &Candidate| pieces as u64 * u64::from(candidate.capacity);
    let mut shares: Vec<usize> =
        candidates.iter().map(|candidate| (part(candidate) / total) as usize).collect();
    let mut order: Vec<usize> = (0..candidates.len()).collect();
    order.sort_by_key(|&member| {
        let candidate = &candidates[member];
        let fraction = part(candidate) % total;
        Reverse((
            fraction > 0,
            owned[member] > shares[member],
            fraction,
            candidate.scorer.tie_breaker(),
        ))
    });

    let remainder = pieces - shares.iter().sum::<usize>();
    order.into_iter().take(remainder).for_each(|member| shares[member] += 1);
    shares
}

/// The `surplus` pieces that `member` should give up: first those for which another member has the best score, since
/// that member may have owned them before; then those with the worst score.
fn give_up(
    candidates: &[Candidate],
    pieces: &[Piece],
    member: usize,
    surplus: usize,
) -> impl Iterator<Item = usize> {
    let affinity = |piece: &Piece| {
        let score = candidates[member].scorer.of(piece.slot);
        let best = candidates.iter().all(|other| other.scorer.of(piece.slot) >= score);
        (best, Reverse(score))
    };
    let owned = pieces.iter().enumerate().filter(|(_, piece)| piece.owner == Some(member));
    let mut ranked: Vec<_> = owned.map(|(at, piece)| (affinity(piece), at)).collect();
    ranked.sort_unstable();
    ranked.into_iter().take(surplus).map(|(_, at)| at)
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

    /// Removes the candidate `gone`: its pieces become free, and later indices move down.
    fn without(pieces: &[Piece], gone: usize) -> Vec<Piece> {
        let owner = |owner: usize| (owner != gone).then(|| owner - usize::from(owner > gone));
        pieces.iter().map(|piece| Piece { owner: piece.owner.and_then(owner), ..*piece }).collect()
    }

    fn moved(before: &[Piece], after: &[usize]) -> usize {
        before.iter().zip(after).filter(|(piece, owner)| piece.owner != Some(**owner)).count()
    }

    #[test]
    fn new_member_takes_its_share_and_nothing_else_moves() {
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
    fn returning_member_gets_most_of_its_slots_back() {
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
        /// From any initial assignment.
        #[test]
        fn shares_follow_capacities_with_minimal_moves(
            capacities in proptest::collection::vec(1_u32..20, 1..12),
            owners in proptest::collection::vec(proptest::option::of(any::<u16>()), 1..200),
        ) {
            let all = candidates(&capacities);
            let owner = |owner: Option<u16>| owner.map(|owner| usize::from(owner) % all.len());
            let pieces: Vec<Piece> = owners.into_iter().zip(0..)
                .map(|(of, slot)| Piece { slot, owner: owner(of) })
                .collect();
            let planned = plan(&all, &pieces);
            let total: u32 = capacities.iter().sum();
            let mut must_move = 0;
            for (member, capacity) in capacities.iter().enumerate() {
                let exact = pieces.len() as f64 * f64::from(*capacity) / f64::from(total);
                let count = planned.iter().filter(|owner| **owner == member).count();
                prop_assert!((count as f64 - exact).abs() < 1.0, "{} for {}", count, exact);
                let had = pieces.iter().filter(|piece| piece.owner == Some(member)).count();
                must_move += had.saturating_sub(count);
            }
            must_move += pieces.iter().filter(|piece| piece.owner.is_none()).count();
            prop_assert_eq!(moved(&pieces, &planned), must_move);
        }

        /// Members carry out their parts in any order, and replan at any time.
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
