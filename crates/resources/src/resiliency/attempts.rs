//! Settings of timeout, retry, hedge and circuit breaker policies.

use super::setting::{ANY, COUNTS, Given, PERCENT, Setting, SettingsTable, Slot, settings};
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
        /// how long one attempt may take
        "attempt" or "none" => |to| Slot::Span(to.attempt.get_or_insert_default()),
        /// how long the call may take, queues, attempts and waits included; not longer than its caller grants
        "overall" or "none" => |to| Slot::Span(to.overall.get_or_insert_default()),
        /// how long a new connection may take
        "connect" or "5s beside us, 10s outside" => |to| Slot::Span(to.connect.get_or_insert_default()),
        /// an attempt gets at most an equal part of what is left for those to come; half of it where `maxRetries` sets no end
        /// to them
        "progressive" => |to| Slot::Switch(&mut to.progressive),
        /// the timeout of attempts follows what they take
        "adaptive" or "none" => |to| Slot::mapping(to.adaptive()),
        /// attempts that may be given up although they would have come through
        "adaptive.falseTimeoutPercent" => |to| Slot::Percent(&mut to.adaptive().false_rate, 0.01..=50.0),
        /// how many times the percentile that follows from it is granted
        "adaptive.factor" => |to| Slot::Number(&mut to.adaptive().factor, 1.0..=100.0),
        /// never shorter
        "adaptive.min" => |to| Slot::Span(&mut to.adaptive().min),
        /// never longer; without `attempt` the call's own time is the longest
        "adaptive.max" or "`attempt`" => |to| Slot::Span(&mut to.adaptive().max),
        /// attempts of the last 30 s that must be known; until then `attempt` holds
        "adaptive.minCalls" => |to| Slot::Whole(&mut to.adaptive().warm_up, COUNTS),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        given.ordered(report, ("attempt", self.attempt), ("overall", self.overall));
        let Some(adaptive) = &mut self.adaptive else { return };
        given.ordered(report, ("adaptive.min", adaptive.min), ("adaptive.max", adaptive.max));
        if !given.has("adaptive.max") {
            // A target that is slower than some bound of ours is not to be cut off for good.
            let least = if given.has("adaptive.min") { adaptive.min } else { Duration::ZERO };
            adaptive.max = self.attempt.unwrap_or(Duration::MAX).max(least);
        }
    }
}

/// A retry.
#[derive(Clone, Debug, PartialEq)]
pub struct RetryPolicy {
    /// When to try again.
    pub retry: Retry,
    /// What holds it back; `None` for a retry as the reference knows it, which uses none of the settings that came later.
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

/// What holds a retry back.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetryRules {
    /// What it may not do.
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

/// The settings that make a retry one with rules.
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
        let first = |usual| self.initial_interval.unwrap_or(Duration::from_millis(usual)).min(max);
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
        /// how pauses grow
        "policy" => |to| Slot::word(&mut to.exponential, &[("constant", false), ("exponential", true)]),
        /// the pause of a constant retry
        "duration" => |to| Slot::Time(&mut to.duration),
        /// the longest pause of an exponential one
        "maxInterval" => |to| Slot::Time(&mut to.max_interval),
        /// retries after the first attempt; -1 for no end but the call's
        "maxRetries" => |to| Slot::Whole(&mut to.max_retries, -1..=i32::MAX.into()),
        /// which answers are worth a retry, and failures for the circuit breaker
        "matching" or "408, 429, 500-599 and the gRPC codes 2, 4, 8, 10, 12-15; with rules (see below) 408, 429, 500, 502-504 and \
            2, 4, 8, 10, 13, 14; for components any failure" => |_| Slot::Mapping,
        /// those of HTTP, such as `429,500-599`
        "matching.httpStatusCodes" or "see `matching`" => |to| Slot::Statuses(to.retry.matching.http.get_or_insert_default(), 100..=599),
        /// those of gRPC, such as `4,14`
        "matching.gRPCStatusCodes" or "see `matching`" => |to| Slot::Statuses(to.retry.matching.grpc.get_or_insert_default(), 0..=16),
        /// the first pause of an exponential retry
        "initialInterval" or "500ms; 50ms with `jitter`" => |to| Slot::Time(to.initial_interval.get_or_insert_default()),
        /// anything up to the pause, a half to all of it, up to three times the one before; the pause doubles
        "jitter" or "half of the pause, growing by half" => |to| Slot::word(&mut to.jitter, &[
            ("full", Some(Jitter::Full)), ("equal", Some(Jitter::Equal)), ("decorrelated", Some(Jitter::Decorrelated)),
        ]),
        /// repeats only what was not sent, or may be repeated: GET, HEAD, OPTIONS, TRACE, PUT, DELETE, a call with
        /// `Idempotency-Key`, or with `outrigger-idempotent: 1`. `false` declares that of every call to the target
        "idempotentOnly" => |to| Slot::Switch(&mut to.idempotent_only),
        /// the longest that a target's `Retry-After` is waited for; asked for more, the call ends at once
        "maxRetryAfter" => |to| Slot::Time(&mut to.rules().restraint.pushback_max),
        /// how many retries and hedges there may be
        "budget" => |to| Slot::mapping(to.rules()),
        /// as a share of the calls
        "budget.percent" => |to| Slot::Percent(&mut to.rules().budget.share, PERCENT),
        /// as many a second are always allowed
        "budget.minPerSecond" => |to| Slot::Whole(&mut to.rules().budget.floor_per_second, 0..=100_000),
        /// as a share of the calls under way
        "budget.concurrentPercent" => |to| Slot::Percent(&mut to.rules().budget.concurrent_share, PERCENT),
        /// as many may always be under way
        "budget.minConcurrent" => |to| Slot::Whole(&mut to.rules().budget.concurrent_floor, 0..=100_000),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        let (idle, why): (&[&str], _) = match self.exponential {
            true => (&["duration"], "the policy is exponential"),
            false => (&["jitter", "initialInterval", "maxInterval"], "the policy is constant"),
        };
        idle.iter().for_each(|key| given.idle(report, key, why));
        if RULES.iter().any(|key| given.has(key)) {
            self.rules();
            let (own, trouble) = (&mut self.retry.matching, Matching::trouble());
            own.http = own.http.take().or(trouble.http);
            own.grpc = own.grpc.take().or(trouble.grpc);
        }
        self.retry.backoff = self.backoff();
        self.retry.max_retries = u32::try_from(self.max_retries).ok();
    }
}

