//! Settings of rate limit, bulkhead, throttle and load balancer policies, for all callers together or per caller.
//!
//! ```yaml
//! rateLimits:
//!   fair: {calls: 100, period: 1s, by: {header: x-tenant}}                     a limit for each tenant
//! bulkheads:
//!   cells: {maxConcurrent: 160, shards: {by: caller, count: 16, perKey: 4}}    a caller that fills its own leaves the others theirs
//! ```

use super::setting::{
    COUNTS, KeyBy, NAME, PERCENT, Section, Setting, SettingsTable, Slot, settings,
};
use crate::fields::Report;
use outrigger_resilience::{
    Algorithm, BalanceSettings, BulkheadSettings, CellBulkheadSettings, Concurrency, LimitSettings,
    OutlierSettings, Quota, ShareTerms, Strategy, ThrottleSettings,
};
use std::time::Duration;

/// A bulkhead: a limit on the attempts in flight.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BulkheadPolicy {
    /// The settings of the whole bulkhead.
    pub settings: BulkheadSettings,
    /// `shards`: the bulkhead divided into shards, of which each caller has a few.
    pub shards: Option<ShardPolicy>,
    max_concurrent: Option<u32>,
    adaptive: LimitSettings,
}

/// `shards` of a bulkhead.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardPolicy {
    /// `by`: the key that shards are assigned by; always set in a valid policy.
    pub by: Option<KeyBy>,
    /// The shards.
    pub shards: CellBulkheadSettings,
}

impl BulkheadPolicy {
    fn shards(&mut self) -> &mut ShardPolicy {
        self.shards.get_or_insert_default()
    }
}

impl SettingsTable for BulkheadPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the maximum number of attempts in flight
        "maxConcurrent" or "see `adaptive`" => |to| Slot::Whole(to.max_concurrent.get_or_insert_default(), COUNTS),
        /// in place of `maxConcurrent`: a limit that adapts to the target's capacity. The default if neither is given
        "adaptive" => |to| Slot::mapping(&mut to.adaptive),
        /// the initial limit
        "adaptive.initial" => |to| Slot::Whole(&mut to.adaptive.initial, COUNTS),
        /// the lowest limit
        "adaptive.min" => |to| Slot::Whole(&mut to.adaptive.min, COUNTS),
        /// the highest limit
        "adaptive.max" => |to| Slot::Whole(&mut to.adaptive.max, COUNTS),
        /// the maximum number of waiting attempts
        "maxQueue" => |to| Slot::Whole(&mut to.settings.queue_max, 0..=65_536),
        /// the maximum wait; also at most a tenth of the call's remaining time
        "maxWait" => |to| Slot::Time(&mut to.settings.wait_max),
        /// divides the limit and the queue into shards, of which each caller has a few
        "shards" or "none" => |to| Slot::mapping(to.shards()),
        /// the key that shards are assigned by
        "shards.by" or "required" => |to| Slot::By(&mut to.shards().by),
        /// how many shards there are; `maxConcurrent` and `maxQueue` are split over them, rounded up
        "shards.count" => |to| Slot::Whole(&mut to.shards().shards.cells, 2..=1_024),
        /// the number of shards of each caller
        "shards.perKey" => |to| Slot::Whole(&mut to.shards().shards.hand, 1..=16),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        section.exclusive(report, "adaptive", "maxConcurrent", "they are alternatives");
        let LimitSettings { initial, min, max } = &mut self.adaptive;
        section.ordered(report, ("adaptive.min", *min), ("adaptive.max", *max));
        if !section.has("adaptive.max") {
            *max = (*max).max(*min);
        }
        *min = (*min).min(*max);
        *initial = (*initial).clamp(*min, *max);

        let fixed = self.max_concurrent;
        self.settings.seats =
            fixed.map_or(Concurrency::Adaptive(self.adaptive), Concurrency::Fixed);
        let Some(ShardPolicy { shards, .. }) = &mut self.shards else { return };
        let count = shards.cells;
        let per_key = shards.hand;
        section.ordered(report, ("shards.perKey", per_key), ("shards.count", count as usize));

        let Some(total) = fixed else {
            if !section.has("maxConcurrent") {
                let why = "needs maxConcurrent: only a fixed limit can be divided into shards";
                section.refuse(report, "shards", why);
            }
            return;
        };

        if total < count {
            let why = format!("is {total}, which is less than one for each of the {count} shards");
            section.refuse(report, "maxConcurrent", &why);
        }
        shards.cell = BulkheadSettings {
            seats: Concurrency::Fixed(total.div_ceil(count)),
            queue_max: self.settings.queue_max.div_ceil(count),
            ..self.settings
        };
    }
}

