//! The problems, gauges and backlog of consumer groups, for all apps that share the store.

use super::readers::Readers;
use crate::{
    TAIL_GROUP,
    outbox::OUTBOX,
    survey::{self, DeadLetters, Lag, Registered},
    tables::{Attempts, RELAY_QUEUES},
};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_server::{
    Host,
    metrics::{Declared, Sample},
    problems::{Apps, ListedProblem, Severity, command_line, most_urgent},
    storage_name,
};
use outrigger_work::{Limit, Scan};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A group lags when an event has waited for this long.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(60);
/// Why stored events may be late. The store does not show which of these it is.
const NOT_PASSED_ON: &str =
    "its broker does not take them, the app does not run, or they wait for subscribers";
/// How the name of a broker with copies of dead letters ends.
pub(crate) const COPIES: &str = "/dead-letters";
/// How many queues of an outbox are searched for their app.
const QUEUES_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

const LABELS: &[&str] = &["app_id", "component", "topic", "group"];
pub(crate) static GAUGES: [Declared; 3] = [
    Declared {
        name: "outrigger_consumer_lag_events",
        kind: "gauge",
        labels: LABELS,
        help: "Events that a consumer group has not handled yet",
    },
    Declared {
        name: "outrigger_consumer_lag_seconds",
        kind: "gauge",
        labels: LABELS,
        help: "How long the oldest event has waited that a consumer group has not handled yet",
    },
    Declared {
        name: "outrigger_dead_letters",
        kind: "gauge",
        labels: LABELS,
        help: "Dead letters of a consumer group, among the last 1,000 events or 2 MiB of their topic",
    },
];

/// For each topic (`pubsub/topic`) that `app` subscribes to, how long its oldest event has been due.
///
/// # Errors
/// When the store cannot be read.
pub fn overdue<'a>(
    host: &'a Arc<Host>,
    app: &'a str,
) -> BoxFuture<'a, Result<Vec<(String, Duration)>, StoreFault>> {
    Box::pin(async move {
        let lags = lags_of(&Readers::of(host), app).await?;
        let now = host.world.wall();
        let waited = |(one, lag): (Registered, Lag)| {
            Some((
                format!("{}/{}", one.broker, one.topic),
                Duration::from_millis(age_ms(lag.oldest?, now)),
            ))
        };
        Ok(lags.into_iter().filter_map(waited).collect())
    })
}

/// The events that are due for `app`, with those that it is handling, and those that only its runtimes can pass on to other brokers.
pub(crate) async fn backlog(readers: &Readers, app: &str) -> Result<u64, StoreFault> {
    let mut due = lags_of(readers, app).await?.iter().map(|(_, lag)| lag.due).sum();
    let Some(store) = &readers.store else { return Ok(due) };
    let snapshot = store.snapshot(Level::Linearizable).await?;
    let now = store.world().wall();
    for queue in survey::groups(&*snapshot, None)
        .await?
        .into_iter()
        .filter(|one| one.broker.starts_with(OUTBOX))
    {
        if outbox_of(&*snapshot, &queue).await?.0 == app {
            due += queue.lag(&*snapshot, now).await?.events;
        }
    }
    for (name, lag) in survey::unsent(&*snapshot, now).await? {
        due +=
            if name.rsplit_once('/').is_some_and(|(owner, _)| owner == app) { lag.due } else { 0 };
    }
    Ok(due)
}

/// The app, the state store and the topic of the queue of an outbox.
async fn outbox_of(
    snapshot: &dyn Snapshot,
    queue: &Registered,
) -> Result<(String, String, String), StoreFault> {
    let all = RELAY_QUEUES.range(&(queue.broker.clone(),));
    let rows = Scan::new(snapshot, &RELAY_QUEUES, all).limit(QUEUES_MAX).rows().await?;
    let owner = rows.into_iter().find(|row| row.value.topic == queue.topic);
    let (_, topic, id) =
        owner.map_or_else(|| (String::new(), queue.topic.clone(), String::new()), |row| row.key);
    let name = queue.broker.trim_start_matches(OUTBOX);
    let (namespace, store) = name.split_once('/').unwrap_or(("", name));
    Ok((storage_name(namespace, &id), store.to_owned(), topic))
}

async fn lags_of(readers: &Readers, app: &str) -> Result<Vec<(Registered, Lag)>, StoreFault> {
    let mut lags = Vec::new();
    for (space, broker) in readers.spaces() {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        for one in survey::groups(&*snapshot, broker).await? {
            if !one.broker.starts_with(OUTBOX) && readers.reads(app, &one) {
                let lag = one.lag(&*snapshot, space.world().wall()).await?;
                lags.push((one, lag));
            }
        }
    }
    Ok(lags)
}

