//! HTTP routes for dead letters: list, redrive to the original consumer group, and discard.

use super::topics::{EmbeddedBroker, past, unreadable};
use crate::{
    clock::rfc3339,
    errors::{Fault, catalogue, malformed},
    names,
    server::http::{
        Exchange, Reply,
        json::{json, object},
        route::{ALPHA1, GET, POST, Route, admin_route, app_route},
    },
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use outrigger_calls::Body;
use outrigger_events::{
    DEAD_LETTERS_MAX, DeadLetter, DeadLetterAction, DeadLetterError, Filter,
    envelope::{self, Envelope, is_content_type},
};
use outrigger_kernel::World;
use outrigger_resources::json::Json;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use std::{collections::BTreeMap, time::Duration};

pub(crate) static DEAD_LETTER_ROUTES: &[Route] = &[
    app_route(GET, ALPHA1, "dead-letters/{pubsub}/{topic}", "ListDeadLetters", |x, _| {
        Box::pin(list(x))
    }),
    admin_route(
        POST,
        ALPHA1,
        "dead-letters/{pubsub}/{topic}/redrive",
        "RedriveDeadLetters",
        |x, body| Box::pin(settle(x, body, true)),
    ),
    admin_route(
        POST,
        ALPHA1,
        "dead-letters/{pubsub}/{topic}/discard",
        "DiscardDeadLetters",
        |x, body| Box::pin(settle(x, body, false)),
    ),
];

/// The default page size.
const PAGE: usize = 100;

/// The request body that selects dead letters, with the options of a redrive.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct SelectionBody {
    ids: Vec<String>,
    /// Must be true if no other field selects.
    all: bool,
    text: Option<String>,
    reason: Option<String>,
    group: Option<String>,
    from: Option<String>,
    until: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
    /// For a redrive: events per second.
    rate: Option<f64>,
    /// For a redrive: the delay before the first delivery.
    delay_in_seconds: Option<f64>,
    /// For a redrive: a payload that replaces the published one.
    data: Option<Box<RawValue>>,
}

impl SelectionBody {
    fn filter(&mut self, world: &dyn World) -> Result<Filter, Fault> {
        let time = |text: Option<String>| text.map(|text| past(world, &text)).transpose();
        Ok(Filter {
            ids: std::mem::take(&mut self.ids),
            text: self.text.take(),
            reason: self.reason.take(),
            group: self.group.take(),
            from: time(self.from.take())?,
            until: time(self.until.take())?,
            after: self.after.take(),
        })
    }
}

async fn list(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let embedded = EmbeddedBroker::of_dead_letters(x.host, &pubsub, &topic)?;
    let given = |name: &str| x.query.get(name).map(std::borrow::Cow::into_owned);
    let limit = given("limit").map(|text| text.parse());
    let limit = limit.transpose().map_err(|_| malformed("limit is a whole number"))?;
    let mut selection = SelectionBody {
        ids: given("id").into_iter().collect(),
        text: given("text"),
        reason: given("reason"),
        group: given("group"),
        from: given("from"),
        until: given("until"),
        after: given("after"),
        ..SelectionBody::default()
    };
    let filter = selection.filter(&*x.host.world)?;
    let found = embedded.broker.dead_letters(&topic, &filter, limit.unwrap_or(PAGE)).await;
    let found = found.map_err(|error| fault(&error))?;
    if let [id] = &filter.ids[..] {
        let letter = found.letters.first().ok_or_else(|| not_found(id))?;
        let data = embedded.broker.payload(letter).await.map_err(|error| fault(&error))?;
        return json(&with_message(to_json(letter), &letter.content_type, &data, &letter.metadata));
    }
    let letters: Vec<Value> = found.letters.iter().map(to_json).collect();
    json(&json!({ "deadLetters": letters, "next": found.next }))
}

