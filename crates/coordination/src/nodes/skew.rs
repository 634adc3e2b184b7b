//! Clock skew estimation: the offset of another node's clock, from the four timestamps of one round trip.
//!
//! ```text
//!   ours    sent ------------------------ back          offset = ((came - sent) + (left - back)) / 2
//!                 \                     /               rtt    = (back - sent) - (left - came)
//!   theirs         came ------------ left
//! ```
//!
//! The error of an offset is at most half its round trip, so the exchange with the shortest round trip is the most
//! accurate (F. Cristian, "Probabilistic clock synchronization", 1989). The last few exchanges count, except those that
//! a later one contradicts, so that a clock jump shows at once.

use outrigger_kernel::Wall;
use std::{collections::VecDeque, time::Duration};

/// How many exchanges are kept for each node.
const EXCHANGES_MAX: usize = 8;

/// The four timestamps of an exchange, each by the wall clock of the node that took it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// When this node sent its heartbeat.
    pub sent: Wall,
    /// When the other node received it.
    pub came: Wall,
    /// When the other node sent its reply.
    pub left: Wall,
    /// When this node received the reply.
    pub back: Wall,
}

/// The offset of another node's clock from this node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    /// Milliseconds that it is ahead; negative when it is behind.
    pub ahead_ms: i64,
    /// The error bound of the offset.
    pub within: Duration,
}

impl Skew {
    /// Whether the clocks are certainly further apart than `allowed`.
    #[must_use]
    pub fn exceeds(self, allowed: Duration) -> bool {
        Duration::from_millis(self.ahead_ms.unsigned_abs()) > allowed.saturating_add(self.within)
    }
}

/// The last exchanges with one node.
#[derive(Clone, Debug, Default)]
pub struct Exchanges(VecDeque<(u64, i64)>);

impl Exchanges {
    /// Records an exchange. One with a negative round trip (a clock was set meanwhile) is ignored.
    pub fn record(&mut self, exchange: Exchange) {
        let [sent, came, left, back] =
            [exchange.sent, exchange.came, exchange.left, exchange.back].map(signed);
        let trip = (back - sent) - (left - came);
        let Ok(trip) = u64::try_from(trip) else { return };
        let ahead = i64::midpoint(came - sent, left - back);
        // Drop exchanges that contradict the new one: a clock was set in between.
        self.0.retain(|(old, before)| before.abs_diff(ahead) <= (old + trip) / 2 + 2);
        if self.0.len() >= EXCHANGES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((trip, ahead));
    }

    /// Forgets all exchanges, after this node's clock was set.
    pub fn forget(&mut self) {
        self.0.clear();
    }

    /// The best estimate; `None` before the first exchange.
    #[must_use]
    pub fn skew(&self) -> Option<Skew> {
        let (trip, ahead_ms) = self.0.iter().min_by_key(|(trip, _)| *trip)?;
        // Clocks are read in whole milliseconds.
        Some(Skew { ahead_ms: *ahead_ms, within: Duration::from_millis(trip / 2 + 1) })
    }
}

/// The median skew: this node's clock is wrong if most other nodes say so, and one broken clock among many has no
/// effect.
#[must_use]
pub fn median(skews: impl IntoIterator<Item = Skew>) -> Option<Skew> {
    let mut all: Vec<Skew> = skews.into_iter().collect();
    all.sort_by_key(|skew| skew.ahead_ms);
    all.get(all.len() / 2).copied()
}

/// Times are capped at the year 10889, so that timestamps from other nodes cannot overflow a sum.
fn signed(wall: Wall) -> i64 {
    i64::try_from(wall.0.min(1 << 48)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Exchange, Exchanges, Skew, median};
    use outrigger_kernel::Wall;
    use proptest::prelude::*;
    use std::time::Duration;

    /// An exchange with a clock that is `ahead` ms ahead, which takes `there` ms out and `back` ms back.
    fn exchange(ahead: i64, there: u64, back: u64) -> Exchange {
        let theirs = |ours: u64| Wall(ours.saturating_add_signed(ahead));
        let sent = 1_000_000;
        let left = sent + there + 500;
        Exchange {
            sent: Wall(sent),
            came: theirs(sent + there),
            left: theirs(left),
            back: Wall(left + back),
        }
    }

    proptest! {
        #[test]
        fn true_skew_is_within_the_error_bound(
            ahead in -100_000_i64..100_000,
            trips in proptest::collection::vec((0_u64..400, 0_u64..400), 1..20),
        ) {
            let mut exchanges = Exchanges::default();
            for (there, back) in &trips {
                exchanges.record(exchange(ahead, *there, *back));
            }
            let estimate = exchanges.skew().unwrap();
            let wrong = Duration::from_millis(estimate.ahead_ms.abs_diff(ahead));
            prop_assert!(wrong <= estimate.within, "{estimate:?} for {ahead}");
            let recent = trips.iter().rev().take(8).map(|(there, back)| there + back);
            prop_assert_eq!(estimate.within, Duration::from_millis(recent.min().unwrap() / 2 + 1));
        }
    }

    #[test]
    fn impossible_exchange_is_ignored() {
        let mut exchanges = Exchanges::default();
        let impossible =
            Exchange { sent: Wall(10), came: Wall(0), left: Wall(u64::MAX), back: Wall(11) };
        exchanges.record(impossible);
        assert_eq!(exchanges.skew(), None);
        exchanges.record(exchange(300, 1, 1));
        assert_eq!(exchanges.skew().map(|skew| skew.ahead_ms), Some(300));
        exchanges.forget();
        assert_eq!(exchanges.skew(), None);
    }

    #[test]
    fn a_clock_that_is_set_shows_at_once() {
        let mut exchanges = Exchanges::default();
        let allowed = Duration::from_millis(500);
        for (ahead, back, exceeds) in [
            (40, 1, false),
            (501, 30, false),
            (501, 1, false),
            (600, 90, true),
            (-501, 1, false),
            (-600, 1, true),
        ] {
            exchanges.record(exchange(ahead, 1, back));
            let estimate = exchanges.skew().unwrap();
            assert!(
                estimate.ahead_ms.abs_diff(ahead)
                    <= u64::try_from(estimate.within.as_millis()).unwrap()
            );
            assert_eq!(estimate.exceeds(allowed), exceeds, "{ahead}: {estimate:?}");
        }
    }

    #[test]
    fn one_broken_clock_among_many_is_outvoted() {
        let skew = |ahead_ms| Skew { ahead_ms, within: Duration::ZERO };
        assert_eq!(median([]), None);
        assert_eq!(median([skew(3), skew(-86_400_000), skew(1)]), Some(skew(1)));
        assert_eq!(median([skew(900), skew(905), skew(2)]), Some(skew(900)));
    }
}
