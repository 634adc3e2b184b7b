//! When a limit is reached, and which limit applies if several apps set one. Pure: no clock, no store.

use crate::tables::limits::{TopicLimit, WhenFull};
use outrigger_kernel::Wall;
use std::{
    collections::BTreeMap,
    fmt,
    ops::{Add, Sub},
    time::Duration,
};

/// Retained messages are deleted above this share of a limit, so that there is room for publishers until the next measurement.
const RETAINED_SHARE: f64 = 0.9;
/// A topic that drops holds back publishers at this multiple of its limit: dropping lags, or has come to a dead letter.
const DROPPING_OVERSHOOT: f64 = 2.0;

/// A number of messages, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) events: u64,
    pub(crate) bytes: u64,
}

impl Load {
    /// One message.
    pub(super) fn of(bytes: u64) -> Self {
        Self { events: 1, bytes }
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            events: self.events.saturating_add(other.events),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

impl Sub for Load {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            events: self.events.saturating_sub(other.events),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// What a topic holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Its log, and the parked messages of all groups. The bytes are known only if they are limited.
    pub(crate) load: Load,
    /// How long the first unhandled message of its log has waited.
    pub(crate) age: Duration,
}

/// One of the three limits, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    Events(u64),
    Bytes(u64),
    Age(Duration),
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Events(events) => write!(f, "maxEvents={events}"),
            Self::Bytes(bytes) => write!(f, "maxSize={bytes}"),
            Self::Age(age) => write!(f, "maxAge={age:?}"),
        }
    }
}

impl TopicLimit {
    pub(crate) fn drops(&self) -> bool {
        self.when_full() == WhenFull::DropOldest
    }

    /// The limit of which `usage` takes the largest share, and that share.
    pub(crate) fn tightest(&self, usage: Usage) -> Option<(Bound, f64)> {
        let Usage { load, age } = usage;
        let events = self.events_max.map(|max| (Bound::Events(max), share(load.events, max)));
        let bytes = self.bytes_max.map(|max| (Bound::Bytes(max), share(load.bytes, max)));
        let age_max = self.age_ms_max.map(Duration::from_millis);
        let age = age_max.map(|max| (Bound::Age(max), age.as_secs_f64() / max.as_secs_f64()));
        [events, bytes, age].into_iter().flatten().max_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// The limit that holds back publishers at `usage`, if any does.
    pub(crate) fn reached_by(&self, mut usage: Usage) -> Option<Bound> {
        let mut share_max = 1.0;
        if self.drops() {
            // A message that is too large to be dropped alone goes when the next one comes.
            if !self.is_exceeded_by(usage.load) {
                return None;
            }
            usage.age = Duration::ZERO;
            share_max = DROPPING_OVERSHOOT;
        }
        let (bound, share) = self.tightest(usage)?;
        (share >= share_max).then_some(bound)
    }

    /// Whether retained messages have to give way at `load`.
    pub(super) fn is_nearly_reached_by(&self, load: Load) -> bool {
        self.share_of(load) > RETAINED_SHARE
    }

    /// Whether a topic that drops has to do so at `load`.
    pub(super) fn is_exceeded_by(&self, load: Load) -> bool {
        // The newest message stays even if it is larger than the limit, or it could never be delivered.
        load.events > 1 && self.share_of(load) > 1.0
    }

    /// Whether a message that was `published` then is too old `now`.
    pub(super) fn is_too_old(&self, published: Wall, now: Wall) -> bool {
        self.age_ms_max.is_some_and(|max| now.0.saturating_sub(published.0) >= max)
    }

    fn share_of(&self, load: Load) -> f64 {
        self.tightest(Usage { load, age: Duration::ZERO }).map_or(0.0, |(_, share)| share)
    }
}

fn share(used: u64, max: u64) -> f64 {
    used as f64 / max as f64
}

/// The limit of each topic, given those of all apps: the lowest of each value, and dropping only if all have chosen it.
pub(crate) fn combine<'a>(
    limits: impl IntoIterator<Item = &'a TopicLimit>,
) -> BTreeMap<String, TopicLimit> {
    let lower = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();

    let mut by_topic = BTreeMap::new();
    for limit in limits {
        let combined = by_topic.entry(limit.topic.clone()).or_insert_with(|| limit.clone());
        combined.events_max = lower(combined.events_max, limit.events_max);
        combined.bytes_max = lower(combined.bytes_max, limit.bytes_max);
        combined.age_ms_max = lower(combined.age_ms_max, limit.age_ms_max);
        combined.when_full = combined.when_full.min(limit.when_full);
        combined.wait_ms_max = combined.wait_ms_max.min(limit.wait_ms_max);
    }
    by_topic
}
