//! The order in which a connection tries a host's addresses: its home address first if it has one, else round-robin,
//! and last those that failed recently.
//!
//! An address that was tried before the one that answered has lost. It costs that connection a quarter of a second, or
//! nothing if it refuses; for [`LAST_FOR`] the others go first. So an unreachable address family does not delay every
//! connection.
//!
//! Calls are spread over the addresses of one family: the first that answered, until none of its addresses does.

use outrigger_kernel::Mono;
use std::{net::SocketAddr, time::Duration};

/// How long an address that lost is tried last.
pub(super) const LAST_FOR: Duration = Duration::from_secs(60);
/// The maximum number of such addresses that are remembered.
const LOST_MAX: usize = 64;

/// The state that orders the addresses of one host.
#[derive(Debug, Default)]
pub(super) struct AddressOrder {
    next: usize,
    /// The addresses that lost, and until when each is tried last.
    lost: Vec<(SocketAddr, Mono)>,
    /// Whether IPv6 is the family that calls are spread over.
    is_v6: Option<bool>,
}

impl AddressOrder {
    /// The addresses in the order in which a connection at `now` tries them.
    pub(super) fn sort(
        &mut self,
        addresses: Vec<SocketAddr>,
        home: Option<SocketAddr>,
        now: Mono,
    ) -> Vec<SocketAddr> {
        self.lost.retain(|(_, until)| now < *until);
        let (last, mut first): (Vec<_>, Vec<_>) =
            addresses.into_iter().partition(|address| self.has_lost(*address));
        let home_index = first.iter().position(|address| Some(*address) == home);
        if let Some(index) = home_index {
            first.rotate_left(index);
        } else if !first.is_empty() {
            let start = self.next % first.len();
            first.rotate_left(start);
            self.next = self.next.wrapping_add(1);
        }
        first.extend(last);
        first
    }

    /// Records that `winner`, one of `all`, connected; `tried` lists the addresses tried, in order. Returns whether the
    /// family for calls was chosen again.
    pub(super) fn won(
        &mut self,
        winner: SocketAddr,
        tried: &[SocketAddr],
        all: &[SocketAddr],
        now: Mono,
    ) -> bool {
        let before = tried.iter().copied().take_while(|address| *address != winner);
        let lost: Vec<SocketAddr> = before.collect();
        self.lost.retain(|(known, _)| *known != winner && !lost.contains(known));
        self.lost.extend(lost.into_iter().map(|address| (address, now.plus(LAST_FOR))));
        let too_many = self.lost.len().saturating_sub(LOST_MAX);
        self.lost.drain(..too_many);
        let answers = |address: &SocketAddr| self.is_chosen(*address) && !self.has_lost(*address);
        if all.iter().any(answers) {
            return false;
        }
        self.is_v6 = Some(winner.is_ipv6());
        true
    }

    /// Whether `address` is of the family that calls are spread over.
    pub(super) fn is_chosen(&self, address: SocketAddr) -> bool {
        self.is_v6 == Some(address.is_ipv6())
    }

    fn has_lost(&self, address: SocketAddr) -> bool {
        self.lost.iter().any(|(lost, _)| *lost == address)
    }
}

#[cfg(test)]
mod tests {
    use super::AddressOrder;
    use outrigger_kernel::Mono;
    use std::{collections::BTreeSet, net::SocketAddr};

    #[test]
    fn addresses_rotate_and_one_that_lost_comes_last_for_a_minute() {
        let all: Vec<SocketAddr> =
            (1..=3).map(|host| SocketAddr::from(([10, 0, 0, host], 80))).collect();
        let mut order = AddressOrder::default();
        let first = |order: &mut AddressOrder, now| order.sort(all.clone(), None, now)[0];
        let tried: BTreeSet<_> = (0..3).map(|_| first(&mut order, Mono(0))).collect();
        assert_eq!(tried.len(), 3);
        assert!(order.won(all[1], &all, &all, Mono(0)));
        for _ in 0..4 {
            let sorted = order.sort(all.clone(), None, Mono(1));
            assert!(sorted.len() == 3 && sorted[2] == all[0], "{sorted:?}");
        }

        // An address recovers after a minute, or as soon as it answers.
        let later = Mono(60_000_000_000);
        assert!((0..3).any(|_| first(&mut order, later) == all[0]));
        order.won(all[1], &all, &all, later);
        assert!(!order.won(all[0], &all[..1], &all, later));
        assert!((0..3).any(|_| first(&mut order, later) == all[0]));
        assert!(order.sort(Vec::new(), None, later).is_empty());
    }

    #[test]
    fn the_home_address_comes_first_and_an_unreachable_family_is_abandoned() {
        let all: Vec<SocketAddr> = ["10.0.0.1:80", "10.0.0.2:80", "[fd00::1]:80", "[fd00::2]:80"]
            .map(|text| text.parse().unwrap())
            .to_vec();
        let mut order = AddressOrder::default();
        assert!(!all.iter().any(|address| order.is_chosen(*address)), "none has answered");
        assert!(order.won(all[3], &all[3..], &all, Mono(0)));
        for home in &all {
            assert_eq!(order.sort(all.clone(), Some(*home), Mono(0))[0], *home);
        }

        // One of two is gone, then the other one.
        assert!(!order.won(all[0], &[all[2], all[0]], &all, Mono(0)));
        assert_ne!(order.sort(all.clone(), Some(all[2]), Mono(0))[0], all[2]);
        assert!(order.is_chosen(all[2]) && !order.is_chosen(all[0]));
        assert!(order.won(all[0], &[all[3], all[0]], &all, Mono(0)));
        assert!(order.is_chosen(all[1]) && !order.is_chosen(all[2]));
    }
}