/// What the store shows, each with the storage name of its app.
#[derive(Default)]
pub(crate) struct Findings {
    groups: Vec<(String, Registered, Lag)>,
    /// Their `topic` is the one that the events are for.
    outboxes: Vec<(String, Registered, Lag)>,
    /// Their `broker` is the name of the component.
    letters: Vec<(String, DeadLetters)>,
    /// The delayed events for other systems' brokers that are late, with the name of the component.
    unsent: Vec<(String, String, Lag)>,
}

impl Findings {
    pub(crate) async fn read(readers: &Readers, apps: &Apps) -> Result<Self, StoreFault> {
        let mut found = Self::default();
        for (space, broker) in readers.spaces() {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let now = space.world().wall();
            let mut owners = BTreeMap::new();
            for one in survey::groups(&*snapshot, broker).await? {
                if one.broker.starts_with(OUTBOX) {
                    found.add_outbox(&*snapshot, one, apps, now).await?;
                    continue;
                }
                let app = readers.owner_of(&one);
                owners
                    .insert([&one.broker, &one.topic, &one.group].map(String::clone), app.clone());
                if apps.contains(&app) && !one.group.starts_with(TAIL_GROUP) {
                    let lag = one.lag(&*snapshot, now).await?;
                    found.groups.push((app, one, lag));
                }
            }
            for (name, lag) in survey::unsent(&*snapshot, now).await? {
                let (app, component) = name.rsplit_once('/').unwrap_or_default();
                if apps.contains(app)
                    && lag.oldest.is_some_and(|since| since.plus(LATE_AFTER) <= now)
                {
                    found.unsent.push((app.to_owned(), component.to_owned(), lag));
                }
            }
            for mut letters in survey::dead_letters(&*snapshot, broker).await? {
                let copied =
                    letters.broker.strip_suffix(COPIES).and_then(|name| name.split_once('/'));
                let (app, broker) = match copied {
                    Some((id, name)) => {
                        (storage_name(letters.namespace.as_deref().unwrap_or(""), id), name)
                    }
                    None => {
                        let broker = &letters.broker;
                        let newest = &letters.newest;
                        let owner =
                            owners.get(&[broker, &newest.topic, &newest.group].map(String::clone));
                        (
                            owner.cloned().unwrap_or_else(|| readers.app_of(broker, &newest.group)),
                            &**broker,
                        )
                    }
                };
                letters.broker = broker.to_owned();
                found.letters.extend(apps.contains(&app).then_some((app, letters)));
            }
        }
        Ok(found)
    }

    async fn add_outbox(
        &mut self,
        snapshot: &dyn Snapshot,
        queue: Registered,
        apps: &Apps,
        now: Wall,
    ) -> Result<(), StoreFault> {
        let lag = queue.lag(snapshot, now).await?;
        if lag.oldest.is_none_or(|since| since.plus(LATE_AFTER) > now) {
            return Ok(());
        }
        let (app, broker, topic) = outbox_of(snapshot, &queue).await?;
        if apps.contains(&app) {
            self.outboxes.push((app, Registered { broker, topic, ..queue }, lag));
        }
        Ok(())
    }

    pub(crate) fn gauges(&self, now: Wall) -> Vec<Sample> {
        let sample = |gauge, labels: [&String; 4], value| Sample {
            gauge,
            labels: labels.map(String::clone).into(),
            value,
        };
        let [events, seconds, dead] = &GAUGES;
        let mut samples = Vec::new();
        for (app, one, lag) in &self.groups {
            let labels = [app, &one.broker, &one.topic, &one.group];
            samples.push(sample(events, labels, lag.events as f64));
            samples.push(sample(
                seconds,
                labels,
                lag.oldest.map_or(0, |since| age_ms(since, now)) as f64 / 1e3,
            ));
        }
        for (app, one) in &self.letters {
            samples.push(sample(
                dead,
                [app, &one.broker, &one.topic, &one.newest.group],
                one.count as f64,
            ));
        }
        samples
    }