/// A rate limit: a maximum number of calls per period.
#[derive(Clone, Debug, PartialEq)]
pub struct RateLimitPolicy {
    /// `algorithm`.
    pub algorithm: Algorithm,
    /// `by`: the key of a per-key limit; without it all calls share one limit.
    pub by: Option<KeyBy>,
    /// `maxKeys`.
    pub max_keys: usize,
    /// `shared`.
    pub shared: bool,
    calls: u32,
    period: Duration,
    burst: Option<u32>,
}

impl Default for RateLimitPolicy {
    fn default() -> Self {
        Self {
            algorithm: Algorithm::Gcra,
            by: None,
            max_keys: 10_000,
            shared: false,
            calls: 1,
            period: Duration::from_secs(1),
            burst: None,
        }
    }
}

impl RateLimitPolicy {
    /// The limit.
    #[must_use]
    pub fn quota(&self) -> Quota {
        let quota = Quota::new(self.calls, self.period);
        self.burst.map_or(quota, |burst| quota.with_burst(burst))
    }

    /// The terms of the limit when several processes share it.
    #[must_use]
    pub fn terms(&self) -> ShareTerms {
        let rate_milli = u128::from(self.calls) * 1_000_000_000 / self.period.as_micros().max(1);
        ShareTerms {
            rate_milli: u64::try_from(rate_milli).unwrap_or(u64::MAX).max(1),
            burst: self.period.saturating_mul(self.burst.unwrap_or(self.calls)) / self.calls,
            ..ShareTerms::per_second(1)
        }
    }
}

impl SettingsTable for RateLimitPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the number of calls per period; retries and hedges are not counted
        "calls" or "required" => |to| Slot::Whole(&mut to.calls, COUNTS),
        /// the period
        "period" => |to| Slot::Span(&mut to.period),
        /// the number of calls allowed at once
        "burst" or "`calls`" => |to| Slot::Whole(to.burst.get_or_insert_default(), COUNTS),
        /// `gcra` admits calls evenly, with a burst; `tokenBucket` is another name for it. `slidingWindow` admits
        /// `calls` in any period, without a burst; it is exact if calls came evenly in the previous period
        "algorithm" => |to| Slot::word(&mut to.algorithm, &[
            ("gcra", Algorithm::Gcra), ("tokenBucket", Algorithm::Gcra), ("slidingWindow", Algorithm::SlidingWindow),
        ]),
        /// a limit for each caller, route or key in place of one for all
        "by" or "none" => |to| Slot::By(&mut to.by),
        /// the approximate number of keys that are tracked, 48 bytes each; beyond that, the keys with the least usage
        /// are evicted first
        "maxKeys" => |to| Slot::Whole(&mut to.max_keys, COUNTS),
        /// one limit for all runtimes of the data folder, and for all targets that name it
        "shared" => |to| Slot::Switch(&mut to.shared),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        let is_sliding = self.algorithm == Algorithm::SlidingWindow;
        if is_sliding {
            section.no_effect(report, "burst", "a sliding window has no burst");
        }
        if self.by.is_none() {
            section.no_effect(report, "maxKeys", "without `by`, all calls share one limit");
        }
        if !self.shared {
            return;
        }

        if self.by.is_some() {
            section.exclusive(report, "by", "shared", "a shared limit is one limit for all calls");
        }
        if is_sliding {
            section.exclusive(
                report,
                "algorithm",
                "shared",
                "a shared limit always uses a token bucket",
            );
        }

        // Shares are counted in thousandths of a call a second, so a lower rate could not be divided.
        if section.has("calls") && self.period > Duration::from_secs(self.calls.into()) {
            section.refuse(report, "shared", "needs a limit of at least one call a second");
        }
    }
}

impl SettingsTable for ThrottleSettings {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the calls sent for each call that the target accepts; beyond that, calls are refused locally, with rising
        /// probability
        "multiplier" => |to| Slot::Number(&mut to.multiplier, 1.0..=100.0),
        /// the sliding window of the counts
        "window" => |to| Slot::Span(&mut to.window),
        /// the largest share of calls that is refused locally; the other calls probe for recovery
        "maxRefusedPercent" => |to| Slot::Percent(&mut to.refused_max, PERCENT),
        /// the minimum number of calls in the window before any is refused
        "minCalls" => |to| Slot::Whole(&mut to.calls_min, COUNTS),
    };
}

