//! Outlier ejection: an endpoint that does worse than its peers gets no traffic for a while.
//!
//! ```text
//!   IN --- consecutive failures, or judged an outlier ---> OUT --- time is up ---> PROBATION
//!    ^                                                      ^                     one call at a time
//!    |                                                      +----- a failure ---------|
//!    +--------------- slow start <------------------------------- a success ----------+
//! ```
//!
//! | cause | rule | defaults |
//! |---|---|---|
//! | failures in a row | at once | 5 |
//! | failing | per interval: the share of failures is *surely* (Wilson, three sigma) above the set's median by a margin, or by three times the spread | 10 s, margin 0.05, 3 endpoints of 20 calls |
//! | slow | per interval: nine of ten calls take more than a multiple of the set's median of the same | 3 times, at least 5 ms |
//!
//! Median and median deviation, not mean and sigma: of five endpoints, two bad ones move the mean so far that neither
//! is an outlier, and the z-score of a single one cannot exceed 2. The lower Wilson bound keeps a few unlucky calls
//! from being taken for a fault.
//!
//! An ejection lasts `ejection_base` (10 s) times the ejection count, at most `ejection_max` (300 s), give or take a
//! tenth, so that many callers do not return together. Every interval without an ejection lowers the count by one. At
//! most `ejected_share_max` (0.3) of the endpoints are ejected at a time, but one may always be, and never the last.
//!
//! The base is a third of Envoy's: a probation of one call at a time makes an early return cheap.
//!
//! Sources: Envoy's outlier detection; Wilson, "Probable Inference", 1927.

use std::time::Duration;

/// When endpoints are ejected, and for how long.
#[derive(Clone, Debug, PartialEq)]
pub struct OutlierSettings {
    /// Ejected after this many failures in a row; 0 for never.
    pub consecutive_failures: u32,
    /// How often the endpoints are compared; at least 100 ms.
    pub interval: Duration,
    /// How far the share of failures must be above the set's median; 1 or more turns this off.
    pub failure_margin: f64,
    /// How many times the set's median an endpoint's latency must be; 0 turns this off.
    pub latency_factor: f64,
    /// The minimum number of calls in an interval for an endpoint to be evaluated.
    pub requests_min: u32,
    /// The minimum number of endpoints with `requests_min` calls.
    pub endpoints_min: usize,
    /// How long the first ejection lasts.
    pub ejection_base: Duration,
    /// How long an ejection lasts at most.
    pub ejection_max: Duration,
    /// The share of the endpoints that may be ejected at a time.
    pub ejected_share_max: f64,
}

impl Default for OutlierSettings {
    fn default() -> Self {
        Self {
            consecutive_failures: 5,
            interval: Duration::from_secs(10),
            failure_margin: 0.05,
            latency_factor: 3.0,
            requests_min: 20,
            endpoints_min: 3,
            ejection_base: Duration::from_secs(10),
            ejection_max: Duration::from_secs(300),
            ejected_share_max: 0.3,
        }
    }
}

impl OutlierSettings {
    /// How many of `count` endpoints may be ejected at a time.
    pub(super) fn ejected_max(&self, count: usize) -> usize {
        let share = self.ejected_share_max.clamp(0.0, 1.0) * count as f64;
        (share as usize).max(1).min(count.saturating_sub(1))
    }

    /// How long an ejection lasts at an ejection count of `nth` (from 1), given random bits.
    pub(super) fn ejection_time(&self, nth: u32, random: u64) -> Duration {
        let nominal = self.ejection_base.saturating_mul(nth.max(1)).min(self.ejection_max);
        let spread = 0.9 + 0.2 * (random >> 40) as f64 / f64::from(1 << 24);
        Duration::try_from_secs_f64(nominal.as_secs_f64() * spread).unwrap_or(nominal)
    }
}

/// Why an endpoint was ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// It failed too often in a row.
    ConsecutiveFailures,
    /// It failed more often than the others.
    Failing,
    /// It was slower than the others.
    Slow,
}

/// The outcomes of one endpoint in one interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct IntervalReport {
    pub(super) index: usize,
    pub(super) failures: u32,
    pub(super) successes: u32,
    pub(super) p90: Option<Duration>,
}

impl IntervalReport {
    fn calls(&self) -> u32 {
        self.failures.saturating_add(self.successes)
    }

    fn failure_share(&self) -> f64 {
        f64::from(self.failures) / f64::from(self.calls().max(1))
    }

    /// The Wilson lower bound of the true share of failures (three sigma: wrong once in seven hundred).
    fn failure_share_lower_bound(&self) -> f64 {
        const SIGMAS: f64 = 3.0;
        let calls = f64::from(self.calls().max(1));
        let share = self.failure_share();
        let z2 = SIGMAS * SIGMAS / calls;
        let middle = share + z2 / 2.0;
        let spread = SIGMAS * (share * (1.0 - share) / calls + z2 / calls / 4.0).sqrt();
        (middle - spread) / (1.0 + z2)
    }
}