impl SettingsTable for HedgeSettings {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// second copies, as a share of the calls; the copy is sent after what all but that share of the attempts take
        "maxExtraPercent" => |to| Slot::Percent(&mut to.max_extra, 0.1..=50.0),
        /// a fixed time in place of that
        "delay" or "none" => |to| Slot::Span(to.fixed_delay.get_or_insert_default()),
        /// never sooner
        "minDelay" => |to| Slot::Time(&mut to.min_delay),
        /// attempts that must be known
        "minCalls" => |to| Slot::Whole(&mut to.warm_up, COUNTS),
    };
}

/// A circuit breaker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BreakerPolicy {
    /// How it behaves, but for `trip`.
    pub settings: BreakerSettings,
    /// `trip`: a CEL condition over the counts, not compiled here; `None` for what the settings say.
    pub trip: Option<String>,
    /// Where the condition stands, to report one that does not compile.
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
        /// probes while half open
        "maxRequests" => |to| Slot::Whole(&mut to.settings.max_requests, 0..=u32::MAX.into()),
        /// after how long the counts of `trip` are forgotten; 0 for never
        "interval" => |to| Slot::Time(&mut to.settings.interval),
        /// how long it stays open
        "timeout" => |to| Slot::Time(&mut to.settings.timeout),
        /// a CEL condition over the counts
        "trip" or "`consecutiveFailures > 5`" => |to| Slot::Text(to.trip.get_or_insert_default(), ANY),
        /// `{time: DURATION}` or `{calls: N}`: what the following look back on
        "window" or "`{time: 10s}`" => |to| Slot::mapping(to.rates()),
        /// the last so many calls
        "window.calls" or "none" => |to| Slot::Whole(to.window_calls.get_or_insert_default(), 1..=100_000),
        /// the calls of the last so much time
        "window.time" or "10s" => |to| Slot::Span(to.window_time.get_or_insert_default()),
        /// calls in the window before percentages count
        "minCalls" => |to| Slot::Whole(&mut to.rates().calls_min, COUNTS),
        /// opens from this share of failures on
        "failurePercent" => |to| Slot::Percent(&mut to.rates().failure_share, PERCENT),
        /// opens from this share of slow calls on; of use with either of these two
        "slowCallPercent" => |to| Slot::Percent(&mut to.rates().slow_share, PERCENT),
        /// from when on a call is slow
        "slowCallDuration" => |to| Slot::Span(&mut to.rates().slow_after),
        /// opens after so many failures in a row; 0 for never
        "consecutiveFailures" => |to| Slot::Whole(&mut to.rates().consecutive, 0..=1_000_000),
        /// what the open time grows to, doubling each time, when it opens again and again
        "maxTimeout" or "`timeout`" => |to| Slot::Time(&mut to.settings.timeout_max),
        /// for how long after closing only 10, 25, 50 % of the calls are let through
        "rampUp" => |to| Slot::Time(&mut to.settings.ramp),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        given.one_of(report, &["window.calls", "window.time"]);
        self.settings.max_requests = self.settings.max_requests.max(1);
        if self.settings.timeout.is_zero() {
            self.settings.timeout = BreakerSettings::default().timeout;
        }
        self.origin = self.trip.is_some().then(|| report.origin(given.position("trip")));
        let Some(rates) = &mut self.rates else { return };
        let time = self.window_time.map(Window::Time);
        rates.window = self.window_calls.map(Window::Calls).or(time).unwrap_or(rates.window);
        if !given.has("slowCallPercent") && !given.has("slowCallDuration") {
            // What takes long is known by the one who asks for it.
            rates.slow_after = Duration::ZERO;
        }
        self.settings.trip = Trip::Rates(*rates);
        if given.has("trip") {
            let why = "cannot stand beside window and its conditions: the breaker opens on one or the others";
            given.refuse(report, "trip", why);
        }
    }
}
