//! HTTP routes for dead letters: list, redrive to the original consumer group, and discard.

use super::{
    messages::{
        PublishedMessage,
        dead_letters::{
            DeadLetterDetails, DeadLetterList, DeadLetterQuery, DiscardedDeadLetters,
            FoundDeadLetters, RedrivenDeadLetters, SelectionBody,
        },
    },
    topics::{EmbeddedBroker, unreadable},
};
use crate::{
    DEAD_LETTERS_MAX, DeadLetterAction, DeadLetterError, Filter, Moved,
    api::codes,
    envelope::{self, Envelope, is_content_type},
};
use bytes::Bytes;
use outrigger_kernel::World;
use outrigger_schemas::{Checker, Mismatch};
use outrigger_server::{
    clock::past,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse_object, query::Parameter},
    routes,
};
use serde_json::value::RawValue;
use std::{borrow::Cow, time::Duration};

routes! {
    /// Lists the dead letters of a dead-letter topic, in pages. With `id` it returns that one with its message.
    ListDeadLetters: Read GET ALPHA1 "dead-letters/{pubsub}/{topic}" {
        console: Read,
        query: DeadLetterQuery,
        answer: Json<FoundDeadLetters>,
        handler: list,
    }
    /// Delivers dead letters again, only to the consumer group that gave them up.
    RedriveDeadLetters: Admin POST ALPHA1 "dead-letters/{pubsub}/{topic}/redrive" {
        console: Write,
        json: SelectionBody,
        answer: Json<RedrivenDeadLetters>,
        handler: redrive,
    }
    /// Delivers dead letters to another consumer group of their topic, such as the one that has replaced theirs.
    RedriveDeadLettersTo: Admin POST ALPHA1 "dead-letters/{pubsub}/{topic}/redrive/{group}" {
        json: SelectionBody,
        answer: Json<RedrivenDeadLetters>,
        handler: redrive_to,
    }
    /// Deletes dead letters.
    DiscardDeadLetters: Admin POST ALPHA1 "dead-letters/{pubsub}/{topic}/discard" {
        console: Write,
        json: SelectionBody,
        answer: Json<DiscardedDeadLetters>,
        handler: discard,
    }
}

/// The default page size.
const PAGE: usize = 100;

/// Where dead letters go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination<'a> {
    OwnGroup,
    Group(&'a str),
    Nowhere,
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

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListDeadLetters>,
) -> Result<Json<FoundDeadLetters>, Fault> {
    let [pubsub, topic] = request.path()?;
    let query = request.query();
    let embedded = EmbeddedBroker::of_dead_letters(x.host, &pubsub, &topic)?;
    let text_of = |parameter: &Parameter| parameter.get().map(str::to_owned);
    let limit = query.limit.get().map(str::parse);
    let limit = limit.transpose().map_err(|_| malformed("limit is a whole number"))?;
    let mut selection = SelectionBody {
        ids: text_of(&query.id).into_iter().collect(),
        text: text_of(&query.text),
        reason: text_of(&query.reason),
        group: text_of(&query.group),
        from: text_of(&query.from),
        until: text_of(&query.until),
        after: text_of(&query.after),
        ..SelectionBody::default()
    };

    let filter = selection.filter(&*x.host.world)?;
    let page = embedded.broker.dead_letters(&topic, &filter, limit.unwrap_or(PAGE)).await;
    let page = page.map_err(|error| fault(&error))?;
    let mut letters = page.letters.into_iter();
    if let [id] = &filter.ids[..] {
        let letter = letters.next().ok_or_else(|| not_found(id))?;
        let data = embedded.broker.payload(&letter).await.map_err(|error| fault(&error))?;
        let published =
            PublishedMessage::new(letter.content_type.clone(), &data, letter.metadata.clone());
        let details = DeadLetterDetails { summary: letter.into(), published };
        return Ok(Json(FoundDeadLetters::One(Box::new(details))));
    }
    let dead_letters = letters.map(Into::into).collect();
    Ok(Json(FoundDeadLetters::Page(DeadLetterList { dead_letters, next: page.next })))
}

async fn redrive(
    x: &Exchange<'_>,
    request: Request<'_, RedriveDeadLetters>,
) -> Result<Json<RedrivenDeadLetters>, Fault> {
    let done =
        settle(x, request.path()?, request.json_with(parse_selection), Destination::OwnGroup)
            .await?;
    Ok(redriven(done))
}

async fn redrive_to(
    x: &Exchange<'_>,
    request: Request<'_, RedriveDeadLettersTo>,
) -> Result<Json<RedrivenDeadLetters>, Fault> {
    let [pubsub, topic, group] = request.path()?;
    let done =
        settle(x, [pubsub, topic], request.json_with(parse_selection), Destination::Group(&group))
            .await?;
    Ok(redriven(done))
}