/// The outliers among the endpoints: failing ones before slow ones, worst first.
pub(super) fn find_outliers(
    reports: &[IntervalReport],
    settings: &OutlierSettings,
) -> Vec<(usize, Cause)> {
    let enough = |report: &&IntervalReport| report.calls() >= settings.requests_min.max(1);
    let evaluated: Vec<&IntervalReport> = reports.iter().filter(enough).collect();
    if evaluated.len() < settings.endpoints_min.max(2) {
        return Vec::new();
    }
    let mut outliers: Vec<(f64, usize, Cause)> = Vec::new();

    let middle = median(evaluated.iter().map(|report| report.failure_share()));
    let deviation = median(evaluated.iter().map(|report| (report.failure_share() - middle).abs()));
    let limit = middle + settings.failure_margin.max(3.0 * 1.4826 * deviation);
    for report in &evaluated {
        let share = report.failure_share_lower_bound();
        if share > limit {
            outliers.push((1.0 + share, report.index, Cause::Failing));
        }
    }

    let latency = |report: &&IntervalReport| report.p90.map(|p90| p90.as_secs_f64());
    let usual = median(evaluated.iter().filter_map(latency));
    let limit = (usual * settings.latency_factor).max(0.005);
    let ejects_slow = settings.latency_factor > 0.0;
    for report in &evaluated {
        if ejects_slow
            && let Some(latency) = latency(report)
            && latency > limit
            && !outliers.iter().any(|(_, index, _)| *index == report.index)
        {
            outliers.push((1.0 - limit / latency, report.index, Cause::Slow));
        }
    }
    outliers.sort_by(|(severity, ..), (other, ..)| other.total_cmp(severity));
    outliers.into_iter().map(|(_, index, cause)| (index, cause)).collect()
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => values[odd / 2],
        even => (values[even / 2 - 1] + values[even / 2]) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, IntervalReport, OutlierSettings, find_outliers};
    use crate::rng::mixed;
    use std::time::Duration;

    fn report(index: usize, failures: u32, successes: u32, p90_ms: u64) -> IntervalReport {
        let p90 = (successes > 0).then(|| Duration::from_millis(p90_ms));
        IntervalReport { index, failures, successes, p90 }
    }

    #[test]
    fn two_outliers_among_five_endpoints_are_both_found() {
        let settings = OutlierSettings::default();
        let mut reports: Vec<IntervalReport> = (0..5).map(|i| report(i, 1, 199, 20)).collect();
        reports[1] = report(1, 100, 100, 20);
        reports[3] = report(3, 160, 40, 20);
        assert_eq!(find_outliers(&reports, &settings), [(3, Cause::Failing), (1, Cause::Failing)]);
        reports[1] = report(1, 0, 200, 200);
        assert_eq!(find_outliers(&reports, &settings), [(3, Cause::Failing), (1, Cause::Slow)]);
    }

    #[test]
    fn when_all_are_bad_none_is_an_outlier() {
        let settings = OutlierSettings::default();
        let reports: Vec<IntervalReport> = (0..5).map(|i| report(i, 200, 0, 0)).collect();
        assert_eq!(find_outliers(&reports, &settings), []);
        let reports: Vec<IntervalReport> =
            (0..5).map(|i| report(i, 60 + i as u32, 140, 500)).collect();
        assert_eq!(find_outliers(&reports, &settings), []);
    }

    #[test]
    fn a_day_of_base_errors_ejects_no_endpoint() {
        let settings = OutlierSettings::default();
        let mut random = 0_u64;
        let mut failure = || {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            // One in two hundred.
            u32::from(mixed(random) < u64::MAX / 200)
        };
        for _ in 0..8_640 {
            let mut report = |index| {
                let failures = (0..100).map(|_| failure()).sum();
                report(index, failures, 100 - failures, 20)
            };
            let reports: Vec<IntervalReport> = (0..10).map(&mut report).collect();
            assert_eq!(find_outliers(&reports, &settings), [], "{reports:?}");
        }
    }

    #[test]
    fn few_calls_eject_no_endpoint() {
        let settings = OutlierSettings::default();
        let mut reports: Vec<IntervalReport> = (0..5).map(|i| report(i, 0, 100, 20)).collect();
        reports[2] = report(2, 3, 17, 20);
        assert_eq!(find_outliers(&reports, &settings), []);
        reports[2] = report(2, 19, 0, 20);
        assert_eq!(find_outliers(&reports, &settings), []);
    }

    #[test]
    fn one_endpoint_may_always_be_ejected_but_never_all() {
        let settings = OutlierSettings::default();
        let most: Vec<usize> = [0, 1, 2, 5, 10, 100].map(|n| settings.ejected_max(n)).into();
        assert_eq!(most, [0, 0, 1, 1, 3, 30]);
        let all = OutlierSettings { ejected_share_max: f64::INFINITY, ..settings };
        assert_eq!(all.ejected_max(5), 4);
    }

    #[test]
    fn ejection_time_grows_to_its_maximum() {
        let settings = OutlierSettings::default();
        let seconds = |nth, random| settings.ejection_time(nth, random).as_secs();
        assert_eq!((seconds(0, 0), seconds(1, u64::MAX)), (9, 10));
        assert_eq!((seconds(3, 1 << 63), seconds(u32::MAX, 1 << 63)), (30, 300));
    }
}
