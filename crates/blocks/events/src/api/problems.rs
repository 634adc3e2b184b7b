//! The problems, gauges and backlog of consumer groups, for all apps that share the store.

use super::{
    limit_problems::{self, LimitedTopic},
    readers::Readers,
};
use crate::{
    TAIL_GROUP,
    outbox::OUTBOX,
    survey::{self, DeadLetters, FailingEvent, Lag, RegisteredGroup},
    tables::{Attempts, RELAY_QUEUES},
};
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_server::{
    Host,
    metrics::{Declared, Sample},
    problems::{Apps, ListedProblem, Severity, command_line, most_urgent},
};
use outrigger_work::{Limit, Row, Scan};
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
pub(crate) static GAUGES: [Declared; 5] = [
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
    limit_problems::FILL_RATIO,
    limit_problems::DROPPED,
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

        let mut waits = Vec::new();
        for GroupLag { registered, lag } in lags {
            let Some(oldest) = lag.oldest else { continue };
            let topic = format!("{}/{}", registered.broker, registered.topic);
            waits.push((topic, Duration::from_millis(age_ms(oldest, now))));
        }
        Ok(waits)
    })
}

/// The events that are due for `app`, with those that it is handling, and those that only its runtimes can pass on to other brokers.
pub(crate) async fn backlog(readers: &Readers, app: &StorageName) -> Result<u64, StoreFault> {
    let mut due = lags_of(readers, app).await?.iter().map(|group| group.lag.due).sum();
    let Some(store) = &readers.store else { return Ok(due) };
    let snapshot = store.snapshot(Level::Linearizable).await?;
    let now = store.world().wall();

    for queue in survey::groups(&*snapshot, None).await? {
        if queue.broker.starts_with(OUTBOX) && outbox_of(&*snapshot, &queue).await?.app == *app {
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
    let (topic, app_id) = match rows.into_iter().find(|row| row.value.topic == queue.topic) {
        Some(Row { key: (_, topic, app_id), .. }) => (topic, app_id),
        None => (queue.topic.clone(), String::new()),
    };

    let name = queue.broker.trim_start_matches(OUTBOX);
    let (namespace, store) = name.split_once('/').unwrap_or(("", name));
    Ok(Outbox { app: StorageName::new(namespace, &app_id), store: store.to_owned(), topic })
}

/// A group, and how far it is behind.
struct GroupLag {
    registered: RegisteredGroup,
    lag: Lag,
}

/// The groups of `app`, without the queues of its outboxes.
async fn lags_of(readers: &Readers, app: &StorageName) -> Result<Vec<GroupLag>, StoreFault> {
    let mut lags = Vec::new();
    for (space, broker) in readers.spaces() {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        for registered in survey::groups(&*snapshot, broker).await? {
            if !registered.broker.starts_with(OUTBOX) && readers.reads(app, &registered) {
                let lag = registered.lag(&*snapshot, space.world().wall()).await?;
                lags.push(GroupLag { registered, lag });
            }
        }
    }
    Ok(lags)
}

/// The late events of an outbox.
struct OutboxLag {
    outbox: Outbox,
    lag: Lag,
}

/// The late delayed events for the broker of another system.
struct UnsentLag {
    app: StorageName,
    component: String,
    lag: Lag,
}

/// What the store shows, each with its app.
#[derive(Default)]
pub(crate) struct Findings {
    /// Also those that are not behind, since each has gauges.
    groups: Vec<(StorageName, GroupLag)>,
    outboxes: Vec<OutboxLag>,
    /// Their `broker` is the name of the component.
    letters: Vec<(StorageName, DeadLetters)>,
    unsent: Vec<UnsentLag>,
    limited: Vec<LimitedTopic>,
}

impl Findings {
    pub(crate) async fn read(readers: &Readers, apps: &Apps) -> Result<Self, StoreFault> {
        let limited = LimitedTopic::read_all(readers, apps).await?;
        let mut findings = Self { limited, ..Self::default() };
        for (space, broker) in readers.spaces() {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let now = space.world().wall();

            // By broker, topic and group. A dead letter names only its group, and is shown under the app of that.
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
                    findings.groups.push((app, GroupLag { registered, lag }));
                }
            }

            for (name, lag) in survey::unsent(&*snapshot, now).await? {
                let (app, component) = name.rsplit_once('/').unwrap_or_default();
                let app = StorageName::from_text(app);
                if apps.contains(&app) && is_late(&lag, now) {
                    findings.unsent.push(UnsentLag { app, component: component.to_owned(), lag });
                }
            }

            for mut letters in survey::dead_letters(&*snapshot, broker).await? {
                // The broker that holds copies for an external one is named after the app and its component.
                let copied =
                    letters.broker.strip_suffix(COPIES).and_then(|name| name.split_once('/'));
                let app = match copied {
                    Some((app_id, component)) => {
                        let app =
                            StorageName::new(letters.namespace.as_deref().unwrap_or(""), app_id);
                        letters.broker = component.to_owned();
                        app
                    }
                    None => {
                        let DeadLetters { broker, newest, .. } = &letters;
                        let group = [broker, &newest.topic, &newest.group].map(String::clone);
                        match owners.get(&group) {
                            Some(owner) => owner.clone(),
                            None => readers.app_of(broker, &newest.group),
                        }
                    }
                };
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
        if !is_late(&lag, now) {
            return Ok(());
        }

        let outbox = outbox_of(snapshot, &queue).await?;
        if apps.contains(&outbox.app) {
            self.outboxes.push(OutboxLag { outbox, lag });
        }
        Ok(())
    }

    pub(crate) fn gauges(&self, now: Wall) -> Vec<Sample> {
        let sample = |gauge, labels: [&str; 4], value| Sample {
            gauge,
            labels: labels.map(str::to_owned).into(),
            value,
        };
        let [lag_events, lag_seconds, dead_letters, fill_ratio, dropped] = &GAUGES;

        let mut samples = Vec::new();
        for (app, GroupLag { registered, lag }) in &self.groups {
            let labels = [app.as_str(), &registered.broker, &registered.topic, &registered.group];
            let waited_ms = lag.oldest.map_or(0, |since| age_ms(since, now));
            samples.push(sample(lag_events, labels, lag.events as f64));
            samples.push(sample(lag_seconds, labels, waited_ms as f64 / 1e3));
        }

        for (app, letters) in &self.letters {
            let labels = [app.as_str(), &letters.broker, &letters.topic, &letters.newest.group];
            samples.push(sample(dead_letters, labels, letters.count as f64));
        }

        samples.extend(self.limited.iter().flat_map(|topic| topic.gauges([fill_ratio, dropped])));
        samples
    }

    pub(crate) fn problems(&self, readers: &Readers, now: Wall) -> Vec<ListedProblem> {
        let mut problems = Vec::new();
        for (app, group) in &self.groups {
            problems.extend(problems_of_group(readers, app, group, now));
        }

        for OutboxLag { outbox: Outbox { app, store, topic }, lag } in &self.outboxes {
            let what = format!(
                "the outbox of {store} has not passed on {} for {topic}",
                counted(lag.events, "event")
            );
            let reason = lag.failing.first().map(|event| &*event.attempts.reason);
            let problem = ListedProblem::new(Severity::Error, "outbox-lags", app, what)
                .cause(reason.unwrap_or(NOT_PASSED_ON))
                .next("outrigger list")
                .about("topic", topic);
            problems.push(dated(problem, lag.oldest));
        }

        for UnsentLag { app, component, lag } in &self.unsent {
            let what =
                format!("{component} has not been given {}", counted(lag.events, "delayed event"));
            let problem = ListedProblem::new(Severity::Error, "delayed-events-lag", app, what)
                .cause(NOT_PASSED_ON)
                .next("outrigger list");
            problems.push(dated(problem, lag.oldest));
        }

        for (app, letters) in &self.letters {
            problems.push(dead_letters_problem(readers, app, letters));
        }

        problems.extend(self.limited.iter().flat_map(|topic| topic.problems(readers, now)));
        most_urgent(problems)
    }
}

fn problems_of_group(
    readers: &Readers,
    app: &StorageName,
    GroupLag { registered, lag }: &GroupLag,
    now: Wall,
) -> Vec<ListedProblem> {
    let RegisteredGroup { broker, topic, group, record, .. } = registered;
    let app_to_ask = readers.app_to_ask(app, broker);
    let runtime = app_to_ask.map(StorageName::as_str);
    let about_group = |problem| about(problem, app_to_ask, [broker, topic, group]);

    // A paused group gets no deliveries, so its lag and its failed events are no problems of their own.
    if record.paused {
        let what = format!("the group {group} of {broker}/{topic} is paused");
        let unhandled = counted(lag.events, "event");
        let problem = ListedProblem::new(Severity::Warning, "group-paused", app, what)
            .cause(format!("an operator has paused it; it has not handled {unhandled}"))
            .next(command_line("topic resume", &[broker, topic, group], runtime));
        let since = (record.paused_at_ms > 0).then_some(Wall(record.paused_at_ms));
        return vec![about_group(dated(problem, since))];
    }

    let show = command_line("topic show", &[broker, topic], runtime);
    let failures = lag.failing.iter().map(|event| failure_problem(app, registered, event));
    let lateness = lag_problem(readers, app, registered, lag, now);
    failures.chain(lateness).map(|problem| about_group(problem.next(&show))).collect()
}

fn failure_problem(
    app: &StorageName,
    registered: &RegisteredGroup,
    FailingEvent { id, attempts }: &FailingEvent,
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
fn lag_problem(
    readers: &Readers,
    app: &StorageName,
    registered: &RegisteredGroup,
    lag: &Lag,
    now: Wall,
) -> Option<ListedProblem> {
    let RegisteredGroup { broker, topic, group, .. } = registered;

    // While there is a consumer, an event that has failed waits for its retry, which is no lag.
    let has_consumer = readers.may_have_consumer(registered);
    let since = if has_consumer { lag.waiting_since? } else { lag.oldest? };

    // In a full store, any backlog may be what takes the room.
    if !readers.is_store_full && now < since.plus(LATE_AFTER) {
        return None;
    }

    let what =
        format!("the group {group} of {broker}/{topic} is {} behind", counted(lag.events, "event"));
    let kind = if has_consumer { "group-lags" } else { "no-consumer" };
    let blocking = lag.failing.iter().find(|event| !event.attempts.key.is_empty());
    let cause = if !has_consumer {
        "no running app reads as this group; if none is meant to, free its events with `outrigger topic replay --end`, and delete it with `outrigger topic delete-group`".to_owned()
    } else if let Some(FailingEvent { id, .. }) = blocking {
        format!(
            "the event {id} keeps failing, and later events of its key wait until it is handled, or skipped with `outrigger topic skip`"
        )
    } else {
        "its consumers are too slow, hang, are not ready, keep ending their streams, or no longer subscribe".to_owned()
    };
    Some(ListedProblem::new(Severity::Error, kind, app, what).since(since).cause(cause))
}

fn dead_letters_problem(
    readers: &Readers,
    app: &StorageName,
    letters: &DeadLetters,
) -> ListedProblem {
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

fn is_late(lag: &Lag, now: Wall) -> bool {
    lag.oldest.is_some_and(|since| since.plus(LATE_AFTER) <= now)
}

fn age_ms(since: Wall, now: Wall) -> u64 {
    now.0.saturating_sub(since.0)
}
