//! Clock skew estimation: the offset of another node's clock, from the four timestamps of one round trip.
//!
//! ```text
//!   ours    sent ------------------------ back          offset = ((came - sent) + (left - back)) / 2
//!                 \                     /               rtt    = (back - sent) - (left - came)
//!   theirs         came ------------ left
//! ```
//!
//! An offset is wrong by half its round trip at most, so the exchange with the shortest one says it best (F. Cristian,
//! "Probabilistic clock synchronization", 1989). The last few count, and none that a later one proves wrong, so that a clock
//! that is set shows at once.

use outrigger_kernel::Wall;
use std::{collections::VecDeque, time::Duration};

/// Exchanges that are remembered of each node.
const EXCHANGES_MAX: usize = 8;

/// The four times of an exchange, by the wall clocks of those who took them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// When we sent.
    pub sent: Wall,
    /// When it came there.
    pub came: Wall,
    /// When the other side sent.
    pub left: Wall,
    /// When that came here.
    pub back: Wall,
}

/// How far another clock is from ours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    /// Milliseconds that it is ahead; negative when it is behind.
    pub ahead_ms: i64,
    /// By how much that may be wrong.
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
    /// Learns of an exchange. One that cannot have been (a clock was set while it went on) says nothing.
    pub fn learn(&mut self, exchange: Exchange) {
        let [sent, came, left, back] =
            [exchange.sent, exchange.came, exchange.left, exchange.back].map(signed);
        let trip = (back - sent) - (left - came);
        let Ok(trip) = u64::try_from(trip) else { return };
        let ahead = i64::midpoint(came - sent, left - back);
        // Two that cannot both be right: a clock was set in between.
        self.0.retain(|(old, before)| before.abs_diff(ahead) <= (old + trip) / 2 + 2);
        if self.0.len() >= EXCHANGES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((trip, ahead));
    }

    /// Forgets them all: our own clock was set.
    pub fn forget(&mut self) {
        self.0.clear();
    }

    /// What they say; nothing before the first one.
    #[must_use]
    pub fn skew(&self) -> Option<Skew> {
        let (trip, ahead_ms) = self.0.iter().min_by_key(|(trip, _)| *trip)?;
        // Clocks are read in whole milliseconds.
        Some(Skew { ahead_ms: *ahead_ms, within: Duration::from_millis(trip / 2 + 1) })
    }
}

/// How far the others are from us, by the one in the middle: our own clock is wrong when most of them say so, and one
/// broken clock among many says nothing.
#[must_use]
pub fn median(skews: impl IntoIterator<Item = Skew>) -> Option<Skew> {
    let mut all: Vec<Skew> = skews.into_iter().collect();
    all.sort_by_key(|skew| skew.ahead_ms);
    all.get(all.len() / 2).copied()
}

/// Times that are as far as the year 10889 are that year's end: what comes from outside must not overflow a sum.
fn signed(wall: Wall) -> i64 {
    i64::try_from(wall.0.min(1 << 48)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Exchange, Exchanges, Skew, median};
    use outrigger_kernel::Wall;
    use proptest::prelude::*;
    use std::time::Duration;

    /// An exchange with a clock that is `ahead`, in 10 ms there and `back` ms back.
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
        fn the_true_skew_is_within_what_is_said(
            ahead in -100_000_i64..100_000,
            trips in proptest::collection::vec((0_u64..400, 0_u64..400), 1..20),
        ) {
            let mut exchanges = Exchanges::default();
            for (there, back) in &trips {
                exchanges.learn(exchange(ahead, *there, *back));
            }
            let said = exchanges.skew().unwrap();
            let wrong = Duration::from_millis(said.ahead_ms.abs_diff(ahead));
            prop_assert!(wrong <= said.within, "{said:?} for {ahead}");
            let recent = trips.iter().rev().take(8).map(|(there, back)| there + back);
            prop_assert_eq!(said.within, Duration::from_millis(recent.min().unwrap() / 2 + 1));
        }
    }

    #[test]
    fn what_cannot_be_says_nothing() {
        let mut exchanges = Exchanges::default();
        let lie = Exchange { sent: Wall(10), came: Wall(0), left: Wall(u64::MAX), back: Wall(11) };
        exchanges.learn(lie);
        assert_eq!(exchanges.skew(), None);
        exchanges.learn(exchange(300, 1, 1));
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
            exchanges.learn(exchange(ahead, 1, back));
            let said = exchanges.skew().unwrap();
            assert!(
                said.ahead_ms.abs_diff(ahead) <= u64::try_from(said.within.as_millis()).unwrap()
            );
            assert_eq!(said.exceeds(allowed), exceeds, "{ahead}: {said:?}");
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
