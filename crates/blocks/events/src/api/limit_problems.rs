//! The problems and gauges of topics with limits, for all apps that share the store.

use super::readers::Readers;
use crate::{
    tables::{
        TOPICS,
        limits::{Drops, LIMITS, TopicLimit},
    },
    topic_limits::{Usage, combine, read_drops, read_usage},
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    metrics::{Declared, Sample},
    problems::{Apps, ListedProblem, Severity, command_line},
};
use outrigger_work::Scan;
use std::{collections::BTreeMap, time::Duration};

/// A topic counts as full from this share of its limit, since consumers make a little room all the time.
const FULL_SHARE: f64 = 0.95;
/// How long a topic is reported after it has dropped events.
const DROPS_REPORTED_FOR: Duration = Duration::from_secs(10 * 60);

const LABELS: &[&str] = &["app_id", "component", "topic"];
pub(super) const FILL_RATIO: Declared = Declared {
    name: "outrigger_topic_fill_ratio",
    kind: "gauge",
    labels: LABELS,
    help: "The share of its tightest limit that a topic uses",
};
pub(super) const DROPPED: Declared = Declared {
    name: "outrigger_topic_dropped_events",
    kind: "gauge",
    labels: LABELS,
    help: "Unhandled events that a topic has ever dropped at its limit",
};

/// A topic with a limit.
pub(super) struct LimitedTopic {
    /// The first app that sets the limit, under which the topic is shown.
    app: StorageName,
    broker: String,
    /// The limit that applies.
    limit: TopicLimit,
    /// The apps that set one, if they do not agree.
    disagreeing: Vec<StorageName>,
    /// Whether it has ever had an event or a group.
    exists: bool,
    usage: Usage,
    drops: Drops,
}

impl LimitedTopic {
    /// The topics that one of `apps` limits.
    pub(super) async fn read_all(readers: &Readers, apps: &Apps) -> Result<Vec<Self>, StoreFault> {
        let mut topics = Vec::new();
        for (space, broker) in readers.spaces() {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let range = match broker {
                Some(broker) => LIMITS.range(&(broker.to_owned(),)),
                None => LIMITS.range(&()),
            };

            let mut by_topic = BTreeMap::<_, Vec<(StorageName, TopicLimit)>>::new();
            let rows = Scan::new(&*snapshot, &LIMITS, range).rows().await?;
            for row in rows {
                let (broker, app) = row.key;
                for limit in row.value.topics {
                    let names = (broker.clone(), limit.topic.clone());
                    by_topic.entry(names).or_default().push((app.clone(), limit));
                }
            }

            for (names, wishes) in by_topic {
                let Some((app, _)) = wishes.iter().find(|(app, _)| apps.contains(app)) else {
                    continue;
                };
                let limit = combine(wishes.iter().map(|(_, limit)| limit)).remove(&names.1);
                let limit = limit.unwrap_or_default();
                let mut disagreeing = Vec::new();
                if wishes.iter().any(|(_, wish)| *wish != limit) {
                    disagreeing.extend(wishes.iter().map(|(app, _)| app.clone()));
                }

                let exists = snapshot.get(&TOPICS.key(&names)).await?.is_some();
                let usage = read_usage(&*snapshot, &names, space.world().wall()).await?;
                let drops = read_drops(&*snapshot, &names).await?;
                let app = app.clone();
                topics.push(Self {
                    app,
                    broker: names.0,
                    limit,
                    disagreeing,
                    exists,
                    usage,
                    drops,
                });
            }
        }
        Ok(topics)
    }

    /// The samples of these two gauges: [`FILL_RATIO`] and [`DROPPED`].
    pub(super) fn gauges(&self, [fill_ratio, dropped]: [&'static Declared; 2]) -> [Sample; 2] {
        let labels = [self.app.as_str(), &self.broker, &self.limit.topic];
        let sample =
            |gauge, value| Sample { gauge, labels: labels.map(str::to_owned).into(), value };
        let share = self.limit.tightest(self.usage).map_or(0.0, |(_, share)| share);
        [sample(fill_ratio, share), sample(dropped, self.drops.count as f64)]
    }

    pub(super) fn problems(&self, readers: &Readers, now: Wall) -> Vec<ListedProblem> {
        let Self { app, broker, limit, disagreeing, exists, usage, drops } = self;
        let topic = &limit.topic;
        let mut problems = Vec::new();

        let reached = match limit.tightest(*usage) {
            Some((bound, share)) if share >= FULL_SHARE && !limit.drops() => Some(bound),
            _ => limit.reached_by(*usage),
        };
        if let Some(bound) = reached {
            let what =
                format!("{broker}/{topic} is at its limit {bound}, and holds back publishers");
            let cause = if limit.drops() {
                "dead letters and redriven events are never dropped"
            } else {
                "its slowest group does not keep up, or it has no group"
            };
            problems
                .push(ListedProblem::new(Severity::Error, "topic-full", app, what).cause(cause));
        }

        if drops.count > 0 && now < Wall(drops.last_at_ms).plus(DROPS_REPORTED_FOR) {
            let what = format!("{broker}/{topic} drops its oldest events, {} so far", drops.count);
            let problem = ListedProblem::new(Severity::Warning, "topic-drops", app, what);
            problems.push(problem.cause("it is at its limit, and has whenFull=dropOldest"));
        }

        if !exists {
            let what = format!("{broker}/{topic} has a limit, but no app has used that topic");
            let problem = ListedProblem::new(Severity::Warning, "topic-limit-unused", app, what);
            problems.push(problem.cause("its name in topicLimits may be misspelt"));
        }

        if !disagreeing.is_empty() {
            let apps = Vec::from_iter(disagreeing.iter().map(StorageName::as_str)).join(", ");
            let what = format!("the apps {apps} set different limits for {broker}/{topic}");
            let problem = ListedProblem::new(Severity::Warning, "topic-limits-differ", app, what);
            problems.push(problem.cause(
                "the lowest limits apply, and events are dropped only if all these apps choose that",
            ));
        }

        let runtime = readers.app_to_ask(app, broker).map(StorageName::as_str);
        let show = if *exists {
            command_line("topic show", &[broker, topic], runtime)
        } else {
            command_line("topic list", &[broker], runtime)
        };
        let about_topic = |problem: ListedProblem| {
            problem.next(&show).about("pubsub", broker).about("topic", topic)
        };
        problems.into_iter().map(about_topic).collect()
    }
}
