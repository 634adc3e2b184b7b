//! Discovery of programmatic subscriptions: asks the app by `GET /dapr/subscribe` or `ListTopicSubscriptions`.
//!
//! The app may not listen yet, listen but not answer yet, or answer errors while it starts. Each case has its own retry
//! rule:
//!
//! | what happens | what follows |
//! |---|---|
//! | the app does not listen, no answer in time | asked again for as long as it takes |
//! | 502 to 504, "too many requests" and the like, a gRPC error | asked again up to 10 times, then no answer, with an error |
//! | 404, 405, `UNIMPLEMENTED` | the app wants nothing |
//! | any other status, an answer that cannot be read | no answer, with one line that says what was wrong |
//!
//! No answer leaves what the app said before; where it has said nothing yet, that is nothing.
//!
//! One entry that makes no sense never hides the others.

mod listing;

use super::{
    http_app::words,
    subscription::{Kind, Rule, Subscription, batch, warn_of_doubles},
};
use crate::{
    calls::app_grpc::{AppService, call_error},
    names,
};
use http::{Request, StatusCode, header::ACCEPT};
use outrigger_calls::{AppChannel, body};
use outrigger_kernel::{Deadline, World, within};
use outrigger_proto::runtime::v1::{self as pb, app_callback_client::AppCallbackClient};
use outrigger_resilience::Backoff;
use std::{sync::Arc, time::Duration};
use tonic::Code;

/// Most subscriptions an app can ask for.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 50_000;
/// How often an app that answers errors is asked.
const TROUBLES_MAX: u32 = 10;
/// How long one answer may take.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// How often to look whether the app listens.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Largest answer.
const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The first pause between questions.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The longest.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How asking once ended.
pub(crate) enum Discovery {
    /// The app said what it wants; perhaps nothing.
    Wants(Vec<Subscription>),
    /// It is not there yet.
    Away(String),
    /// It is there, but not well.
    Troubled(String),
    /// It answered, and asking again would change nothing.
    Refused(String),
}

/// Waits until the app listens.
pub(crate) async fn listening(channel: &AppChannel) {
    channel.wait_until_open(LOOK_EVERY).await;
}

/// Asks until there is an answer; `None` when there is none that says anything.
pub(crate) async fn ask(channel: &Arc<AppChannel>, world: &dyn World) -> Option<Vec<Subscription>> {
    let pauses = Backoff::exponential(PAUSE_FIRST, PAUSE_MAX);
    let (mut round, mut troubles) = (0_u32, 0);
    loop {
        let deadline = Deadline::after(world, ANSWER_WAIT);
        let asked = if channel.target().protocol.is_grpc() {
            ask_grpc(channel, deadline, world).await
        } else {
            ask_http(channel, deadline, world).await
        };
        match asked {
            Discovery::Wants(list) => {
                tracing::info!(topics = list.len(), "the app was asked for its subscriptions");
                warn_of_doubles(&list, "the last");
                return Some(list);
            }
            Discovery::Refused(reason) => {
                tracing::warn!(%reason, "the app did not say what it subscribes to; it gets what files subscribe it to");
                return None;
            }
            Discovery::Troubled(reason) if troubles >= TROUBLES_MAX => {
                tracing::error!(%reason, "the app did not say what it subscribes to");
                return None;
            }
            Discovery::Troubled(reason) => {
                if troubles == 0 {
                    tracing::warn!(%reason, "the app could not say what it subscribes to; it is asked again");
                }
                troubles += 1;
            }
            Discovery::Away(reason) => tracing::debug!(%reason, "the app does not answer yet"),
        }
        round = round.saturating_add(1);
        world.sleep(pauses.delay(round, world.random())).await;
    }
}

