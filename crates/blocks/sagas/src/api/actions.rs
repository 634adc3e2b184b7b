//! The actions of sagas in a runtime: calls, publishes and marks on behalf of the app.

use super::{
    calls::{Call, close_undone_step},
    duties::Duties,
    outgoing::{event, lineage, trace_below},
    renames,
};
use crate::{
    engine::EXTENSION,
    task::{Actions, Attempt, Failure, FailureKind as Kind, PENDING_FOR, Work},
};
use futures_util::future::select_all;
use http::Method;
use outrigger_events::api::Topic;
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::{KeyRange, accepted::continuing};
use outrigger_resources::{json::Json, saga::TopicName};
use outrigger_schemas::Checker;
use outrigger_server::{Host, errors::Effect, names};
use outrigger_workflow::{Instance, Until, Workflows};
use std::{sync::Weak, time::Duration};

/// The attribute of a compensating event with the id of the event that it undoes.
const COMPENSATES: &str = "compensates";
/// How long one attempt waits for keys that are marked. A cancel waits for its end.
const LOCK_ATTEMPT: Duration = Duration::from_secs(5);

/// A step with less time left does not wait for its app to subscribe. It is twice the default of the longest pause between attempts.
const TIME_TO_SPARE: Duration = Duration::from_secs(120);

pub(super) struct HostActions(pub(super) Weak<Host>);

