//! The routes of projections, which are the consumer groups of a topic with streams.

use super::{
    codes,
    http::{fault, readable},
    messages::WaitQuery,
};
use outrigger_events::{
    Handling,
    api::{
        messages::topics::ConsumerGroupPosition,
        topics::{self, EmbeddedBroker},
    },
    limits::NAME_BYTES_MAX,
    parse_message_id,
};
use outrigger_kernel::Deadline;
use outrigger_server::{
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        query::LongPoll,
    },
    routes,
};
use std::time::Duration;

const WAIT_DEFAULT: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(60);

routes! {
    /// Waits until a projection has handled an append, so that a reader sees its own write there.
    AwaitProjection: Read GET ALPHA1 "projections/{pubsub}/{topic}/{group}" {
        api: "streams",
        query: WaitQuery,
        answer: Empty,
        handler: wait,
    }
    /// Delivers all events to a projection again, from the first on. Its failed events are forgotten, and it is resumed.
    RebuildProjection: Admin POST ALPHA1 "projections/{pubsub}/{topic}/{group}/rebuild" {
        api: "streams",
        console: Write,
        answer: Json<ConsumerGroupPosition>,
        handler: rebuild,
    }
}

async fn wait(x: &Exchange<'_>, request: Request<'_, AwaitProjection>) -> Result<Empty, Fault> {
    let [pubsub, topic, group] = request.path()?;
    let WaitQuery { reached, wait } = request.query();
    let position = match reached.get().and_then(parse_message_id) {
        Some(position) if group.len() <= NAME_BYTES_MAX => position,
        _ => {
            return Err(malformed(
                "name a consumer group, and as reached the position of an append",
            ));
        }
    };

    let (_, wait) = LongPoll { wait, ..LongPoll::default() }.parse()?;
    let deadline = Deadline::after(&*x.host.world, wait.unwrap_or(WAIT_DEFAULT).min(WAIT_MAX));
    let deadline = deadline.min(x.named_deadline.unwrap_or(deadline));
    let broker = readable(x.host, &pubsub, &topic).await?.broker;
    let handling = broker.wait_for_group((&topic, &group), position, deadline).await;
    let why = match handling.map_err(|error| fault("wait for the projection", error))? {
        Handling::Done => return Ok(Empty),
        Handling::NoGroup => "has never subscribed",
        Handling::Behind => "has not handled that event yet",
        Handling::Failing => "fails at that event",
    };
    Err(Fault::new(&codes::BEHIND, format!("the group {group} of the topic {topic} {why}"))
        .retry_after(Duration::from_secs(1)))
}

async fn rebuild(
    x: &Exchange<'_>,
    request: Request<'_, RebuildProjection>,
) -> Result<Json<ConsumerGroupPosition>, Fault> {
    let [pubsub, topic, group] = request.path()?;
    readable(x.host, &pubsub, &topic).await?;
    let broker = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?.broker;
    let replayed = broker.restart(&topic, &group).await.map_err(|error| topics::fault(&error))?;
    tracing::info!(%pubsub, %topic, %group, "an operator began to rebuild a projection");
    Ok(Json(ConsumerGroupPosition {
        group: group.into_owned(),
        offset: replayed.offset,
        events: replayed.messages,
    }))
}
