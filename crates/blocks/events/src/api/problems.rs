//! The problems, gauges and backlog of consumer groups, for all apps that share the store.

use super::readers::Readers;
use crate::{
    TAIL_GROUP,
    outbox::OUTBOX,
    survey::{self, DeadLetters, Lag, RegisteredGroup},
    tables::{Attempts, RELAY_QUEUES},
};
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_server::{
    Host,
    metrics::{Declared, Sample},
    problems::{Apps, ListedProblem, Severity, command_line, most_urgent},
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
    app: &'a StorageName,
) -> BoxFuture<'a, Result<Vec<(String, Duration)>, StoreFault>> {
    Box::pin(async move {
        let lags = lags_of(&Readers::of(host), app).await?;
        let now = host.world.wall();
        let waited = |(registered, lag): (RegisteredGroup, Lag)| {
            Some((
                format!("{}/{}", registered.broker, registered.topic),
                Duration::from_millis(age_ms(lag.oldest?, now)),
            ))
        };
        Ok(lags.into_iter().filter_map(waited).collect())
    })
}

/// The events that are due for `app`, with those that it is handling, and those that only its runtimes can pass on to other brokers.
pub(crate) async fn backlog(readers: &Readers, app: &StorageName) -> Result<u64, StoreFault> {
    let mut due = lags_of(readers, app).await?.iter().map(|(_, lag)| lag.due).sum();
    let Some(store) = &readers.store else { return Ok(due) };
    let snapshot = store.snapshot(Level::Linearizable).await?;
    let now = store.world().wall();
    for queue in survey::groups(&*snapshot, None)
        .await?
        .into_iter()
        .filter(|registered| registered.broker.starts_with(OUTBOX))
    {
        if outbox_of(&*snapshot, &queue).await?.app == *app {
            due += queue.lag(&*snapshot, now).await?.events;
        }
    }

    for (name, lag) in survey::unsent(&*snapshot, now).await? {
        if name.rsplit_once('/').is_some_and(|(owner, _)| owner == app.as_str()) {
            due += lag.due;
        }
    }
    Ok(due)
}

/// What a queue of an outbox belongs to.
struct Outbox {
    app: StorageName,
    /// The name of the state store.
    store: String,
    /// The topic that the events are for.
    topic: String,
}

async fn outbox_of(snapshot: &dyn Snapshot, queue: &RegisteredGroup) -> Result<Outbox, StoreFault> {
    let range = RELAY_QUEUES.range(&(queue.broker.clone(),));
    let rows = Scan::new(snapshot, &RELAY_QUEUES, range).limit(QUEUES_MAX).rows().await?;
    let owner = rows.into_iter().find(|row| row.value.topic == queue.topic);
    let (_, topic, app_id) =
        owner.map_or_else(|| (String::new(), queue.topic.clone(), String::new()), |row| row.key);
    let name = queue.broker.trim_start_matches(OUTBOX);
    let (namespace, store) = name.split_once('/').unwrap_or(("", name));
    Ok(Outbox { app: StorageName::new(namespace, &app_id), store: store.to_owned(), topic })
}

async fn lags_of(
    readers: &Readers,
    app: &StorageName,
) -> Result<Vec<(RegisteredGroup, Lag)>, StoreFault> {
    let mut lags = Vec::new();
    for (space, broker) in readers.spaces() {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        for registered in survey::groups(&*snapshot, broker).await? {
            if !registered.broker.starts_with(OUTBOX) && readers.reads(app, &registered) {
                let lag = registered.lag(&*snapshot, space.world().wall()).await?;
                lags.push((registered, lag));
            }
        }
    }
    Ok(lags)
}

/// What the store shows, each with its app.
#[derive(Default)]
pub(crate) struct Findings {
    groups: Vec<(StorageName, RegisteredGroup, Lag)>,
    /// Their `topic` is the one that the events are for.
    outboxes: Vec<(StorageName, RegisteredGroup, Lag)>,
    /// Their `broker` is the name of the component.
    letters: Vec<(StorageName, DeadLetters)>,
    /// The delayed events for other systems' brokers that are late, with the name of the component.
    unsent: Vec<(StorageName, String, Lag)>,
}

