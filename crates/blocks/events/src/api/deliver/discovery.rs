//! Discovery of programmatic subscriptions: asks the app by `GET /dapr/subscribe` or `ListTopicSubscriptions`.
//!
//! The app may not listen yet, listen but not answer yet, or answer errors while it starts. Each case has its own retry
//! rule:
//!
//! | what happens | what follows |
//! |---|---|
//! | the app does not listen, or times out | retried without limit, and reported after 10 s |
//! | 502 to 504, "too many requests" and the like, a gRPC error | retried up to [`RETRIES_MAX`] times; then no result, and an error is logged |
//! | 404, 405, `UNIMPLEMENTED` | the app has no subscriptions |
//! | a redirect, another 4xx, 501, a page that is no list | no result, and a warning is logged; the app seems to have no such route |
//! | another 5xx, a list that cannot be read | no result, and a warning is logged |
//!
//! Without a result, the app's earlier subscriptions stay in force, if it has any. [`NoList`] tells the gateway whether the app
//! may have routes for events that are not known. Such an app is asked again in the background, until it recovers.
//!
//! An invalid entry does not affect the others.

mod listing;

use super::{
    http_app::summarize,
    subscription::{Kind, Rule, Subscription, batch, warn_of_duplicates},
};
use http::{Request, StatusCode, header::ACCEPT};
use listing::InvalidEntry;
use outrigger_calls::{AppChannel, body};
use outrigger_kernel::{Deadline, World, within};
use outrigger_proto::runtime::{v1 as pb, v1::app_callback_client::AppCallbackClient};
use outrigger_server::{
    calls::app_grpc::{AppService, call_error},
    names,
};
use outrigger_work::LoopBackoff;
use std::{sync::Arc, time::Duration};
use tonic::Code;

/// Most subscriptions an app can ask for.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 50_000;
/// Most retries after error responses.
const RETRIES_MAX: u32 = 7;
/// The timeout of one request. An app that gives no response for as long is reported.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether the app listens.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Largest response.
const RESPONSE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The first backoff between requests.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The longest backoff.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The result of one discovery request.
pub(crate) enum Discovery {
    /// The app's subscriptions, or for each why it cannot be used; may be empty.
    Subscriptions(Vec<Result<Subscription, InvalidEntry>>),
    /// The app is not reachable yet.
    Unreachable(String),
    /// The app returned an error that may pass.
    Transient(String),
    /// The app returned an error that a retry would not change.
    Refused(String),
    /// The response is what an app gives for any path that it does not know: a start page, a redirect, a demand to log in.
    NoRoute(String),
}

/// Why discovery has ended without a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoList {
    /// The app offers none.
    NotOffered,
    /// The app has failed, and may well have subscriptions.
    Failed,
}

/// Waits until the app listens.
pub(crate) async fn listening(channel: &AppChannel) {
    channel.wait_until_open(POLL_INTERVAL).await;
}

/// Requests the app's subscriptions, with retries. The error says why there is no usable response. `report` is told the first error,
/// why the app gives no response at all if that lasts, and at the end what is missing from the result, if anything.
pub(crate) async fn ask(
    channel: &Arc<AppChannel>,
    app_id: &str,
    world: &dyn World,
    report: impl Fn(Option<String>),
) -> Result<Vec<Subscription>, NoList> {
    let mut report_due = Some(Deadline::after(world, REQUEST_TIMEOUT));
    let mut backoff = LoopBackoff::new(PAUSE_FIRST, PAUSE_MAX);
    let mut errors = 0;
    loop {
        match ask_once(channel, app_id, world).await {
            Discovery::Subscriptions(entries) => return Ok(accept(entries, &report)),
            Discovery::NoRoute(reason) => {
                tracing::warn!(%reason, "the app did not say what it subscribes to; only subscriptions from resource files apply");
                report(Some(reason));
                return Err(NoList::NotOffered);
            }
            Discovery::Refused(reason) => {
                tracing::warn!(%reason, "the app did not say what it subscribes to");
                report(Some(reason));
                return Err(NoList::Failed);
            }
            Discovery::Transient(reason) if errors >= RETRIES_MAX => {
                tracing::error!(%reason, "the app did not say what it subscribes to");
                report(Some(reason));
                return Err(NoList::Failed);
            }
            Discovery::Transient(reason) => {
                if errors == 0 {
                    tracing::warn!(%reason, "the app could not say what it subscribes to; it is asked again");
                    report(Some(reason));
                }
                errors += 1;
            }
            Discovery::Unreachable(reason)
                if report_due.take_if(|due| due.expired(world.mono())).is_some() =>
            {
                let protocol = &channel.target().protocol;
                let reason = format!("{reason}; does the app speak {protocol} (--app-protocol)?");
                tracing::warn!(%reason, "the app does not say what it subscribes to, and gets no events until it does");
                report(Some(reason));
            }
            Discovery::Unreachable(reason) => {
                tracing::debug!(%reason, "the app does not answer yet")
            }
        }
        backoff.wait(world).await;
    }
}

