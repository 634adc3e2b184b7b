//! The routes of streams.

use super::{
    codes,
    messages::{
        AppendRequest, DeleteQuery, ListQuery, ListedStream, ReadQuery, StateChanges, StreamEvent,
        StreamList, StreamPage, StreamPosition, StreamSnapshot, StreamTopics,
    },
};
use crate::{
    Append, Appended, NewEvent, Prepared, Snapshot, Stream, StreamError, Wanted, forget::Forgetting,
};
use outrigger_events::api::{EventTypes, Topic, topics::EmbeddedBroker, upcast_all};
use outrigger_kernel::{Wall, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    Host,
    clock::{past, rfc3339},
    errors::{Effect, Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        json::parse_object,
        query::Parameter,
    },
    idempotency::{digest, key_in},
    names, routes,
};
use outrigger_state::api::{Joined, transact_with};
use serde_json::value::RawValue;
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::Mutex;

routes! {
    /// Appends events to a stream, all or none. A repeat with the same ids or `Idempotency-Key` gets the first answer.
    AppendToStream: App POST ALPHA1 "streams/{pubsub}/{topic}/{stream}" {
        headers: ["Idempotency-Key", "If-Fence"],
        json: AppendRequest<'a>,
        answer: Json<StreamPosition>,
        handler: append,
    }
    /// Returns the snapshot of a stream and the events after it, or a part of its history. A stream that does not exist is empty.
    ReadStream: Read GET ALPHA1 "streams/{pubsub}/{topic}/{stream}" {
        console: Read,
        query: ReadQuery,
        answer: Json<StreamPage>,
        handler: read,
    }
    /// Erases the events and snapshots of a stream, and tells its projections; 204 if it does not exist. If it fails, repeat it.
    DeleteStream: App DELETE ALPHA1 "streams/{pubsub}/{topic}/{stream}" {
        query: DeleteQuery,
        answer: Option<Json<StreamPosition>>,
        handler: delete,
    }
    /// Erases the name of a deleted stream, once every projection has handled the deletion. The name still cannot be used again.
    ForgetStream: App DELETE ALPHA1 "streams/{pubsub}/{topic}/{stream}/name" {
        answer: Empty,
        handler: forget,
    }
    /// Stores a snapshot, unless the stream has a newer one of that schema.
    SaveSnapshot: App PUT ALPHA1 "streams/{pubsub}/{topic}/{stream}/snapshot" {
        json: StreamSnapshot,
        answer: Empty,
        handler: save_snapshot,
    }
    /// Lists the streams of a topic.
    ListStreams: Read GET ALPHA1 "streams/{pubsub}/{topic}" {
        console: Read,
        query: ListQuery,
        answer: Json<StreamList>,
        handler: list,
    }
    /// Lists the topics of a broker that hold streams.
    ListStreamTopics: Read GET ALPHA1 "streams/{pubsub}" {
        console: Read,
        answer: Json<StreamTopics>,
        handler: topics,
    }
}

/// The locks with which appends to one stream take turns in this process, by a hash of its name, unless they expect a version.
struct Turns(Vec<Mutex<()>>);

/// The error that the app gets for a failure to do `what`.
pub(super) fn fault(what: &str, error: impl Into<StreamError>) -> Fault {
    let error = error.into();
    let message = format!("could not {what}: {error}");
    match &error {
        StreamError::Invalid(_) | StreamError::Publish(_) => malformed(&message),
        StreamError::Version(version) => {
            Fault::new(&codes::VERSION, message).with("version", version.to_string())
        }
        StreamError::DuplicateId(..) | StreamError::KeyReused(_) => {
            Fault::new(&codes::DUPLICATE_ID, message)
        }
        StreamError::Deleted => Fault::new(&codes::DELETED, message),
        StreamError::Store(failure) => Fault::new(&codes::STORE, message).of_store(failure),
    }
}