/// A load balancer: which instance of an app gets an attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadBalancerPolicy {
    /// The balancer's settings.
    pub settings: BalanceSettings,
    /// `stickyBy.header`, in lower case: calls with the same value of this header go to the same instance.
    pub sticky_header: Option<String>,
    /// `stickyBy.cookie`: calls with the same value of this cookie go to the same instance.
    pub sticky_cookie: Option<String>,
    load_factor: f64,
}

impl Default for LoadBalancerPolicy {
    fn default() -> Self {
        let settings = BalanceSettings::default();
        Self { settings, sticky_header: None, sticky_cookie: None, load_factor: 1.25 }
    }
}

impl LoadBalancerPolicy {
    fn ejection(&mut self) -> &mut OutlierSettings {
        self.settings.outliers.get_or_insert_default()
    }
}

impl SettingsTable for LoadBalancerPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// `peakEwma`: of two random instances, the one with the lower expected latency at its load; `leastLoaded`: the
        /// fewest calls in flight; `roundRobin`: each in turn; `random`: any; `sticky`: by the call's value of
        /// `stickyBy`
        "strategy" => |to| Slot::word(&mut to.settings.strategy, &[
            ("peakEwma", Strategy::PeakEwma), ("leastLoaded", Strategy::LeastLoaded), ("roundRobin", Strategy::RoundRobin),
            ("random", Strategy::Random), ("sticky", Strategy::Sticky { load_factor: 1.25 }),
        ]),
        /// calls with the same value go to the same instance, for all callers; a call without the value uses
        /// `peakEwma`. Adding or removing an instance moves only its own share of the values
        "stickyBy" or "required for `sticky`" => |_| Slot::Mapping,
        /// the value of this header
        "stickyBy.header" or "this or `cookie`" => |to| Slot::Text(to.sticky_header.get_or_insert_default(), NAME),
        /// the value of this cookie
        "stickyBy.cookie" or "this or `header`" => |to| Slot::Text(to.sticky_cookie.get_or_insert_default(), NAME),
        /// for `sticky`: an instance with this many times the average of calls in flight passes a call on to the
        /// value's next instance
        "loadFactor" => |to| Slot::Number(&mut to.load_factor, 1.0..=100.0),
        /// how long a new or returning instance takes to reach its full share
        "slowStart" => |to| Slot::Time(&mut to.settings.slow_start),
        /// ejections are ignored when less than this share of the instances would be left
        "panicPercent" => |to| Slot::Percent(&mut to.settings.panic_share, PERCENT),
        /// when an instance is ejected, so that it gets no calls for a while
        "ejection" => |to| Slot::mapping(to.ejection()),
        /// ejects after this many failures in a row; 0 for never
        "ejection.consecutiveFailures" => |to| Slot::Whole(&mut to.ejection().consecutive_failures, 0..=1_000_000),
        /// how often instances are compared
        "ejection.interval" => |to| Slot::Span(&mut to.ejection().interval),
        /// ejects an instance that is this many times slower than the others; 0 for never
        "ejection.latencyFactor" => |to| Slot::Number(&mut to.ejection().latency_factor, 0.0..=1_000.0),
        /// the minimum number of calls in an interval for an instance to be compared
        "ejection.minCalls" => |to| Slot::Whole(&mut to.ejection().requests_min, COUNTS),
        /// the duration of the first ejection; it grows with each further one
        "ejection.baseTime" => |to| Slot::Span(&mut to.ejection().ejection_base),
        /// the maximum duration of an ejection
        "ejection.maxTime" => |to| Slot::Span(&mut to.ejection().ejection_max),
        /// the share of the instances that may be ejected at a time; one may always be
        "ejection.maxPercent" => |to| Slot::Percent(&mut to.ejection().ejected_share_max, PERCENT),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        let OutlierSettings { ejection_base, ejection_max, .. } = *self.ejection();
        let base = ("ejection.baseTime", ejection_base);
        let max = ("ejection.maxTime", ejection_max);
        section.ordered(report, base, max);
        self.ejection().ejection_max = ejection_max.max(ejection_base);
        section.one_of(report, &["stickyBy.header", "stickyBy.cookie"]);
        if let Some(header) = &mut self.sticky_header {
            header.make_ascii_lowercase();
        }

        if let Strategy::Sticky { load_factor } = &mut self.settings.strategy {
            *load_factor = self.load_factor;
            section.some_of(report, &["stickyBy"]);
            return;
        }

        for key in ["stickyBy", "loadFactor"] {
            section.no_effect(report, key, "the strategy is not sticky");
        }
    }
}