/// Asks an app that has failed until it no longer does. The failure has been logged and reported already.
pub(crate) async fn ask_until_known(
    channel: &Arc<AppChannel>,
    app_id: &str,
    world: &dyn World,
    report: impl Fn(Option<String>),
) -> Result<Vec<Subscription>, NoList> {
    let mut backoff = LoopBackoff::new(PAUSE_FIRST, PAUSE_MAX);
    loop {
        backoff.wait(world).await;
        match ask_once(channel, app_id, world).await {
            Discovery::Subscriptions(entries) => return Ok(accept(entries, &report)),
            Discovery::NoRoute(reason) => {
                report(Some(reason));
                return Err(NoList::NotOffered);
            }
            Discovery::Unreachable(_) | Discovery::Transient(_) | Discovery::Refused(_) => {}
        }
    }
}

async fn ask_once(channel: &Arc<AppChannel>, app_id: &str, world: &dyn World) -> Discovery {
    let deadline = Deadline::after(world, REQUEST_TIMEOUT);
    if channel.target().protocol.is_grpc() {
        ask_grpc(channel, deadline, world).await
    } else {
        ask_http(channel, app_id, deadline, world).await
    }
}

fn accept(
    entries: Vec<Result<Subscription, InvalidEntry>>,
    report: &impl Fn(Option<String>),
) -> Vec<Subscription> {
    let (list, unusable) = usable(entries);
    report(unusable);
    tracing::info!(topics = list.len(), "the app was asked for its subscriptions");
    warn_of_duplicates(&list, "the last");
    list
}

/// The entries that can be used, and what is wrong with the first of the others.
fn usable(entries: Vec<Result<Subscription, InvalidEntry>>) -> (Vec<Subscription>, Option<String>) {
    let mut list = Vec::with_capacity(entries.len());
    let mut first = None;
    for (place, entry) in entries.into_iter().enumerate() {
        match entry {
            Ok(subscription) => list.push(subscription),
            Err(reason) => {
                tracing::error!(place, %reason, "a subscription that the app asked for cannot be used");
                first.get_or_insert(format!(
                    "entry {} of its list cannot be used: {reason}",
                    place + 1
                ));
            }
        }
    }
    (list, first)
}

/// Asks by `ListTopicSubscriptions`.
async fn ask_grpc(channel: &Arc<AppChannel>, deadline: Deadline, world: &dyn World) -> Discovery {
    let mut client = AppCallbackClient::new(AppService::new(channel, deadline))
        .max_decoding_message_size(RESPONSE_BYTES_MAX);
    let status = match within(world, deadline, client.list_topic_subscriptions(())).await {
        Ok(Ok(response)) => return read_grpc(response.into_inner().subscriptions),
        Ok(Err(status)) => status,
        Err(elapsed) => return Discovery::Unreachable(elapsed.to_string()),
    };
    if let Some(error) = call_error(&status) {
        return Discovery::Unreachable(error.to_string());
    }

    let reason =
        format!("ListTopicSubscriptions answered {:?}: {}", status.code(), status.message());
    match status.code() {
        // A server without the callback service has no subscriptions.
        Code::Unimplemented => Discovery::Subscriptions(Vec::new()),
        Code::Unavailable | Code::DeadlineExceeded => Discovery::Unreachable(reason),
        Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied | Code::NotFound => {
            Discovery::NoRoute(reason)
        }
        _ => Discovery::Transient(reason),
    }
}

