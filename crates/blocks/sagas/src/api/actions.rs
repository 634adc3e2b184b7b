//! The actions of sagas in a runtime: calls, publishes and marks on behalf of the app, and what their answers mean.

use super::Duties;
use crate::task::{Actions, Attempt, Failure, FailureKind as Kind, PAYLOAD_BYTES_MAX, Work};
use flate2::read::MultiGzDecoder;
use futures_util::future::select_all;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use outrigger_calls::body::{self, CollectError};
use outrigger_events::{NewMessage, api::Topic};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_keyspace::KeyRange;
use outrigger_proto::workflows::TraceContext;
use outrigger_resources::{
    json::{Json, without_bom},
    saga::TopicName,
    spellings::url,
};
use outrigger_server::{
    Host,
    calls::http::HttpCall,
    errors::{Effect, Fault},
    names,
    trace::Trace,
};
use outrigger_workflow::{Instance, Until, Workflows};
use std::{
    collections::BTreeMap,
    io::Read,
    sync::{Arc, Weak},
    time::Duration,
};

/// The attribute of a compensating event with the id of the event that it undoes.
const COMPENSATES: &str = "compensates";
/// How long one attempt waits for keys that are marked. A cancel waits for its end.
const LOCK_ATTEMPT: Duration = Duration::from_secs(5);

pub(super) struct HostActions(pub(super) Weak<Host>);

/// A span below the stored span `parent`.
pub(super) fn trace_below(host: &Host, parent: Option<&TraceContext>) -> Trace {
    let (state, parent) =
        (parent.and_then(|it| it.trace_state.as_deref()), parent.map(|it| &*it.trace_parent));
    Trace::from_event(&*host.world, parent, state, host.settings.sampling_rate.get())
}

/// The correlation and causation ids of the events of an instance: those that its trigger has given it as tags, else its own id.
pub(super) fn lineage<'a>(id: &'a str, instance: &'a Instance) -> [(&'a str, &'a str); 2] {
    [(names::CORRELATION_ID, id), (names::CAUSATION_ID, "")]
        .map(|(name, default)| (name, instance.tags.get(name).map_or(default, String::as_str)))
}

/// A JSON event with these attributes. `id` is also the one by which brokers drop duplicates, and `key` orders events.
pub(super) fn event(
    data: &Json,
    (id, key): (&str, &str),
    attributes: &[(&str, &str)],
) -> NewMessage {
    let attributes =
        attributes.iter().copied().chain([("id", id)]).filter(|(_, text)| !text.is_empty());
    let attributes = attributes
        .map(|(name, text)| (format!("{}{name}", names::CLOUD_EVENT_METADATA), text.to_owned()));
    let mut metadata: BTreeMap<_, _> = attributes.collect();
    metadata.insert(names::MESSAGE_ID.to_owned(), crate::engine::short_hash([id.as_bytes()]));
    metadata.insert(names::PARTITION_KEYS[0].to_owned(), key.to_owned());
    NewMessage {
        data: data.to_string().into(),
        content_type: names::JSON.to_owned(),
        metadata,
        ..NewMessage::default()
    }
}

