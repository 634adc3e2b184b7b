//! The problems of the subscriptions of this process that the store does not show: those that are refused, and those to other systems'
//! brokers.

use super::{PubsubComponent, Subscriptions, problems::LATE_AFTER};
use crate::{
    AnyBroker,
    external::held::{Held, HeldState},
    survey::FAILURES_MIN,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_resources::is_topic_pattern;
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity, command_line, most_urgent},
};
use std::collections::BTreeSet;

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let components = host.components.load();
    let now = host.world.wall();
    let components = components.of::<PubsubComponent>().values();
    let mut problems: Vec<_> = components
        .flat_map(|component| of_broker(&component.broker, &component.name, &component.app, now))
        .collect();
    if let Some(subscriptions) = host.part::<Subscriptions>().get() {
        if let Some(failure) = subscriptions.discovery_failure() {
            let app = host.storage_name();
            let problem = if subscriptions.is_closed_to_gateway() {
                let what = "the app gets no requests from the gateway until it lists its subscriptions, or responds with 404 if it has none";
                ListedProblem::new(Severity::Error, "closed-to-gateway", &app, what)
            } else {
                let what = "the app did not say all that it subscribes to";
                ListedProblem::new(Severity::Warning, "subscription-failing", &app, what)
            };

            problems.push(problem.since(failure.since).cause(&failure.cause).next(command_line(
                "metadata",
                &[],
                Some(app.as_str()),
            )));
        }
        for (key, failure) in subscriptions.refusals() {
            let topic = match &key.consumer_id {
                Some(group) => format!("{} with the consumerID {group}", key.topic),
                None => key.topic.to_string(),
            };
            let app = host.storage_name();
            let mut problem = unread(&app, (&key.pubsub, &topic), (failure.since, &failure.cause));
            if is_topic_pattern(&key.topic) {
                // Some of its topics may be served.
                problem.what = format!(
                    "the subscription to {}/{topic} does not get all of its events",
                    key.pubsub
                );
            }
            problems.push(problem);
        }
    }

    problems.extend(Subscriptions::without_port(host).iter().map(|subscription| {
        let what = format!(
            "the subscription to {}/{} gets no events",
            subscription.pubsub_name, subscription.topic
        );
        ListedProblem::without_port("subscription-failing", host, what)
    }));
    most_urgent(problems)
}

fn unread(
    app: &StorageName,
    (pubsub, topic): (&str, &str),
    (since, cause): (Wall, &str),
) -> ListedProblem {
    let what = format!("the subscription to {pubsub}/{topic} gets no events");
    let problem = ListedProblem::new(Severity::Error, "subscription-failing", app, what);
    let next = command_line("metadata", &[], Some(app.as_str()));
    problem.since(since).cause(cause).next(next).about("target", pubsub)
}

pub(crate) fn of_broker(
    broker: &AnyBroker,
    name: &str,
    app: &StorageName,
    now: Wall,
) -> Vec<ListedProblem> {
    let AnyBroker::External(external) = broker else { return Vec::new() };
    let mut lagging = BTreeSet::new();
    external.held.select(|Held { subscriber, id, since, state }| {
        let topic = &subscriber.options.topic;
        let group = &subscriber.options.group;
        let event = || format!("the event {id} of {name}/{topic}");
        let (kind, what, cause) = match state {
            HeldState::InFlight
                if since.plus(LATE_AFTER) <= now
                    && lagging.insert([topic, group].map(String::clone)) =>
            {
                let what = format!("the group {group} of {name}/{topic} is over a minute behind");
                ("group-lags", what, "its consumers are too slow, hang or are away")
            }
            HeldState::Failed(times, reason) if *times >= FAILURES_MIN => {
                let what = format!("{} has failed {times} times in the group {group}", event());
                ("event-failing", what, &**reason)
            }
            HeldState::DeadLetterFailed(reason) => {
                let what = format!("{} waits for its dead letter to be published", event());
                ("event-failing", what, &**reason)
            }
            HeldState::Unread(streak) => {
                return Some(unread(app, (name, topic), streak.lasting(now)?));
            }
            HeldState::Reading(reader) => {
                return Some(unread(app, (name, topic), reader.upgrade()?.stall().lasting(now)?));
            }
            _ => return None,
        };

        let problem =
            ListedProblem::new(Severity::Error, kind, app, what).since(*since).cause(cause);
        Some(problem.next("outrigger trace --failed").about("target", name))
    })
}
