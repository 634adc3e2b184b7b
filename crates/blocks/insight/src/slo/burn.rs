//! Burn rates and alerts, by the multi-window rules of Google's SRE workbook. Pure.

use crate::{
    history::{HOURS, MINUTES},
    objective::Tally,
};
use std::collections::BTreeMap;

/// The window of an error budget, in minutes.
pub(crate) const BUDGET_MINUTES: u64 = 30 * 24 * 60;
/// The windows of the rules, with their lengths in minutes.
pub(crate) const WINDOWS: [(&str, u64); 5] =
    [("5m", 5), ("30m", 30), ("1h", 60), ("6h", 360), ("3d", 4_320)];
/// The fewest bad operations in the long window of an alert. Without this, one failure at one call a minute would page.
const BAD_MIN: u64 = 5;

/// An alert fires if the budget burns faster than `rate` over both windows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rule {
    pub(crate) severity: &'static str,
    pub(crate) rate: f64,
    pub(crate) long: (&'static str, u64),
    pub(crate) short: (&'static str, u64),
}

pub(crate) const RULES: [Rule; 3] = [
    Rule { severity: "page", rate: 14.4, long: WINDOWS[2], short: WINDOWS[0] },
    Rule { severity: "page", rate: 6.0, long: WINDOWS[3], short: WINDOWS[1] },
    Rule { severity: "ticket", rate: 1.0, long: WINDOWS[4], short: WINDOWS[3] },
];

/// The tallies of one SLO, by the start of their minutes and hours.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tallies {
    pub(crate) minutes: BTreeMap<u64, Tally>,
    pub(crate) hours: BTreeMap<u64, Tally>,
}

impl Tallies {
    /// The sum of the last `minutes`, with the whole of the minute or hour in which they begin.
    pub(crate) fn last(&self, minutes: u64, now_ms: u64) -> Tally {
        let (step, tallies) = if minutes * 60_000 < MINUTES.kept_ms() {
            (MINUTES, &self.minutes)
        } else {
            (HOURS, &self.hours)
        };
        tallies
            .range(step.start_of(now_ms.saturating_sub(minutes * 60_000))..)
            .map(|(_, tally)| *tally)
            .sum()
    }

    /// The most severe rule that fires.
    pub(crate) fn firing(&self, percent: f64, now_ms: u64) -> Option<Rule> {
        RULES.into_iter().find(|rule| {
            let [long, short] =
                [rule.long.1, rule.short.1].map(|minutes| self.last(minutes, now_ms));
            let burns =
                |tally: Tally| tally.burn_rate(percent).is_some_and(|rate| rate > rule.rate);
            long.bad >= BAD_MIN && burns(long) && burns(short)
        })
    }
}