impl Actions for HostActions {
    fn perform<'a>(&'a self, attempt: Attempt<'a>) -> BoxFuture<'a, Result<Json, Failure>> {
        Box::pin(async move {
            let host = &self
                .0
                .upgrade()
                .ok_or_else(|| Failure(Kind::Unavailable, "the runtime is stopping".into()))?;
            match &attempt.task.work {
                Work::Call { app, method, path, headers, body } => {
                    let headers =
                        request_headers(&host.app_id, headers, &attempt, !body.is_null())?;
                    call(host, &attempt, (app, method, path), headers, body).await
                }
                Work::Publish { pubsub, topic, r#type, reply_topic, data } => {
                    let replies = reply_topic
                        .clone()
                        .map(|topic| TopicName { pubsub: pubsub.clone(), topic });
                    publish(host, &attempt, (pubsub, topic), (r#type.as_deref(), replies), data)
                        .await
                }
                Work::Lock { store, app, keys } => {
                    lock(host, &attempt, (store, app.as_deref()), keys).await
                }
                Work::Invalid(why) => Err(Failure(Kind::Invalid, why.clone())),
            }
        })
    }
}

fn request_headers(
    app: &str,
    given: &BTreeMap<String, String>,
    attempt: &Attempt<'_>,
    has_body: bool,
) -> Result<HeaderMap, Failure> {
    let id = format!("{app}/{}", url::segment(attempt.instance));
    let undone = attempt.task.compensates.as_deref().unwrap_or_default();
    let own = [
        (header::CONTENT_TYPE.as_str(), if has_body { names::JSON } else { "" }),
        (names::IDEMPOTENCY_KEY, attempt.key),
        (names::SAGA_ID, &id),
        (names::COMPENSATES, undone),
    ];
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    let mut headers = HeaderMap::new();
    for (name, value) in own.chain(given.iter().map(|(name, value)| (&**name, &**value))) {
        let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
        let (name, value) = header.ok_or_else(|| {
            Failure(Kind::Invalid, format!("{name}: {value:?} cannot be a header"))
        })?;
        headers.insert(name, value);
    }
    Ok(headers)
}

async fn call(
    host: &Arc<Host>,
    attempt: &Attempt<'_>,
    (app, method, path): (&str, &str, &str),
    headers: HeaderMap,
    content: &Json,
) -> Result<Json, Failure> {
    let (method, trace) =
        (method.parse().unwrap_or(Method::POST), trace_below(host, attempt.trace));
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let content = if content.is_null() { body::empty() } else { body::full(content.to_string()) };
    let call = HttpCall::new(host, &trace, (&method, query), Some(attempt.deadline));
    let (head, content) = call
        .send(app, path, headers, content)
        .await
        .map_err(|it| unanswered(&it, &method))?
        .into_parts();
    let content = body::collect(content, PAYLOAD_BYTES_MAX).await;
    let Some(kind) = failure_of(head.status.as_u16(), &head.headers) else {
        return match content {
            Ok(content) => output(&head.headers, &content)
                .or(attempt.task.compensates.as_ref().map(|_| Json::NULL))
                .ok_or_else(|| Failure(Kind::Unknown, format!("the answer of {app} cannot be decoded from its Content-Encoding to 1 MiB or less"))),
            Err(CollectError::TooLong { .. }) if attempt.task.compensates.is_some() => {
                Ok(Json::NULL)
            }
            Err(CollectError::TooLong { .. }) => {
                Err(Failure(Kind::Unknown, format!("the answer of {app} is larger than 1 MiB")))
            }
            Err(error) => {
                Err(Failure(Kind::Failed, format!("the answer of {app} broke off: {error}")))
            }
        };
    };
    let who = if head.headers.contains_key(names::DEGRADED) { "a fallback for " } else { "" };
    let text = String::from_utf8_lossy(&content.unwrap_or_default()).trim().to_owned();
    let failure = Failure(
        kind,
        format!("{who}{app} answered {} {text:.300}", head.status.as_u16()).trim_end().to_owned(),
    );
    let asked = head
        .headers
        .get(header::RETRY_AFTER)
        .filter(|_| !head.headers.contains_key(names::IDEMPOTENCY));
    let asked = asked.and_then(|it| it.to_str().ok()?.trim().parse().ok()).map(Duration::from_secs);
    Err(asked.into_iter().fold(failure, Failure::asking_for))
}

/// The output of a step with this answer; `None` if its encoding cannot be undone.
fn output(headers: &HeaderMap, content: &[u8]) -> Option<Json> {
    let mut plain = Vec::new();
    let content = match headers.get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => content,
        _ if content.is_empty() => content,
        _ => {
            MultiGzDecoder::new(content)
                .take(PAYLOAD_BYTES_MAX as u64 + 1)
                .read_to_end(&mut plain)
                .ok()?;
            (plain.len() <= PAYLOAD_BYTES_MAX).then_some(&plain[..])?
        }
    };
    let is_text = !content.is_empty() && str::from_utf8(content).is_ok();
    Some(if is_text { Json::or_text(without_bom(content)) } else { Json::NULL })
}

/// How a call with this response has failed; `None` if it has not.
fn failure_of(status: u16, headers: &HeaderMap) -> Option<Kind> {
    let refusal = headers.get(names::IDEMPOTENCY).map(HeaderValue::as_bytes);
    Some(match (refusal, status) {
        _ if headers.contains_key(names::DEGRADED) => Kind::Failed,
        (Some(b"in-progress"), _) => Kind::UnderWay,
        (Some(b"store-failed"), _) | (None, 425 | 429) => Kind::Unavailable,
        (Some(b"invalid"), _) | (None, 401 | 403 | 407) => Kind::Denied,
        (Some(_), _) => Kind::Unknown,
        (None, 200..300) => return None,
        (None, 408 | 500..) => Kind::Failed,
        (None, 409) if headers.contains_key(header::RETRY_AFTER) => Kind::UnderWay,
        (None, 409) if !headers.contains_key(names::IDEMPOTENT_REPLAYED) => Kind::Conflict,
        (None, 400..500) => Kind::Refused,
        // A redirect after a POST may well follow its effect.
        (None, _) => Kind::Unknown,
    })
}

/// The failure of a call that got no response.
fn unanswered(fault: &Fault, method: &Method) -> Failure {
    let kind = match (fault.effect(), fault.http().as_u16()) {
        (Some(Effect::Nothing), 400 | 403) => Kind::Denied,
        // The HTTP client sends these again if a pooled connection breaks, and only reports the second failure.
        (Some(Effect::Nothing), _) if method.is_idempotent() && !method.is_safe() => Kind::UnderWay,
        (Some(Effect::Nothing), _) => Kind::Unavailable,
        _ => Kind::Failed,
    };
    Failure(kind, fault.message().trim_end_matches('.').to_owned())
}

async fn publish(
    host: &Host,
    attempt: &Attempt<'_>,
    (pubsub, topic): (&str, &str),
    (event_type, replies): (Option<&str>, Option<TopicName>),
    data: &Json,
) -> Result<Json, Failure> {
    let topic = Topic::find(host, pubsub, topic)
        .map_err(|it| Failure(Kind::Denied, it.message().to_owned()))?;
    let expects_reply = replies.is_some();
    if let Some(replies) =
        replies.filter(|it| !Duties::of(host).is_some_and(|duties| duties.has_read(it)))
    {
        return Err(Failure(
            Kind::Unavailable,
            format!("the replies in {} cannot be read yet", replies.topic),
        ));
    }
    let id_of = |key: &str| {
        if key.is_empty() { String::new() } else { format!("{key}@{}", attempt.instance) }
    };
    let (id, undone) =
        (id_of(attempt.key), id_of(attempt.task.compensates.as_deref().unwrap_or_default()));
    let found = engine(host)?.get(attempt.instance, Until::Now, false).await;
    let found = found.map_err(|error| Failure(Kind::Unavailable, error.to_string()))?;
    let instance = found.map(|it| it.instance).unwrap_or_default();
    let [correlation, cause] = lineage(attempt.instance, &instance);
    let attributes =
        [("type", event_type.unwrap_or_default()), (COMPENSATES, &undone), correlation, cause];
    let (mut event, trace) =
        (event(data, (&id, attempt.run), &attributes), trace_below(host, attempt.trace));
    if expects_reply {
        // An attempt after one that got no reply has to be delivered again.
        event.metadata.remove(names::MESSAGE_ID);
        event.metadata.insert(outrigger_events::REPEATS.to_owned(), "true".to_owned());
    }
    let published = topic.publish(event, &trace, attempt.deadline).await;
    published.map(|()| Json::NULL).map_err(|fault| {
        let kind = match fault.effect() {
            Some(Effect::Unknown) => Kind::Failed,
            _ if fault.is_refusal() => Kind::Denied,
            _ => Kind::Unavailable,
        };
        Failure(kind, fault.message().to_owned())
    })
}

fn engine(host: &Host) -> Result<&Workflows, Failure> {
    let missing = || Failure(Kind::Unavailable, "there is no store".to_owned());
    Ok(Workflows::of(host).ok_or_else(missing)?.sagas())
}

async fn lock(
    host: &Host,
    attempt: &Attempt<'_>,
    (store, app): (&str, Option<&str>),
    keys: &[String],
) -> Result<Json, Failure> {
    let marks = outrigger_state::api::marks(
        host,
        (store, app.unwrap_or(&host.app_id)),
        keys,
        attempt.instance,
    );
    let (keys, mark) = marks.map_err(|it| Failure(Kind::Invalid, it.message().to_owned()))?;
    let unavailable = |why| Failure(Kind::Unavailable, why);
    let (engine, world) = (engine(host)?, &*host.world);
    // It ends before its deadline, so that it can say who has the key.
    let until = Deadline::after(
        world,
        (attempt.deadline.remaining(world.mono()) / 10 * 9).min(LOCK_ATTEMPT),
    );
    let space = Duties::of(host).map(|it| it.sagas.space());
    let mut watches: Vec<_> =
        keys.iter().filter_map(|key| Some(space?.watch(KeyRange::prefix(key.clone())))).collect();
    loop {
        let held = engine.hold((attempt.instance, attempt.run), &keys, &mark).await;
        let Some(theirs) = held.map_err(|error| unavailable(error.to_string()))? else {
            return Ok(Json::NULL);
        };
        let changes: Vec<_> = watches.iter_mut().map(|watch| Box::pin(watch.changed())).collect();
        if changes.is_empty()
            || until.expired(world.mono())
            || within(world, until, select_all(changes)).await.is_err()
        {
            return Err(unavailable(format!(
                "a key is pending for {}",
                outrigger_state::api::marked_by(theirs)
            )));
        }
    }
}

#[cfg(test)]
#[test]
fn a_compressed_answer_is_decoded_or_refused() {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(&b"[1]"[..], flate2::Compression::fast())
        .read_to_end(&mut packed)
        .unwrap();
    let encoded =
        |name| HeaderMap::from_iter([(header::CONTENT_ENCODING, HeaderValue::from_static(name))]);
    assert_eq!(output(&encoded("gzip"), &packed), Some(Json::or_text(b"[1]")));
    assert_eq!(output(&encoded("br"), b"\x0b\x01\x80[1]\x03"), None);
}

#[cfg(test)]
#[test]
fn only_an_answer_of_the_app_itself_is_a_success_or_a_refusal() {
    let of = |status, header: (&'static str, &'static str)| {
        failure_of(
            status,
            &HeaderMap::from_iter([(
                HeaderName::from_static(header.0),
                HeaderValue::from_static(header.1),
            )]),
        )
    };
    let plain = [204, 302, 403, 409, 429, 503].map(|status| of(status, ("a", "b")));
    let kinds = [Kind::Unknown, Kind::Denied, Kind::Conflict, Kind::Unavailable, Kind::Failed];
    assert_eq!((plain[0], &plain[1..]), (None, &kinds.map(Some)[..]));
    assert_eq!(of(200, (names::DEGRADED, "fallback")), Some(Kind::Failed));
    assert_eq!(of(409, (names::IDEMPOTENCY, "in-progress")), Some(Kind::UnderWay));
    assert_eq!(of(409, ("retry-after", "1")), Some(Kind::UnderWay));
    assert_eq!(of(409, (names::IDEMPOTENT_REPLAYED, "true")), Some(Kind::Refused));
    assert_eq!(of(422, (names::IDEMPOTENCY, "mismatch")), Some(Kind::Unknown));
}