    pub(crate) fn problems(&self, readers: &Readers, now: Wall) -> Vec<ListedProblem> {
        let mut problems = Vec::new();
        for (app, one, lag) in &self.groups {
            let Registered { broker, topic, group, record, .. } = one;
            let asked = readers.asked(app, broker);
            let show = command_line("topic show", &[broker, topic], asked);
            let mut found = Vec::new();
            if record.paused {
                let what = format!("the group {group} of {broker}/{topic} is paused");
                let problem = ListedProblem::new(Severity::Warning, "group-paused", app, what)
                    .cause(format!(
                        "an operator has paused it; it has not handled {}",
                        counted(lag.events, "event")
                    ))
                    .next(command_line("topic resume", &[broker, topic, group], asked));
                let since = (record.paused_at_ms > 0).then_some(Wall(record.paused_at_ms));
                found.push(since.into_iter().fold(problem, ListedProblem::since));
            } else {
                found.extend(
                    lag.failing
                        .iter()
                        .map(|(id, failed)| failing(app, one, id, failed).next(&show)),
                );
                found.extend(late(readers, app, one, lag, now).map(|problem| problem.next(&show)));
            }
            problems.extend(
                found.into_iter().map(|problem| about(problem, asked, [broker, topic, group])),
            );
        }
        for (app, Registered { broker, topic, .. }, lag) in &self.outboxes {
            let what = format!(
                "the outbox of {broker} has not passed on {} for {topic}",
                counted(lag.events, "event")
            );
            let reason = lag.failing.first().map(|(_, failed)| &*failed.reason);
            let problem = ListedProblem::new(Severity::Error, "outbox-lags", app, what)
                .cause(reason.unwrap_or(NOT_PASSED_ON))
                .next("outrigger list")
                .about("topic", topic);
            problems.push(lag.oldest.into_iter().fold(problem, ListedProblem::since));
        }
        for (app, component, lag) in &self.unsent {
            let what =
                format!("{component} has not been given {}", counted(lag.events, "delayed event"));
            let problem = ListedProblem::new(Severity::Error, "delayed-events-lag", app, what)
                .cause(NOT_PASSED_ON)
                .next("outrigger list");
            problems.push(lag.oldest.into_iter().fold(problem, ListedProblem::since));
        }
        problems.extend(self.letters.iter().map(|(app, letters)| dead(readers, app, letters)));
        most_urgent(problems)
    }
}

fn failing(app: &str, one: &Registered, id: &str, attempts: &Attempts) -> ListedProblem {
    let Registered { broker, topic, group, .. } = one;
    let Attempts { failed, key, reason, .. } = attempts;
    let blocks =
        if key.is_empty() { String::new() } else { format!(", and blocks the key {key:?}") };
    let what = format!(
        "the event {id} of {broker}/{topic} has failed {failed} times in the group {group}{blocks}"
    );
    ListedProblem::new(Severity::Error, "event-failing", app, what)
        .since(Wall(attempts.first_failed_ms))
        .cause(reason)
}

/// The problem of a group whose oldest event has waited too long.
fn late(
    readers: &Readers,
    app: &str,
    one: &Registered,
    lag: &Lag,
    now: Wall,
) -> Option<ListedProblem> {
    let Registered { broker, topic, group, .. } = one;
    let has_consumer = readers.may_have_consumer(one);
    let since = if has_consumer { lag.waiting_since } else { lag.oldest };
    // In a full store, any backlog may be what takes the room.
    let since = since.filter(|since| readers.is_store_full || since.plus(LATE_AFTER) <= now)?;
    let what =
        format!("the group {group} of {broker}/{topic} is {} behind", counted(lag.events, "event"));
    let (kind, cause) = match lag.failing.iter().find(|(_, failed)| !failed.key.is_empty()) {
        _ if !has_consumer => {
            ("no-consumer", "no running app reads as this group; if none is meant to, free its events with `outrigger topic replay --end`, and delete it with `outrigger topic delete-group`".to_owned())
        }
        Some((id, _)) => (
            "group-lags",
            format!("the event {id} keeps failing, and later events of its key wait until it is handled, or skipped with `outrigger topic skip`"),
        ),
        None => ("group-lags", "its consumers are too slow, hang, are not ready, keep ending their streams, or no longer subscribe".to_owned()),
    };
    Some(ListedProblem::new(Severity::Error, kind, app, what).since(since).cause(cause))
}

fn dead(readers: &Readers, app: &str, letters: &DeadLetters) -> ListedProblem {
    let DeadLetters { broker, topic, newest, .. } = letters;
    let count = counted(letters.count, "dead letter");
    let group = &newest.group;
    let (at_least, more) =
        if letters.is_complete { ("", "") } else { ("at least ", ", and perhaps of others") };
    let what = format!("{broker}/{topic} holds {at_least}{count} of the group {group}{more}");
    // Only its own app reaches the copies for an external broker.
    let asked = if letters.namespace.is_some() { Some(app) } else { readers.asked(app, broker) };
    let problem = ListedProblem::new(Severity::Error, "dead-letters", app, what)
        .since(letters.since)
        .cause(format!(
            "the last one came from {} ({}): {}",
            newest.topic, newest.cause, newest.reason
        ))
        .next(command_line("dead-letter list", &[broker, topic], asked))
        .about("origin", &newest.topic);
    about(problem, asked, [broker, topic, group])
}

/// `asked` is the app whose runtime can tell more.
fn about(
    problem: ListedProblem,
    asked: Option<&str>,
    [broker, topic, group]: [&str; 3],
) -> ListedProblem {
    let problem = problem.about("pubsub", broker).about("topic", topic).about("group", group);
    asked.into_iter().fold(problem, |problem, app| problem.about("runtime", app))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn age_ms(since: Wall, now: Wall) -> u64 {
    now.0.saturating_sub(since.0)
}