/// The broker, if the app may publish or subscribe to the topic, and that holds streams.
pub(super) async fn readable(
    host: &Host,
    pubsub: &str,
    topic: &str,
) -> Result<EmbeddedBroker, Fault> {
    let embedded = EmbeddedBroker::find(host, pubsub)?;
    if !embedded.component.can_subscribe(&host.app_id, topic) {
        embedded.may_publish(host, topic)?;
    }

    if !embedded.component.streams.contains(topic) {
        // A misspelt topic must not look like an empty one.
        let kept =
            embedded.broker.kept_topics().await.map_err(|error| fault("list the topics", error))?;
        if !kept.iter().any(|kept| kept == topic) {
            Topic::of_streams(host, pubsub, topic)?;
        }
    }
    Ok(embedded)
}

/// The stream and its topic, if the app may append to it.
fn writable<'a>(
    host: &'a Host,
    [pubsub, topic, name]: &[impl AsRef<str>; 3],
) -> Result<(Stream, Topic<'a>), Fault> {
    let pubsub = pubsub.as_ref();
    let topic = topic.as_ref();
    let embedded = EmbeddedBroker::find(host, pubsub)?;
    let streams_topic = Topic::of_streams(host, pubsub, topic)?;
    Ok((
        Stream::new(&embedded.broker, topic, name.as_ref())
            .map_err(|error| fault("find the stream", error))?,
        streams_topic,
    ))
}

fn number(parameter: &Parameter<u64>, name: &str) -> Result<Option<u64>, Fault> {
    parameter
        .get()
        .map(str::parse)
        .transpose()
        .map_err(|_| malformed(&format!("{name} is a whole number, 0 or more")))
}

fn limit(parameter: &Parameter<u64>) -> Result<usize, Fault> {
    let limit = parameter
        .get()
        .map_or(Some(1_000), |text| text.parse().ok().filter(|limit| (1..=10_000).contains(limit)));
    limit.ok_or_else(|| malformed("limit is a number from 1 to 10000"))
}

async fn append(
    x: &Exchange<'_>,
    request: Request<'_, AppendToStream>,
) -> Result<Json<StreamPosition>, Fault> {
    let path = request.path()?;
    let (stream, topic) = writable(x.host, &path)?;
    if !x.raw_query().is_empty() {
        return Err(malformed(
            "an append has no query: expectedVersion and metadata go in its body",
        ));
    }

    let AppendRequest { expected_version, events, state } =
        request.json_with(|body| parse_object(body, "an append")).await?;
    if state.is_none() && x.parts.headers.contains_key("if-fence") {
        return Err(malformed(
            "If-Fence needs an append with state; the expected version guards the others",
        ));
    }

    let key = key_in(&x.parts.headers, names::IDEMPOTENCY_KEY)
        .map_err(|why| malformed(&why.to_string()))?;
    let events = events.into_iter().map(|StreamEvent { id, r#type, data, metadata }| NewEvent {
        id,
        kind: r#type,
        data,
        metadata: metadata.unwrap_or_default(),
    });

    let events = events.collect::<Vec<_>>();
    let world = &*x.host.world;
    let failed = |error| match error {
        StreamError::Publish(error) => topic.not_published(&error),
        other => fault(&format!("append to the stream {}", path[2]), other),
    };
    let appending = async {
        let turns =
            x.host.part().get_or_init(|| Turns((0..=u8::MAX).map(|_| Mutex::default()).collect()));
        let _turn = match expected_version {
            None => Some(turns.0[usize::from(digest([path[2].as_bytes()])[0])].lock().await),
            Some(_) => None,
        };

        loop {
            let mut append =
                match stream.prepare(expected_version, &events, key).await.map_err(failed)? {
                    Prepared::Repeat(appended) => return Ok(appended),
                    Prepared::New(append) => append,
                };
            let types = EventTypes::of(&append.messages);
            let started = world.mono();
            append.messages = topic.messages(std::mem::take(&mut append.messages), x.trace).await?;

            let committed = match &state {
                None => append.commit(x.deadline).await.map_err(failed),
                Some(state) => {
                    Box::pin(with_state(x, (&stream, &mut append), state, &failed)).await
                }
            };
            if let Some(result) = committed.transpose() {
                topic.planned(&types, x.trace, started, &result.clone().map(drop));
                return result;
            }
            // Another process appends to the stream too.
            world.sleep(Duration::from_micros(world.random() % 2_000)).await;
        }
    };
    let appended = within(world, x.deadline, Box::pin(appending)).await;
    Ok(Json(appended.unwrap_or_else(|_| Err(failed(StoreFault::Elapsed.into())))?.into()))
}