async fn settle(x: &Exchange<'_>, body: Body, redrive: bool) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let embedded = EmbeddedBroker::of_dead_letters(x.host, &pubsub, &topic)?;
    let mut selection: SelectionBody = object(x, body, "a selection of dead letters").await?;
    let filter = selection.filter(&*x.host.world)?;
    if filter.matches_all() && !selection.all {
        return Err(malformed(
            "choose dead letters by ids, text, reason, group, from or until, or say all: true",
        ));
    }
    let action = if redrive {
        let data = match selection.data.take() {
            Some(data) => Some(edited(x, &embedded, &topic, &filter, &data).await?),
            None => None,
        };
        let seconds = |given: Option<f64>| {
            let time = Duration::try_from_secs_f64(given.unwrap_or_default());
            time.map_err(|_| {
                malformed("rate must be a number above 0, and delayInSeconds 0 or more")
            })
        };
        let pause = seconds(selection.rate.map(f64::recip))?;
        DeadLetterAction::Redrive { delay: seconds(selection.delay_in_seconds)?, pause, data }
    } else {
        DeadLetterAction::Discard
    };
    let limit = selection.limit.unwrap_or(DEAD_LETTERS_MAX);
    let done = embedded.component.broker.settle_dead_letters(&topic, &filter, limit, &action).await;
    let done = done.map_err(|error| fault(&error))?;
    if let ([id], 0, 0) = (&filter.ids[..], done.moved, done.stayed) {
        return Err(not_found(id));
    }
    let verb = if redrive { "redriven" } else { "discarded" };
    tracing::info!(%pubsub, %topic, count = done.moved, "dead letters were {verb} by an operator");
    json(&json!({ verb: done.moved, "withoutGroup": done.stayed, "next": done.next }))
}

/// The message of the one dead letter that `filter` names, with its payload replaced by `data`.
async fn edited(
    x: &Exchange<'_>,
    embedded: &EmbeddedBroker,
    topic: &str,
    filter: &Filter,
    data: &RawValue,
) -> Result<Bytes, Fault> {
    let [id] = &filter.ids[..] else {
        return Err(malformed("data is for one dead letter: name its id"));
    };
    let found =
        embedded.broker.dead_letters(topic, filter, 1).await.map_err(|error| fault(&error))?;
    let letter = found.letters.first().ok_or_else(|| not_found(id))?;
    // Editing an event counts as publishing one.
    embedded.may_publish(x.host, &letter.notes.topic)?;
    let published = embedded.broker.payload(letter).await.map_err(|error| fault(&error))?;
    if is_content_type(&letter.content_type, envelope::CONTENT_TYPE)
        && let Ok(mut event) = Envelope::parse(&published)
    {
        event.set_data(data);
        return Ok(event.to_json());
    }
    let text = serde_json::from_str::<String>(data.get());
    Ok(text.map_or_else(|_| Bytes::copy_from_slice(data.get().as_bytes()), Bytes::from))
}

fn not_found(id: &str) -> Fault {
    Fault::new(&catalogue::DEAD_LETTER_NOT_FOUND, format!("there is no dead letter {id}"))
}

fn fault(error: &DeadLetterError) -> Fault {
    match error {
        DeadLetterError::Store(error) => unreadable(error),
        DeadLetterError::Blob(error) => Fault::new(&catalogue::TOPIC, error.to_string()),
        DeadLetterError::Name(_) | DeadLetterError::NoId(_) | DeadLetterError::Refused(_) => {
            malformed(&error.to_string())
        }
    }
}

/// The JSON form of a dead letter in a list.
fn to_json(letter: &DeadLetter) -> Value {
    let notes = &letter.notes;
    json!({
        "id": letter.id,
        "time": rfc3339(notes.at),
        "topic": notes.topic,
        "group": notes.group,
        "event": notes.event,
        "cause": notes.cause,
        "attempts": notes.attempts,
        "reason": notes.reason,
        "firstReason": notes.first_reason,
        "firstTime": notes.first_at.map(rfc3339),
        "bytes": letter.bytes,
    })
}

/// Adds the published message: as JSON, text or Base64.
pub(super) fn with_message(
    mut fields: Value,
    content_type: &str,
    data: &Bytes,
    metadata: &BTreeMap<String, String>,
) -> Json {
    fields["contentType"] = content_type.into();
    fields["metadata"] = json!(metadata);
    let fields = Json::from(fields);
    match (serde_json::from_slice::<Json>(data), std::str::from_utf8(data)) {
        (Ok(message), _) if !is_content_type(content_type, names::OCTET_STREAM) => {
            fields.with("message", message)
        }
        (_, Ok(text)) => fields.with("message", json!(text)),
        _ => fields.with("messageBase64", json!(STANDARD.encode(data))),
    }
}