impl Actions for HostActions {
    fn perform<'a>(&'a self, attempt: Attempt<'a>) -> BoxFuture<'a, Result<Json, Failure>> {
        Box::pin(async move {
            let host = &self
                .0
                .upgrade()
                .ok_or_else(|| Failure(Kind::Unavailable, "the runtime is stopping".into()))?;
            close_undone_step(host, &attempt).await?;
            match &attempt.task.work {
                Work::Call { app, method, path, headers, body } => {
                    let method = method.parse().unwrap_or(Method::POST);
                    Call { host, attempt: &attempt, method, path, content: body }
                        .make(app, headers)
                        .await
                }
                Work::Publish { pubsub, topic, r#type, reply_topic, data } => {
                    let pubsub =
                        &renames::pubsub(host, pubsub, reply_topic.as_ref().unwrap_or(topic))?;
                    let replies = reply_topic
                        .clone()
                        .map(|topic| TopicName { pubsub: pubsub.clone(), topic });
                    publish(host, &attempt, (pubsub, topic), (r#type.as_deref(), replies), data)
                        .await
                }
                Work::Lock { store, app, keys } => {
                    let store = renames::lock_store(host, store, attempt.key)?;
                    let app_id = app
                        .as_ref()
                        .map(|app| renames::app(host, app).unwrap_or_else(|| app.clone()));
                    lock(host, &attempt, (&store, app_id.as_deref()), keys).await
                }
                Work::Invalid(why) => Err(Failure(Kind::Invalid, why.clone())),
            }
        })
    }
}

/// Whether a step must not publish yet. Unlike a stored event, it is not taken over by another runtime. So it waits for its app only
/// where the event would be lost, and not so long that it fails.
fn must_wait(host: &Host, attempt: &Attempt<'_>, topic: &Topic<'_>) -> bool {
    let broker = topic.broker();
    let latest_retry = host.world.wall().plus(TIME_TO_SPARE);
    let has_time = attempt.task.until_ms.is_none_or(|until| until > latest_retry.0);
    broker.is_in_subscriber_delay()
        || (broker.awaits_subscribers() && !broker.is_subscribed_elsewhere() && has_time)
}

async fn publish(
    host: &Host,
    attempt: &Attempt<'_>,
    (pubsub, name): (&str, &str),
    (event_type, replies): (Option<&str>, Option<TopicName>),
    data: &Json,
) -> Result<Json, Failure> {
    let topic = Topic::find(host, pubsub, name)
        .map_err(|fault| Failure(Kind::Denied, fault.message().to_owned()))?;
    if must_wait(host, attempt, &topic) {
        return Err(Failure(Kind::Unavailable, format!("{pubsub} waits for its subscribers")));
    }

    let expects_reply = replies.is_some();
    if let Some(replies) =
        replies.filter(|replies| !Duties::of(host).is_some_and(|duties| duties.has_read(replies)))
    {
        return Err(Failure(
            Kind::Unavailable,
            format!("the replies in {} cannot be read yet", replies.topic),
        ));
    }

    let id_of = |key: &str| {
        if key.is_empty() { String::new() } else { format!("{key}@{}", attempt.instance) }
    };
    let id = id_of(attempt.key);
    let undone = id_of(attempt.task.compensates.as_deref().unwrap_or_default());
    let found = engine(host)?.get(attempt.instance, Until::Now, false).await;
    let found = found.map_err(|error| Failure(Kind::Unavailable, error.to_string()))?;
    let instance = found.map(|found| found.instance).unwrap_or_default();
    let [correlation, cause] = lineage(attempt.instance, &instance);
    let attributes =
        [("type", event_type.unwrap_or_default()), (COMPENSATES, &undone), correlation, cause];
    let mut event = event(data, (&id, attempt.run), &attributes);
    let trace = trace_below(host, attempt.trace);
    if let Some(version) = schema_version(host, name, &event.data, &instance).await? {
        event.metadata.insert(names::SCHEMA_VERSION.to_owned(), version.to_string());
    }

    if expects_reply {
        // An attempt after one that got no reply has to be delivered again.
        event.metadata.remove(names::MESSAGE_ID);
        event.metadata.insert(outrigger_events::REPEATS.to_owned(), "true".to_owned());
    }

    let published = continuing(topic.publish(event, &trace, attempt.deadline)).await;
    published.map(|()| Json::NULL).map_err(|fault| {
        let kind = match fault.effect() {
            Some(Effect::Unknown) => Kind::Failed,
            _ if fault.is_refusal() && !outrigger_events::api::is_topic_full(&fault) => {
                Kind::Denied
            }
            _ => Kind::Unavailable,
        };
        Failure(kind, fault.message().to_owned())
    })
}

/// The version of the topic's schema in which `instance` has written `payload`. The topic may have got a newer one meanwhile.
async fn schema_version(
    host: &Host,
    topic: &str,
    payload: &[u8],
    instance: &Instance,
) -> Result<Option<u32>, Failure> {
    let Some(checker) = Checker::of(host) else { return Ok(None) };
    let subject = checker
        .subject(topic)
        .await
        .map_err(|error| Failure(Kind::Unavailable, error.to_string()))?;
    Ok(subject.and_then(|subject| subject.version_of(payload, Wall(instance.created_us / 1_000))))
}

fn engine(host: &Host) -> Result<&Workflows, Failure> {
    let missing = || Failure(Kind::Unavailable, "there is no store".to_owned());
    Ok(Workflows::of(host).ok_or_else(missing)?.extension(EXTENSION))
}

async fn lock(
    host: &Host,
    attempt: &Attempt<'_>,
    (store, app_id): (&str, Option<&str>),
    keys: &[String],
) -> Result<Json, Failure> {
    let marks = outrigger_state::api::marks(
        host,
        (store, app_id.unwrap_or(&host.app_id)),
        keys,
        attempt.instance,
    );
    let (keys, mark) = marks.map_err(|fault| Failure(Kind::Invalid, fault.message().to_owned()))?;
    let unavailable = |why| Failure(Kind::Unavailable, why);
    let engine = engine(host)?;
    let world = &*host.world;
    // The clock of a test does not jump during an attempt, so there the pauses between attempts do the waiting.
    let longest = if world.sandbox().is_some() { Duration::ZERO } else { LOCK_ATTEMPT };

    // It ends before its deadline, so that it can say who has the key.
    let until =
        Deadline::after(world, (attempt.deadline.remaining(world.mono()) / 10 * 9).min(longest));
    let space = Duties::of(host).map(|duties| duties.sagas.space());
    let mut watches: Vec<_> =
        keys.iter().filter_map(|key| Some(space?.watch(KeyRange::prefix(key.clone())))).collect();
    loop {
        let held = engine.hold((attempt.instance, attempt.run), &keys, &mark).await;
        let Some(other_mark) = held.map_err(|error| unavailable(error.to_string()))? else {
            return Ok(Json::NULL);
        };

        let changes: Vec<_> = watches.iter_mut().map(|watch| Box::pin(watch.changed())).collect();
        if changes.is_empty()
            || until.expired(world.mono())
            || within(world, until, select_all(changes)).await.is_err()
        {
            return Err(unavailable(format!(
                "{PENDING_FOR} {}",
                outrigger_state::api::marked_by(other_mark)
            )));
        }
    }
}
