//! The outcomes of a version, by kind of work.

use crate::tables::{Counts, Outcomes};
use outrigger_calls::WorkKind;
use outrigger_kernel::Wall;
use std::time::Duration;

/// The buckets of `times` from one duration to twice that.
pub(crate) const PER_DOUBLING: usize = 4;
const BUCKET_MAX: f64 = 100.0;

/// Where an outcome is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Work(WorkKind),
    /// With the hash of the topic.
    Event(u32),
}

/// What is judged by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Work(WorkKind),
    /// The events of the topics that both versions have had.
    Events,
    /// Those of the topics that only the new version has had.
    NewTopics,
}

impl Kind {
    /// All kinds, with their names.
    pub(crate) const ALL: [(Self, &str); 9] = [
        (Self::Work(WorkKind::Calls), "calls"),
        (Self::Events, "events"),
        (Self::NewTopics, "events of new topics"),
        (Self::Work(WorkKind::SagaSteps), "saga steps"),
        (Self::Work(WorkKind::Jobs), "jobs"),
        (Self::Work(WorkKind::Bindings), "binding events"),
        (Self::Work(WorkKind::Activities), "activities"),
        (Self::Work(WorkKind::Workflows), "workflows"),
        (Self::Work(WorkKind::Actors), "actor turns"),
    ];

    /// Its number in a stored rollout.
    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Work(kind) => kind as u32,
            Self::Events => 100,
            Self::NewTopics => 101,
        }
    }

    /// Whether each piece goes to a version by chance. Other work goes by its name, so the two versions get different work.
    pub(crate) fn is_drawn(self) -> bool {
        matches!(
            self,
            Self::Work(WorkKind::Calls | WorkKind::SagaSteps) | Self::Events | Self::NewTopics
        )
    }
}

pub(crate) fn bucket(took: Duration) -> usize {
    ((took.as_secs_f64() * 1_000.0).log2() * PER_DOUBLING as f64).ceil().clamp(0.0, BUCKET_MAX)
        as usize
}

pub(crate) fn millis(bucket: usize) -> f64 {
    (bucket as f64 / PER_DOUBLING as f64).exp2()
}

fn add(buckets: &mut Vec<u64>, bucket: usize, count: u64) {
    buckets.resize(buckets.len().max(bucket + 1), 0);
    buckets[bucket] += count;
}

pub(crate) fn sum_from(buckets: &[u64], first: usize) -> u64 {
    buckets.iter().skip(first).sum()
}

impl Outcomes {
    pub(crate) fn record(&mut self, now: Wall, took: Option<Duration>, has_failed: bool) {
        self.add(&Self {
            count: 1,
            failed: has_failed.into(),
            first_ms: now.0,
            last_ms: now.0,
            ..Self::default()
        });
        if let Some(took) = took {
            add(&mut self.times, bucket(took), 1);
        }
    }

    pub(crate) fn record_open(&mut self, age: Duration) {
        add(&mut self.open, bucket(age), 1);
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.failed += other.failed;
        self.first_ms = [self.first_ms, other.first_ms]
            .into_iter()
            .filter(|millis| *millis > 0)
            .min()
            .unwrap_or(0);
        self.last_ms = self.last_ms.max(other.last_ms);
        for (bucket, count) in other.times.iter().enumerate() {
            add(&mut self.times, bucket, *count);
        }

        for (bucket, count) in other.open.iter().enumerate() {
            add(&mut self.open, bucket, *count);
        }
    }

    pub(crate) fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        for outcomes in parts {
            sum.add(outcomes);
        }
        sum
    }

    /// The bucket within which 99 % ended.
    pub(crate) fn p99(&self) -> Option<usize> {
        let mut above = sum_from(&self.times, 0) / 100;
        for (bucket, count) in self.times.iter().enumerate().rev() {
            if *count > above {
                return Some(bucket);
            }
            above -= count;
        }
        None
    }

    pub(crate) fn p99_ms(&self) -> Option<f64> {
        self.p99().map(|bucket| millis(bucket).round())
    }
}

impl Counts {
    pub(crate) fn change(&mut self, source: Source, change: impl Fn(&mut Outcomes)) {
        match source {
            Source::Work(WorkKind::Calls) => change(&mut self.calls),
            Source::Work(kind) => change(self.others.entry(kind as u32).or_default()),
            Source::Event(topic) => {
                change(&mut self.events);
                change(self.topics.entry(topic).or_default());
            }
        }
    }

    pub(crate) fn of_work(&self, kind: WorkKind) -> Outcomes {
        match kind {
            WorkKind::Calls => self.calls.clone(),
            other => self.others.get(&(other as u32)).cloned().unwrap_or_default(),
        }
    }

    pub(crate) fn of_topics(&self, is_wanted: impl Fn(&u32) -> bool) -> Outcomes {
        Outcomes::sum(
            self.topics.iter().filter(|(topic, _)| is_wanted(topic)).map(|(_, outcomes)| outcomes),
        )
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.calls.add(&other.calls);
        self.events.add(&other.events);
        for (topic, outcomes) in &other.topics {
            self.topics.entry(*topic).or_default().add(outcomes);
        }
        for (kind, outcomes) in &other.others {
            self.others.entry(*kind).or_default().add(outcomes);
        }
    }

    /// The number of all outcomes and of all failures.
    pub(crate) fn total(&self) -> Outcomes {
        let all = || [&self.calls, &self.events].into_iter().chain(self.others.values());
        Outcomes {
            count: all().map(|outcomes| outcomes.count).sum(),
            failed: all().map(|outcomes| outcomes.failed).sum(),
            ..Outcomes::default()
        }
    }

    /// Takes saga steps and actor turns for calls, and forgets the other kinds but events.
    pub(crate) fn keep_calls_and_events(&mut self) {
        for kind in [WorkKind::SagaSteps, WorkKind::Actors] {
            let outcomes = self.of_work(kind);
            self.calls.add(&outcomes);
        }
        self.others.clear();
    }

    /// Forgets the outcomes of one kind. The topics that the old version has had tell the two kinds of events apart.
    pub(crate) fn forget(&mut self, kind: Kind, is_old_topic: impl Fn(&u32) -> bool) {
        if let Kind::Work(kind) = kind {
            return self.change(Source::Work(kind), |outcomes| *outcomes = Outcomes::default());
        }
        for (topic, outcomes) in &mut self.topics {
            if is_old_topic(topic) == (kind == Kind::Events) {
                *outcomes = Outcomes::default();
            }
        }
        self.events = Outcomes::sum(self.topics.values());
    }

    /// Forgets the work that has not ended. It is counted when it ends.
    pub(crate) fn clear_open(&mut self) {
        let named = self.topics.values_mut().chain(self.others.values_mut());
        named.chain([&mut self.calls, &mut self.events]).for_each(|outcomes| outcomes.open.clear());
    }
}

#[test]
fn forgetting_one_kind_of_events_keeps_the_other() {
    for (kind, failures_left) in [(Kind::Events, 1), (Kind::NewTopics, 0)] {
        let mut counts = Counts::default();
        counts.change(Source::Event(1), |outcomes| outcomes.record(Wall(1), None, false));
        counts.change(Source::Event(2), |outcomes| outcomes.record(Wall(1), None, true));
        counts.forget(kind, |topic| *topic == 1);
        assert_eq!((counts.events.count, counts.events.failed), (1, failures_left));
    }
}