/// Asks by `ListTopicSubscriptions`.
async fn ask_grpc(channel: &Arc<AppChannel>, deadline: Deadline, world: &dyn World) -> Discovery {
    let mut client = AppCallbackClient::new(AppService::new(channel, deadline))
        .max_decoding_message_size(ANSWER_BYTES_MAX);
    let status = match within(world, deadline, client.list_topic_subscriptions(())).await {
        Ok(Ok(answer)) => return read_grpc(answer.into_inner().subscriptions),
        Ok(Err(status)) => status,
        Err(elapsed) => return Discovery::Away(elapsed.to_string()),
    };
    if let Some(error) = call_error(&status) {
        return Discovery::Away(error.to_string());
    }
    let reason =
        format!("ListTopicSubscriptions answered {:?}: {}", status.code(), status.message());
    match status.code() {
        // A server that knows nothing of callbacks wants no events.
        Code::Unimplemented => Discovery::Wants(Vec::new()),
        Code::Unavailable | Code::DeadlineExceeded => Discovery::Away(reason),
        Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied => {
            Discovery::Refused(reason)
        }
        _ => Discovery::Troubled(reason),
    }
}

fn read_grpc(list: Vec<pb::TopicSubscription>) -> Discovery {
    if list.len() > SUBSCRIPTIONS_MAX {
        let count = list.len();
        return Discovery::Refused(format!(
            "ListTopicSubscriptions answered {count} subscriptions, more than {SUBSCRIPTIONS_MAX}"
        ));
    }
    let usable = |(place, one): (usize, pb::TopicSubscription)| {
        if one.pubsub_name.is_empty() || one.topic.is_empty() {
            let reason = "it names no broker or no topic";
            tracing::error!(place, reason, "a subscription that the app asked for cannot be used");
            return None;
        }
        Some(from_grpc(one))
    };
    Discovery::Wants(list.into_iter().enumerate().filter_map(usable).collect())
}

fn from_grpc(one: pb::TopicSubscription) -> Subscription {
    let routes = one.routes.unwrap_or_default();
    let rule = |rule: pb::TopicRule| Rule { condition: rule.r#match, path: rule.path };
    let rules: Vec<Rule> = routes.rules.into_iter().map(rule).collect();
    // An app that names no route at all takes everything, with an empty path.
    let default = Some(routes.default).filter(|path| !path.is_empty() || rules.is_empty());
    Subscription {
        rules,
        default,
        metadata: one.metadata,
        dead_letter_topic: Some(one.dead_letter_topic).filter(|topic| !topic.is_empty()),
        bulk: one.bulk_subscribe.filter(|bulk| bulk.enabled).map(|bulk| {
            let wait = u64::try_from(bulk.max_await_duration_ms).unwrap_or_default();
            let messages = u32::try_from(bulk.max_messages_count).unwrap_or_default();
            batch(messages, Duration::from_millis(wait))
        }),
        ..Subscription::new(Kind::Programmatic, &one.pubsub_name, &one.topic, "")
    }
}

/// Asks by `GET /dapr/subscribe`.
async fn ask_http(channel: &AppChannel, deadline: Deadline, world: &dyn World) -> Discovery {
    let request = Request::get(names::SUBSCRIBE_PATH).header(ACCEPT, names::JSON);
    let request = match request.body(body::empty()) {
        Ok(request) => request,
        Err(error) => return Discovery::Refused(error.to_string()),
    };
    // Past the concurrency limit: an app that is busy with calls is asked nevertheless.
    let exchange = async {
        let response =
            channel.probe(request, deadline).await.map_err(|e| Discovery::Away(e.to_string()))?;
        let (parts, content) = response.into_parts();
        let content =
            body::collect(content, ANSWER_BYTES_MAX).await.map_err(|error| match error {
                body::CollectError::TooLong { .. } => Discovery::Refused(error.to_string()),
                body::CollectError::Broken(_) => Discovery::Away(error.to_string()),
            })?;
        Ok((parts.status, content))
    };
    let (status, content) = match within(world, deadline, exchange).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(asked)) => return asked,
        Err(elapsed) => return Discovery::Away(elapsed.to_string()),
    };
    if status.is_success() {
        return match listing::read(&content) {
            Ok(list) => Discovery::Wants(list),
            Err(reason) => {
                Discovery::Refused(format!("GET {} answered {reason}", names::SUBSCRIBE_PATH))
            }
        };
    }
    let reason = format!("GET {} answered {status}: {}", names::SUBSCRIBE_PATH, words(&content));
    match status {
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Discovery::Wants(Vec::new()),
        StatusCode::REQUEST_TIMEOUT
        | StatusCode::TOO_EARLY
        | StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Discovery::Troubled(reason),
        _ => Discovery::Refused(reason),
    }
}