fn redriven(Moved { moved, stayed, next }: Moved) -> Json<RedrivenDeadLetters> {
    Json(RedrivenDeadLetters { redriven: moved, without_group: stayed, next })
}

async fn discard(
    x: &Exchange<'_>,
    request: Request<'_, DiscardDeadLetters>,
) -> Result<Json<DiscardedDeadLetters>, Fault> {
    let done = settle(x, request.path()?, request.json_with(parse_selection), Destination::Nowhere)
        .await?;
    Ok(Json(DiscardedDeadLetters {
        discarded: done.moved,
        without_group: done.stayed,
        next: done.next,
    }))
}

fn parse_selection(body: &[u8]) -> Result<SelectionBody, Fault> {
    parse_object(body, "a selection of dead letters")
}

async fn settle(
    x: &Exchange<'_>,
    [pubsub, topic]: [Cow<'_, str>; 2],
    body: impl Future<Output = Result<SelectionBody, Fault>>,
    destination: Destination<'_>,
) -> Result<Moved, Fault> {
    let redrive = destination != Destination::Nowhere;
    let to_group = if let Destination::Group(group) = destination { Some(group) } else { None };
    let embedded = EmbeddedBroker::of_dead_letters(x.host, &pubsub, &topic)?;
    let mut selection = body.await?;
    let filter = selection.filter(&*x.host.world)?;
    if filter.matches_all() && !selection.all {
        return Err(malformed(
            "choose dead letters by ids, text, reason, group, from or until, or say all: true",
        ));
    }
    if to_group.is_some() && filter.group.is_none() && filter.ids.is_empty() {
        return Err(malformed(
            "other apps may have dead letters here too: select those for another group by their old group, or by ids",
        ));
    }

    let action = if redrive {
        let data = match selection.data.take() {
            Some(data) => Some(edited(x, &embedded, &topic, &filter, &data).await?),
            None => None,
        };
        let seconds = |seconds: Option<f64>| {
            let time = Duration::try_from_secs_f64(seconds.unwrap_or_default());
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
    let done = embedded
        .component
        .broker
        .settle_dead_letters_to(&topic, &filter, limit, &action, to_group)
        .await;
    let done = done.map_err(|error| fault(&error))?;
    if let ([id], 0, 0) = (&filter.ids[..], done.moved, done.stayed) {
        return Err(not_found(id));
    }

    let verb = if redrive { "redriven" } else { "discarded" };
    tracing::info!(%pubsub, %topic, count = done.moved, "dead letters were {verb} by an operator");
    Ok(done)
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
    let page =
        embedded.broker.dead_letters(topic, filter, 1).await.map_err(|error| fault(&error))?;
    let letter = page.letters.first().ok_or_else(|| not_found(id))?;
    // Editing an event counts as publishing one.
    embedded.may_publish(x.host, &letter.notes.topic)?;

    let published = embedded.broker.payload(letter).await.map_err(|error| fault(&error))?;
    if is_content_type(&letter.content_type, envelope::CONTENT_TYPE)
        && let Ok(mut event) = Envelope::parse(&published)
    {
        event.set_data(data);
        // The schemas here say nothing about the event of another namespace.
        if !letter.metadata.contains_key(crate::TopicLog::SENDER) {
            check_schema(x, &letter.notes.topic, &event)
                .await
                .map_err(|why| malformed(&why.to_string()))?;
        }
        return Ok(event.to_json());
    }

    // Other payloads than JSON are shown, and given, as a string.
    let is_json = envelope::Form::of(&letter.content_type) == envelope::Form::Json
        && serde_json::from_slice::<&RawValue>(&published).is_ok();
    if !is_json && let Ok(text) = serde_json::from_str::<String>(data.get()) {
        return Ok(Bytes::from(text));
    }
    Ok(Bytes::copy_from_slice(data.get().as_bytes()))
}

/// Validates an edited `event` as of the schema version that it was published with.
async fn check_schema(x: &Exchange<'_>, topic: &str, event: &Envelope) -> Result<(), Mismatch> {
    let Some(checker) = Checker::of(x.host) else { return Ok(()) };
    let Some(subject) = checker.subject(topic).await? else { return Ok(()) };
    let version = event.text(outrigger_server::names::SCHEMA_VERSION);
    super::schema_check::check(&subject, &[], Some(event), version.as_deref()).map(drop)
}

fn not_found(id: &str) -> Fault {
    Fault::new(&codes::DEAD_LETTER_NOT_FOUND, format!("there is no dead letter {id}"))
}

fn fault(error: &DeadLetterError) -> Fault {
    match error {
        DeadLetterError::Store(error) => unreadable(error),
        DeadLetterError::Blob(error) => Fault::new(&codes::TOPIC, error.to_string()),
        DeadLetterError::Name(_) | DeadLetterError::NoId(_) | DeadLetterError::Refused(..) => {
            malformed(&error.to_string())
        }
    }
}
