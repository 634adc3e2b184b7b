//! Settings of timeout, retry, hedge and circuit breaker policies.

use super::setting::{ANY, COUNTS, PERCENT, Section, Setting, SettingsTable, Slot, settings};
use crate::{Origin, fields::Report};
use outrigger_resilience::{
    AdaptiveTimeout, Backoff, BreakerSettings, BudgetSettings, HedgeSettings, Matching, Rates,
    Restraint, Retry, Trip, Window,
};
use std::time::Duration;

/// A timeout: a duration, which is `attempt`, or a mapping.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TimeoutPolicy {
    /// `attempt`.
    pub attempt: Option<Duration>,
    /// `overall`.
    pub overall: Option<Duration>,
    /// `connect`.
    pub connect: Option<Duration>,
    /// `progressive`.
    pub progressive: bool,
    /// `adaptive`.
    pub adaptive: Option<AdaptiveTimeout>,
}

impl TimeoutPolicy {
    fn adaptive(&mut self) -> &mut AdaptiveTimeout {
        self.adaptive.get_or_insert_default()
    }
}

impl SettingsTable for TimeoutPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the timeout of one attempt
        "attempt" or "none" => |to| Slot::Span(to.attempt.get_or_insert_default()),
        /// the timeout of the whole call, including queues, attempts and waits; never longer than the caller's deadline
        "overall" or "none" => |to| Slot::Span(to.overall.get_or_insert_default()),
        /// the timeout for making a new connection
        "connect" or "5s for apps, 10s for external endpoints" => |to| Slot::Span(to.connect.get_or_insert_default()),
        /// each attempt gets at most an equal share of the time left for the remaining attempts; half of it if
        /// `maxRetries` is unlimited
        "progressive" => |to| Slot::Switch(&mut to.progressive),
        /// adapts the timeout of attempts to their measured latency
        "adaptive" or "none" => |to| Slot::mapping(to.adaptive()),
        /// the accepted share of attempts that time out although they would have succeeded
        "adaptive.falseTimeoutPercent" => |to| Slot::Percent(&mut to.adaptive().false_rate, 0.01..=50.0),
        /// the timeout as a multiple of the latency percentile that follows from `falseTimeoutPercent`
        "adaptive.factor" => |to| Slot::Number(&mut to.adaptive().factor, 1.0..=100.0),
        /// the shortest timeout
        "adaptive.min" => |to| Slot::Span(&mut to.adaptive().min),
        /// the longest timeout; without `attempt`, only the call's deadline limits it
        "adaptive.max" or "`attempt`" => |to| Slot::Span(&mut to.adaptive().max),
        /// the number of attempts that must have been measured in the last 30 s; until then `attempt` applies
        "adaptive.minCalls" => |to| Slot::Whole(&mut to.adaptive().warm_up, COUNTS),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        section.ordered(report, ("attempt", self.attempt), ("overall", self.overall));
        let Some(adaptive) = &mut self.adaptive else { return };
        section.ordered(report, ("adaptive.min", adaptive.min), ("adaptive.max", adaptive.max));
        if !section.has("adaptive.max") {
            // No built-in maximum: it would cut a slower target off permanently.
            let min = if section.has("adaptive.min") { adaptive.min } else { Duration::ZERO };
            adaptive.max = self.attempt.unwrap_or(Duration::MAX).max(min);
        }
    }
}

/// A retry policy.
#[derive(Clone, Debug, PartialEq)]
pub struct RetryPolicy {
    /// The backoff, the number of retries, and the failures to retry.
    pub retry: Retry,
    /// The restrictions on retries; `None` for a Dapr-compatible retry, which uses none of the settings in `RULES`.
    pub rules: Option<RetryRules>,
    /// `idempotentOnly`; `false` declares that every call to the target may be repeated.
    pub idempotent_only: bool,
    max_retries: i64,
    exponential: bool,
    duration: Duration,
    initial_interval: Option<Duration>,
    max_interval: Duration,
    jitter: Option<Jitter>,
}

/// The restrictions on retries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetryRules {
    /// The rules that keep retries safe.
    pub restraint: Restraint,
    /// `budget`.
    pub budget: BudgetSettings,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Jitter {
    Full,
    Equal,
    Decorrelated,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            retry: Retry::default(),
            rules: None,
            idempotent_only: true,
            max_retries: -1,
            exponential: false,
            duration: Duration::from_secs(5),
            initial_interval: None,
            max_interval: Duration::from_secs(60),
            jitter: None,
        }
    }
}

/// The settings that enable `RetryRules`.
const RULES: [&str; 5] = ["initialInterval", "jitter", "idempotentOnly", "maxRetryAfter", "budget"];