/// Like [`Append::commit`], in the commit of a state transaction.
async fn with_state(
    x: &Exchange<'_>,
    (stream, append): (&Stream, &mut Append),
    state: &StateChanges<'_>,
    failed: &(dyn Fn(StreamError) -> Fault + Sync),
) -> Result<Option<Appended>, Fault> {
    let space = stream.broker.space().clone();
    let unchanged = append.unchanged.clone();
    let joined = Joined { space, unchanged, writes: append.writes().map_err(failed)? };
    match transact_with(x, (&state.store, state.operations.get()), joined).await {
        Ok(revision) => Ok(Some(append.at(revision))),
        Err(fault)
            if fault.effect() != Some(Effect::Unknown)
                && append.is_outdated().await == Ok(true) =>
        {
            Ok(None)
        }
        Err(fault) => Err(fault),
    }
}

async fn read(
    x: &Exchange<'_>,
    request: Request<'_, ReadStream>,
) -> Result<Json<StreamPage>, Fault> {
    let [pubsub, topic, name] = request.path()?;
    let query = request.query();
    let wanted = Wanted {
        from: number(&query.from, "from")?,
        to: number(&query.to, "to")?,
        as_of: query
            .as_of
            .get()
            .map(|text| past(&*x.host.world, &text.replace(' ', "+")))
            .transpose()?,
        schema: query.schema.get().unwrap_or_default().to_owned(),
        limit: limit(&query.limit)?,
    };

    let what = format!("read the stream {name}");
    let stream = Stream::new(&readable(x.host, &pubsub, &topic).await?.broker, &topic, &name);
    let mut history = stream
        .map_err(|error| fault(&what, error))?
        .read(&wanted)
        .await
        .map_err(|error| fault(&what, error))?;
    let damaged =
        |why: &dyn std::fmt::Display| Fault::new(&codes::STORE, format!("could not {what}: {why}"));
    upcast_all(x.host, &topic, &mut history.events).await.map_err(|why| damaged(&why))?;

    let events = history.events.iter().map(|event| serde_json::from_slice(&event.data));
    let snapshot = history.snapshot.map(|Snapshot { version, data }| {
        RawValue::from_string(data).map(|data| StreamSnapshot {
            version,
            schema: wanted.schema,
            data,
        })
    });

    Ok(Json(StreamPage {
        events: events.collect::<Result<_, _>>().map_err(|why| damaged(&why))?,
        snapshot: snapshot.transpose().map_err(|why| damaged(&why))?,
        version: history.version,
        latest_version: history.head.version,
        next: history.has_more.then_some(history.version + 1),
    }))
}

async fn delete(
    x: &Exchange<'_>,
    request: Request<'_, DeleteStream>,
) -> Result<Option<Json<StreamPosition>>, Fault> {
    let path = request.path()?;
    let expected = number(&request.query().expected_version, "expectedVersion")?;
    // A condition in the wrong place must not be taken for none.
    let query = x.raw_query();
    let is_query_known = query.is_empty() || expected.is_some() && !query.contains('&');
    if !is_query_known || !request.bytes().await?.is_empty() {
        return Err(malformed("a deletion has no body, and no other query than expectedVersion=N"));
    }

    let (stream, _) = writable(x.host, &path)?;
    let world = &*x.host.world;
    let source = x.host.app_id.clone();
    let deadline = x.deadline;
    let (answer, result) = tokio::sync::oneshot::channel();

    // The erasure goes on if the client leaves.
    let deleting = async move {
        let Some(last) = stream.end(&source, expected, deadline).await? else { return Ok(None) };
        stream.erase(last).await.map(|()| Some(last))
    };
    drop(world.spawn("stream deletion", Box::pin(async { drop(answer.send(deleting.await)) })));

    let deleted = within(world, deadline, result)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or(Err(StoreFault::Elapsed.into()));
    let deleted = deleted
        .map_err(|error: StreamError| fault(&format!("delete the stream {}", path[2]), error))?;
    tracing::info!(pubsub = %path[0], topic = %path[1], stream = %path[2], "a stream was deleted");
    Ok(deleted.map(|last| Json(last.into())))
}