fn read_grpc(list: Vec<pb::TopicSubscription>) -> Discovery {
    if list.len() > SUBSCRIPTIONS_MAX {
        let count = list.len();
        return Discovery::Refused(format!(
            "ListTopicSubscriptions answered {count} subscriptions, more than {SUBSCRIPTIONS_MAX}"
        ));
    }

    let checked = |subscription: pb::TopicSubscription| {
        if subscription.pubsub_name.is_empty() || subscription.topic.is_empty() {
            return Err(InvalidEntry::NoBrokerOrTopic);
        }
        Ok(from_grpc(subscription))
    };
    Discovery::Subscriptions(list.into_iter().map(checked).collect())
}

fn from_grpc(subscription: pb::TopicSubscription) -> Subscription {
    let routes = subscription.routes.unwrap_or_default();
    let rule = |rule: pb::TopicRule| Rule { condition: rule.r#match, path: rule.path };
    let rules: Vec<Rule> = routes.rules.into_iter().map(rule).collect();

    // A subscription without any route gets all events, with an empty path.
    let default = Some(routes.default).filter(|path| !path.is_empty() || rules.is_empty());
    Subscription {
        rules,
        default,
        metadata: subscription.metadata,
        dead_letter_topic: Some(subscription.dead_letter_topic).filter(|topic| !topic.is_empty()),
        bulk: subscription.bulk_subscribe.filter(|bulk| bulk.enabled).map(|bulk| {
            let wait = u64::try_from(bulk.max_await_duration_ms).unwrap_or_default();
            let messages = u32::try_from(bulk.max_messages_count).unwrap_or_default();
            batch(messages, Duration::from_millis(wait))
        }),
        ..Subscription::new(Kind::Programmatic, &subscription.pubsub_name, &subscription.topic, "")
    }
}

/// Asks by `GET /dapr/subscribe`.
async fn ask_http(
    channel: &AppChannel,
    app_id: &str,
    deadline: Deadline,
    world: &dyn World,
) -> Discovery {
    let request = Request::get(names::SUBSCRIBE_PATH).header(ACCEPT, names::JSON);
    let request = match request.header(names::APP_ID, app_id).body(body::empty()) {
        Ok(request) => request,
        Err(error) => return Discovery::Refused(error.to_string()),
    };

    // A probe bypasses the concurrency limit, so that a busy app is still asked.
    let exchange = async {
        let response = channel
            .probe(request, deadline)
            .await
            .map_err(|e| Discovery::Unreachable(e.to_string()))?;
        let (parts, content) = response.into_parts();
        let content =
            body::collect(content, RESPONSE_BYTES_MAX).await.map_err(|error| match error {
                body::CollectError::TooLong { .. } => Discovery::Refused(error.to_string()),
                body::CollectError::Broken(_) => Discovery::Unreachable(error.to_string()),
            })?;
        Ok((parts.status, content))
    };

    let (status, content) = match within(world, deadline, exchange).await {
        Ok(Ok(response)) => response,
        Ok(Err(result)) => return result,
        Err(elapsed) => return Discovery::Unreachable(elapsed.to_string()),
    };
    if status.is_success() {
        return match listing::read(&content) {
            Ok(list) => Discovery::Subscriptions(list),
            Err(reason) => {
                let reason = format!("GET {} answered {reason}", names::SUBSCRIBE_PATH);
                if listing::is_meant_as_list(&content) {
                    Discovery::Refused(reason)
                } else {
                    Discovery::NoRoute(reason)
                }
            }
        };
    }

    let reason =
        format!("GET {} answered {status}: {}", names::SUBSCRIBE_PATH, summarize(&content));
    match status {
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            Discovery::Subscriptions(Vec::new())
        }
        StatusCode::REQUEST_TIMEOUT
        | StatusCode::TOO_EARLY
        | StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Discovery::Transient(reason),
        StatusCode::NOT_IMPLEMENTED => Discovery::NoRoute(reason),
        _ if status.is_server_error() => Discovery::Refused(reason),
        _ => Discovery::NoRoute(reason),
    }
}