impl RetryPolicy {
    fn rules(&mut self) -> &mut RetryRules {
        self.rules.get_or_insert_default()
    }

    fn backoff(&self) -> Backoff {
        if !self.exponential {
            return Backoff::Constant { delay: self.duration };
        }

        let max = self.max_interval;
        let first = |default_ms| {
            self.initial_interval.unwrap_or(Duration::from_millis(default_ms)).min(max)
        };
        match self.jitter {
            None => Backoff::exponential(first(500), max),
            Some(Jitter::Full) => Backoff::FullJitter { base: first(50), max },
            Some(Jitter::Equal) => Backoff::EqualJitter { base: first(50), max },
            Some(Jitter::Decorrelated) => Backoff::Decorrelated { base: first(50), max },
        }
    }
}

impl SettingsTable for RetryPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the kind of backoff
        "policy" => |to| Slot::word(&mut to.exponential, &[("constant", false), ("exponential", true)]),
        /// the delay of a constant backoff
        "duration" => |to| Slot::Time(&mut to.duration),
        /// the longest delay of an exponential backoff
        "maxInterval" => |to| Slot::Time(&mut to.max_interval),
        /// the number of retries after the first attempt; -1 retries until the call's deadline
        "maxRetries" => |to| Slot::Whole(&mut to.max_retries, -1..=i32::MAX.into()),
        /// the statuses that are retried, and that count as failures for the circuit breaker
        "matching" or "408, 429, 500-599 and the gRPC codes 2, 4, 8, 10, 12-15; with rules (see below) 408, 429, 500, 502-504 and \
            2, 4, 8, 10, 13, 14; for components any failure" => |_| Slot::Mapping,
        /// the HTTP statuses, such as `429,500-599`
        "matching.httpStatusCodes" or "see `matching`" => |to| Slot::Statuses(to.retry.matching.http.get_or_insert_default(), 100..=599),
        /// the gRPC statuses, such as `4,14`
        "matching.gRPCStatusCodes" or "see `matching`" => |to| Slot::Statuses(to.retry.matching.grpc.get_or_insert_default(), 0..=16),
        /// the first delay of an exponential backoff
        "initialInterval" or "500ms; 50ms with `jitter`" => |to| Slot::Time(to.initial_interval.get_or_insert_default()),
        /// `full`: between zero and the delay, which doubles; `equal`: between half of that delay and all of it;
        /// `decorrelated`: up to three times the previous delay
        "jitter" or "the delay give or take half; it grows by half" => |to| Slot::word(&mut to.jitter, &[
            ("full", Some(Jitter::Full)), ("equal", Some(Jitter::Equal)), ("decorrelated", Some(Jitter::Decorrelated)),
        ]),
        /// retries only calls that were not sent or are idempotent: GET, HEAD, OPTIONS, TRACE, PUT, DELETE, a call with
        /// `Idempotency-Key`, or with `outrigger-idempotent: 1`. `false` declares every call to the target idempotent
        "idempotentOnly" => |to| Slot::Switch(&mut to.idempotent_only),
        /// the longest `Retry-After` that is waited for; if the target asks for more, the call ends at once
        "maxRetryAfter" => |to| Slot::Time(&mut to.rules().restraint.pushback_max),
        /// limits the number of retries and hedges
        "budget" => |to| Slot::mapping(to.rules()),
        /// retries and hedges as a share of the calls
        "budget.percent" => |to| Slot::Percent(&mut to.rules().budget.share, PERCENT),
        /// retries and hedges per second that are always allowed
        "budget.minPerSecond" => |to| Slot::Whole(&mut to.rules().budget.floor_per_second, 0..=100_000),
        /// retries and hedges in flight, as a share of the calls in flight
        "budget.concurrentPercent" => |to| Slot::Percent(&mut to.rules().budget.concurrent_share, PERCENT),
        /// retries and hedges in flight that are always allowed
        "budget.minConcurrent" => |to| Slot::Whole(&mut to.rules().budget.concurrent_floor, 0..=100_000),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        let (unused, why): (&[&str], _) = match self.exponential {
            true => (&["duration"], "the policy is exponential"),
            false => (&["jitter", "initialInterval", "maxInterval"], "the policy is constant"),
        };
        unused.iter().for_each(|key| section.no_effect(report, key, why));

        // An empty list counts as absent.
        self.retry.matching.http.take_if(|codes| codes.is_empty());
        self.retry.matching.grpc.take_if(|codes| codes.is_empty());
        if RULES.iter().any(|key| section.has(key)) {
            self.rules();
            let matching = &mut self.retry.matching;
            let faults = Matching::server_faults();
            matching.http = matching.http.take().or(faults.http);
            matching.grpc = matching.grpc.take().or(faults.grpc);
        }
        self.retry.backoff = self.backoff();
        self.retry.max_retries = u32::try_from(self.max_retries).ok();
    }
}