impl Findings {
    pub(crate) async fn read(readers: &Readers, apps: &Apps) -> Result<Self, StoreFault> {
        let mut findings = Self::default();
        for (space, broker) in readers.spaces() {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let now = space.world().wall();
            let mut owners = BTreeMap::new();
            for registered in survey::groups(&*snapshot, broker).await? {
                if registered.broker.starts_with(OUTBOX) {
                    findings.add_outbox(&*snapshot, registered, apps, now).await?;
                    continue;
                }

                let app = readers.owner_of(&registered);
                owners.insert(
                    [&registered.broker, &registered.topic, &registered.group].map(String::clone),
                    app.clone(),
                );
                if apps.contains(&app) && !registered.group.starts_with(TAIL_GROUP) {
                    let lag = registered.lag(&*snapshot, now).await?;
                    findings.groups.push((app, registered, lag));
                }
            }

            for (name, lag) in survey::unsent(&*snapshot, now).await? {
                let (app, component) = name.rsplit_once('/').unwrap_or_default();
                let app = StorageName::from_text(app);
                if apps.contains(&app)
                    && lag.oldest.is_some_and(|since| since.plus(LATE_AFTER) <= now)
                {
                    findings.unsent.push((app, component.to_owned(), lag));
                }
            }

            for mut letters in survey::dead_letters(&*snapshot, broker).await? {
                let copied =
                    letters.broker.strip_suffix(COPIES).and_then(|name| name.split_once('/'));
                let (app, broker) = match copied {
                    Some((app_id, name)) => {
                        (StorageName::new(letters.namespace.as_deref().unwrap_or(""), app_id), name)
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
                if apps.contains(&app) {
                    findings.letters.push((app, letters));
                }
            }
        }
        Ok(findings)
    }

    async fn add_outbox(
        &mut self,
        snapshot: &dyn Snapshot,
        queue: RegisteredGroup,
        apps: &Apps,
        now: Wall,
    ) -> Result<(), StoreFault> {
        let lag = queue.lag(snapshot, now).await?;
        if lag.oldest.is_none_or(|since| since.plus(LATE_AFTER) > now) {
            return Ok(());
        }
        let Outbox { app, store, topic } = outbox_of(snapshot, &queue).await?;
        if apps.contains(&app) {
            self.outboxes.push((app, RegisteredGroup { broker: store, topic, ..queue }, lag));
        }
        Ok(())
    }

    pub(crate) fn gauges(&self, now: Wall) -> Vec<Sample> {
        let sample = |gauge, labels: [&str; 4], value| Sample {
            gauge,
            labels: labels.map(str::to_owned).into(),
            value,
        };
        let [events, seconds, dead] = &GAUGES;
        let mut samples = Vec::new();
        for (app, registered, lag) in &self.groups {
            let labels = [app.as_str(), &registered.broker, &registered.topic, &registered.group];
            samples.push(sample(events, labels, lag.events as f64));
            samples.push(sample(
                seconds,
                labels,
                lag.oldest.map_or(0, |since| age_ms(since, now)) as f64 / 1e3,
            ));
        }

        for (app, letters) in &self.letters {
            samples.push(sample(
                dead,
                [app.as_str(), &letters.broker, &letters.topic, &letters.newest.group],
                letters.count as f64,
            ));
        }
        samples
    }

    pub(crate) fn problems(&self, readers: &Readers, now: Wall) -> Vec<ListedProblem> {
        let mut problems = Vec::new();
        for (app, registered, lag) in &self.groups {
            let RegisteredGroup { broker, topic, group, record, .. } = registered;
            let app_to_ask = readers.app_to_ask(app, broker);
            let show =
                command_line("topic show", &[broker, topic], app_to_ask.map(StorageName::as_str));
            let mut of_group = Vec::new();
            if record.paused {
                let what = format!("the group {group} of {broker}/{topic} is paused");
                let problem = ListedProblem::new(Severity::Warning, "group-paused", app, what)
                    .cause(format!(
                        "an operator has paused it; it has not handled {}",
                        counted(lag.events, "event")
                    ))
                    .next(command_line(
                        "topic resume",
                        &[broker, topic, group],
                        app_to_ask.map(StorageName::as_str),
                    ));
                let since = (record.paused_at_ms > 0).then_some(Wall(record.paused_at_ms));
                of_group.push(dated(problem, since));
            } else {
                of_group.extend(
                    lag.failing
                        .iter()
                        .map(|(id, failed)| failing(app, registered, id, failed).next(&show)),
                );
                of_group.extend(
                    late(readers, app, registered, lag, now).map(|problem| problem.next(&show)),
                );
            }

            problems.extend(
                of_group
                    .into_iter()
                    .map(|problem| about(problem, app_to_ask, [broker, topic, group])),
            );
        }

        for (app, RegisteredGroup { broker, topic, .. }, lag) in &self.outboxes {
            let what = format!(
                "the outbox of {broker} has not passed on {} for {topic}",
                counted(lag.events, "event")
            );
            let reason = lag.failing.first().map(|(_, failed)| &*failed.reason);
            let problem = ListedProblem::new(Severity::Error, "outbox-lags", app, what)
                .cause(reason.unwrap_or(NOT_PASSED_ON))
                .next("outrigger list")
                .about("topic", topic);
            problems.push(dated(problem, lag.oldest));
        }

        for (app, component, lag) in &self.unsent {
            let what =
                format!("{component} has not been given {}", counted(lag.events, "delayed event"));
            let problem = ListedProblem::new(Severity::Error, "delayed-events-lag", app, what)
                .cause(NOT_PASSED_ON)
                .next("outrigger list");
            problems.push(dated(problem, lag.oldest));
        }
        problems.extend(self.letters.iter().map(|(app, letters)| dead(readers, app, letters)));
        most_urgent(problems)
    }
}

fn failing(
    app: &StorageName,
    registered: &RegisteredGroup,
    id: &str,
    attempts: &Attempts,
) -> ListedProblem {
    let RegisteredGroup { broker, topic, group, .. } = registered;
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
    app: &StorageName,
    registered: &RegisteredGroup,
    lag: &Lag,
    now: Wall,
) -> Option<ListedProblem> {
    let RegisteredGroup { broker, topic, group, .. } = registered;
    let has_consumer = readers.may_have_consumer(registered);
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

fn dead(readers: &Readers, app: &StorageName, letters: &DeadLetters) -> ListedProblem {
    let DeadLetters { broker, topic, newest, .. } = letters;
    let count = counted(letters.count, "dead letter");
    let group = &newest.group;
    let (at_least, more) =
        if letters.is_complete { ("", "") } else { ("at least ", ", and perhaps of others") };
    let what = format!("{broker}/{topic} holds {at_least}{count} of the group {group}{more}");

    // Only its own app reaches the copies for an external broker.
    let app_to_ask =
        if letters.namespace.is_some() { Some(app) } else { readers.app_to_ask(app, broker) };
    let problem = ListedProblem::new(Severity::Error, "dead-letters", app, what)
        .since(letters.since)
        .cause(format!(
            "the last one came from {} ({}): {}",
            newest.topic, newest.cause, newest.reason
        ))
        .next(command_line(
            "dead-letter list",
            &[broker, topic],
            app_to_ask.map(StorageName::as_str),
        ))
        .about("origin", &newest.topic);
    about(problem, app_to_ask, [broker, topic, group])
}

/// `app_to_ask` is the app whose runtime can tell more.
fn about(
    problem: ListedProblem,
    app_to_ask: Option<&StorageName>,
    [broker, topic, group]: [&str; 3],
) -> ListedProblem {
    let problem = problem.about("pubsub", broker).about("topic", topic).about("group", group);
    match app_to_ask {
        Some(app) => problem.about("runtime", app.as_str()),
        None => problem,
    }
}

fn dated(problem: ListedProblem, since: Option<Wall>) -> ListedProblem {
    match since {
        Some(since) => problem.since(since),
        None => problem,
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn age_ms(since: Wall, now: Wall) -> u64 {
    now.0.saturating_sub(since.0)
}
