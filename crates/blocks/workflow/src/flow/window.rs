//! [`Window`]: the starts of a group within the period of its rate. Pure.
//!
//! Starts that are close in time are counted together, at the time of the last. So the row stays small whatever the limit is, and
//! no period ever has more starts than the limit.

use outrigger_kernel::whole_micros;
use outrigger_resources::saga::Rate;

/// Into how many parts a period is divided. Starts in one part are counted together.
const PARTS: u64 = 64;

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Window {
    /// The earliest first.
    #[prost(message, repeated, tag = "1")]
    starts: Vec<Starts>,
    /// The ids of the instances that were admitted, and are not known to have begun. They become starts when they have.
    #[prost(string, repeated, tag = "2")]
    pub(super) pending: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Starts {
    #[prost(uint64, tag = "1")]
    last_us: u64,
    #[prost(uint32, tag = "2")]
    count: u32,
}

fn period_us(rate: Rate) -> u64 {
    whole_micros(rate.period)
}

impl Window {
    /// Forgets the starts that no longer count at `now_us`.
    pub(super) fn advance(&mut self, rate: Rate, now_us: u64) {
        self.starts.retain(|starts| starts.last_us.saturating_add(period_us(rate)) > now_us);
        // The clock may have been set back.
        self.starts.iter_mut().for_each(|starts| starts.last_us = starts.last_us.min(now_us));
    }

    /// How many more instances may start now.
    pub(super) fn room(&self, rate: Rate) -> u32 {
        self.starts.iter().fold(rate.limit, |room, starts| room.saturating_sub(starts.count))
    }

    /// If no instance may start now, when the earliest starts no longer count.
    pub(super) fn full_until(&self, rate: Rate) -> Option<u64> {
        if self.room(rate) > 0 {
            return None;
        }
        let earliest = self.starts.first()?;
        Some(earliest.last_us.saturating_add(period_us(rate)))
    }

    pub(super) fn add(&mut self, rate: Rate, now_us: u64, count: u32) {
        let part_us = (period_us(rate) / PARTS).max(1);
        match self.starts.last_mut() {
            _ if count == 0 => {}
            Some(latest) if latest.last_us / part_us == now_us / part_us => {
                latest.last_us = now_us;
                latest.count += count;
            }
            _ => self.starts.push(Starts { last_us: now_us, count }),
        }
    }
}

#[cfg(test)]
#[test]
fn no_period_has_more_starts_than_the_limit_and_the_row_stays_small() {
    let rate = Rate { limit: 500, period: std::time::Duration::from_secs(1) };
    let mut window = Window::default();
    let mut started = Vec::new();
    for now_us in (0..10_000_000).step_by(700) {
        window.advance(rate, now_us);
        if window.room(rate) > 0 {
            window.add(rate, now_us, 1);
            started.push(now_us);
        }
        assert!(window.starts.len() <= PARTS as usize + 1);
    }
    assert!(started.windows(501).all(|run| run[500] - run[0] >= 1_000_000));
    assert!(started.len() >= 4_900, "{}", started.len());
}