impl SettingsTable for HedgeSettings {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// hedges as a share of the calls; a hedge is sent after the latency that only this share of the attempts
        /// exceeds
        "maxExtraPercent" => |to| Slot::Percent(&mut to.max_extra, 0.1..=50.0),
        /// a fixed delay in place of that percentile
        "delay" or "none" => |to| Slot::Span(to.fixed_delay.get_or_insert_default()),
        /// the shortest delay before a hedge
        "minDelay" => |to| Slot::Time(&mut to.min_delay),
        /// the number of attempts that must have been measured before hedging begins
        "minCalls" => |to| Slot::Whole(&mut to.warm_up, COUNTS),
    };
}

/// A circuit breaker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BreakerPolicy {
    /// The breaker's settings, except for `trip`.
    pub settings: BreakerSettings,
    /// `trip`: a CEL condition over the counts, not compiled here; `None` uses the condition in `settings`.
    pub trip: Option<String>,
    /// The position of `trip`, for reporting a condition that does not compile.
    pub origin: Option<Origin>,
    rates: Option<Rates>,
    window_calls: Option<u32>,
    window_time: Option<Duration>,
}

impl BreakerPolicy {
    fn rates(&mut self) -> &mut Rates {
        self.rates.get_or_insert_default()
    }
}

impl SettingsTable for BreakerPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the number of probes while half-open
        "maxRequests" => |to| Slot::Whole(&mut to.settings.max_requests, 0..=u32::MAX.into()),
        /// the interval at which the counts of `trip` are reset; 0 for never
        "interval" => |to| Slot::Time(&mut to.settings.interval),
        /// how long the breaker stays open
        "timeout" => |to| Slot::Time(&mut to.settings.timeout),
        /// a CEL condition over the counts that opens the breaker
        "trip" or "`consecutiveFailures > 5`" => |to| Slot::Text(to.trip.get_or_insert_default(), ANY),
        /// `{time: DURATION}` or `{calls: N}`: the sliding window of the following settings
        "window" or "`{time: 10s}`" => |to| Slot::mapping(to.rates()),
        /// a window of this many calls
        "window.calls" or "none" => |to| Slot::Whole(to.window_calls.get_or_insert_default(), 1..=100_000),
        /// a window of this duration
        "window.time" or "10s" => |to| Slot::Span(to.window_time.get_or_insert_default()),
        /// the minimum number of calls in the window for the percentages to apply
        "minCalls" => |to| Slot::Whole(&mut to.rates().calls_min, COUNTS),
        /// the share of failures at which the breaker opens
        "failurePercent" => |to| Slot::Percent(&mut to.rates().failure_share, PERCENT),
        /// the share of slow calls at which the breaker opens; slow calls count only if this or `slowCallDuration` is
        /// set
        "slowCallPercent" => |to| Slot::Percent(&mut to.rates().slow_share, PERCENT),
        /// the duration from which a call is slow
        "slowCallDuration" => |to| Slot::Span(&mut to.rates().slow_after),
        /// the number of failures in a row at which the breaker opens; 0 for never
        "consecutiveFailures" => |to| Slot::Whole(&mut to.rates().consecutive, 0..=1_000_000),
        /// the maximum open time; the open time doubles each time the breaker reopens
        "maxTimeout" or "`timeout`" => |to| Slot::Time(&mut to.settings.timeout_max),
        /// for how long after closing only 10, then 25, then 50 % of the calls are admitted
        "rampUp" => |to| Slot::Time(&mut to.settings.ramp),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        section.one_of(report, &["window.calls", "window.time"]);
        self.settings.max_requests = self.settings.max_requests.max(1);
        if self.settings.timeout.is_zero() {
            self.settings.timeout = BreakerSettings::default().timeout;
        }
        self.origin = self.trip.is_some().then(|| report.origin(section.position("trip")));

        let Some(rates) = &mut self.rates else { return };
        let time = self.window_time.map(Window::Time);
        rates.window = self.window_calls.map(Window::Calls).or(time).unwrap_or(rates.window);
        if !section.has("slowCallPercent") && !section.has("slowCallDuration") {
            // Only the user knows which duration is slow, so slow calls count only if configured.
            rates.slow_after = Duration::ZERO;
        }
        self.settings.trip = Trip::Rates(*rates);
        if section.has("trip") {
            let why = "cannot be combined with window and its conditions: the breaker opens on one or the others";
            section.refuse(report, "trip", why);
        }
    }
}