async fn forget(x: &Exchange<'_>, request: Request<'_, ForgetStream>) -> Result<Empty, Fault> {
    let path = request.path()?;
    let (stream, _) = writable(x.host, &path)?;
    let forgetting = within(&*x.host.world, x.deadline, Box::pin(stream.forget())).await;
    let forgetting = forgetting.unwrap_or(Err(StoreFault::Elapsed.into()));
    match forgetting.map_err(|error| fault("erase the name of the stream", error))? {
        Forgetting::Done => Ok(Empty),
        Forgetting::NotDeleted => Err(malformed("delete the stream before you erase its name")),
        Forgetting::Awaited(group) => {
            let message = format!("the group {group} has not handled the stream's deletion yet");
            Err(Fault::new(&codes::BEHIND, message).retry_after(Duration::from_secs(1)))
        }
    }
}

async fn save_snapshot(
    x: &Exchange<'_>,
    request: Request<'_, SaveSnapshot>,
) -> Result<Empty, Fault> {
    let path = request.path()?;
    let (stream, _) = writable(x.host, &path)?;
    let StreamSnapshot { version, schema, data } =
        request.json_with(|body| parse_object(body, "a snapshot")).await?;
    let saved = stream
        .save_snapshot(&schema, &Snapshot { version, data: data.get().to_owned() }, x.deadline)
        .await;
    saved.map(|()| Empty).map_err(|error| {
        fault(&format!("store a snapshot of version {version} of the stream {}", path[2]), error)
    })
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListStreams>,
) -> Result<Json<StreamList>, Fault> {
    let [pubsub, topic] = request.path()?;
    let query = request.query();
    let [prefix, after] =
        [&query.prefix, &query.after].map(|parameter| parameter.get().unwrap_or_default());
    if prefix.len().max(after.len()) > crate::stream::NAME_BYTES_MAX {
        return Err(malformed("prefix and after have at most 255 bytes"));
    }

    let broker = readable(x.host, &pubsub, &topic).await?.broker;
    let listed = Stream::list(&broker, &topic, (prefix, after), limit(&query.limit)?).await;
    let (heads, has_more) = listed.map_err(|error| fault("list the streams", error))?;
    let next = if has_more { heads.last().map(|(name, _)| name.clone()) } else { None };
    let streams = heads.into_iter().map(|(stream, head)| ListedStream {
        stream,
        version: head.version,
        updated_at: rfc3339(Wall(head.time_ms)),
        deleted: head.is_deleted,
    });
    Ok(Json(StreamList { streams: streams.collect(), next }))
}

async fn topics(
    x: &Exchange<'_>,
    request: Request<'_, ListStreamTopics>,
) -> Result<Json<StreamTopics>, Fault> {
    let EmbeddedBroker { component, broker } = EmbeddedBroker::find(x.host, &request.path()?[0])?;
    let kept = broker.kept_topics().await.map_err(|error| fault("list the topics", error))?;
    let names = BTreeSet::from_iter(kept.into_iter().chain(component.streams.clone()));
    let app_id = &x.host.app_id;
    let topics = names.into_iter().filter(|topic| {
        component.can_subscribe(app_id, topic) || component.can_publish(app_id, topic)
    });
    Ok(Json(StreamTopics { topics: topics.collect() }))
}
