//! Stores each change of an SLO's alert, and posts it to the SLO's webhook at least once.
//!
//! The process that holds a lease does this every 30 seconds. The change and its message are one commit, and the message is
//! removed when the webhook has taken it. Without SLOs, nothing runs.

use super::status::{Evaluated, Slos};
use crate::{
    messages::slos::Alert,
    objective::objectives,
    tables::{ALERTS, AlertState, Example, LEASE, Lease, SLOS},
};
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Method, Request, StatusCode, header};
use outrigger_calls::{BoxError, ServiceUrl, body};
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::{Level, StoreFault, TransactError};
use outrigger_server::{Host, clock::rfc3339, names};
use serde_json::json;
use std::{sync::Arc, time::Duration};

const INTERVAL: Duration = Duration::from_secs(30);
/// How long a process that has vanished keeps the lease.
const LEASE_TIME: Duration = Duration::from_secs(50);
/// The timeout of a commit, and of a post.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most messages that wait for a webhook. Beyond that, the oldest are dropped.
const UNSENT_MAX: usize = 20;
/// The most webhooks that are called at once.
const POSTS_MAX: usize = 50;

/// Why a webhook has not taken a message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error("it answered {0}")]
    Refused(StatusCode),
    #[error("{0}")]
    NoResponse(BoxError),
}

/// Posts a JSON body to a webhook.
pub(crate) type Post<'a> =
    &'a (dyn Fn(ServiceUrl, String) -> BoxFuture<'static, Result<(), PostError>> + Sync);

/// Evaluates the SLOs for ever. `host` gives that of any app of the process.
pub(crate) async fn run(slos: &Slos, host: impl Fn() -> Option<Arc<Host>>) {
    let world = &**slos.space.world();
    let mut changes = slos.space.watch(SLOS.range(&()));
    let holder = world.random();
    loop {
        let round = async {
            let snapshot = slos.space.snapshot(Level::Linearizable).await?;
            if objectives(&*snapshot).await?.is_empty() {
                return Ok(false);
            }

            drop(snapshot);
            if let Some(host) = host()
                && lease(slos, holder).await?
            {
                let evaluated = slos.evaluate(Some(&host)).await?;
                notify(slos, evaluated, &|url, json| Box::pin(post(Arc::clone(&host), url, json)))
                    .await;
            }
            Ok::<_, StoreFault>(true)
        };

        let next = Deadline::after(world, INTERVAL);
        match within(world, Deadline::after(world, LEASE_TIME), Box::pin(round)).await {
            Ok(Ok(false)) => drop(changes.changed().await),
            Ok(Ok(true)) | Err(_) => drop(within(world, next, changes.changed()).await),
            Ok(Err(error)) => {
                tracing::debug!(%error, "SLOs were not evaluated");
                world.sleep(next.remaining(world.mono())).await;
            }
        }
    }
}

/// Takes or renews the lease. Returns whether `holder` has it.
pub(crate) async fn lease(slos: &Slos, holder: u64) -> Result<bool, StoreFault> {
    let space = &slos.space;
    let taking = space.transact(Deadline::after(&**space.world(), TIMEOUT), |tx| async move {
        let now = space.now();
        let held = tx.get(&LEASE, &()).await?;
        let is_free =
            held.is_none_or(|(lease, _)| lease.holder == holder || lease.until_ms <= now.0);
        if is_free {
            tx.put(&LEASE, &(), &Lease { holder, until_ms: now.plus(LEASE_TIME).0 }, None);
            // A full disk is a likely reason for an alert.
            tx.making_room();
        }
        Ok::<_, TransactError<StoreFault>>(is_free)
    });
    Ok(taking.await.map_err(TransactError::into_error)?.0)
}

/// Stores the alerts that have changed, and posts the messages that wait.
pub(crate) async fn notify(slos: &Slos, evaluated: Vec<Evaluated>, post: Post<'_>) {
    let notify_logged = async |slo: Evaluated| {
        if let Err(error) = Box::pin(notify_one(slos, &slo, post)).await {
            tracing::debug!(%error, slo = slo.objective.name, "an alert was not stored");
        }
    };
    let notifications: Vec<_> = evaluated.into_iter().map(notify_logged).collect();
    stream::iter(notifications).buffer_unordered(POSTS_MAX).collect::<()>().await;
}

async fn notify_one(slos: &Slos, slo: &Evaluated, post: Post<'_>) -> Result<(), StoreFault> {
    let Evaluated { objective, status, stored } = slo;
    let severity = status.alert.as_ref().map_or("", |alert| &alert.severity);
    let now = slos.space.now();
    let mut state = stored.clone();
    let has_moved = status.alert.is_some()
        && !state.severity.is_empty()
        && ![&*status.app, ""].contains(&&*state.app);
    let is_news = state.severity != severity || has_moved;
    if is_news || state.has_new_webhook {
        let Message { text, json } = message(slo, status.alert.as_ref(), now);
        tracing::warn!(scope = "slo", slo = objective.name, "{text}");
        let since_ms = if is_news { now.0 } else { state.since_ms };
        let mut changed = AlertState {
            severity: severity.to_owned(),
            since_ms,
            has_new_webhook: false,
            app: status.app.clone(),
            ..state.clone()
        };
        if has_moved {
            changed.unsent.push(message(slo, None, now).json);
        }

        // A new webhook gets what the old one has not taken, which ends with this state.
        if is_news || state.unsent.is_empty() {
            changed.unsent.push(json);
        }
        changed.unsent.drain(..changed.unsent.len().saturating_sub(UNSENT_MAX));
        replace(slos, &objective.name, &mut state, changed).await?;
    }

    while let Some(json) = state.unsent.first() {
        let posted = match &objective.webhook {
            Some(url) => post(url.clone(), json.clone()).await,
            None => Ok(()),
        };
        let mut changed = state.clone();
        match &posted {
            Ok(()) => {
                changed.unsent.remove(0);
                changed.webhook_failure = None;
            }
            Err(cause) => {
                let time_ms = state.webhook_failure.as_ref().map_or(now.0, |first| first.time_ms);
                changed.webhook_failure =
                    Some(Example { time_ms, cause: cause.to_string(), trace_id: String::new() });
            }
        }

        replace(slos, &objective.name, &mut state, changed).await?;
        if posted.is_err() {
            break;
        }
    }
    Ok(())
}

/// Tells the webhook of an SLO that was deleted while it alerted. There is one attempt, since nothing is left to keep the message.
pub(crate) async fn resolve_deleted(slo: Evaluated, now: Wall, post: Post<'_>) {
    let is_open = !slo.stored.severity.is_empty() || !slo.stored.unsent.is_empty();
    if is_open
        && let Some(url) = slo.objective.webhook.clone()
        && let Err(cause) = post(url, message(&slo, None, now).json).await
    {
        tracing::warn!(
            scope = "slo",
            slo = slo.objective.name,
            "the webhook was not told that the alert has ended: {cause}"
        );
    }
}

/// Replaces the stored `state` of an SLO. Fails if it has changed meanwhile, or if the SLO is gone.
async fn replace(
    slos: &Slos,
    name: &str,
    state: &mut AlertState,
    changed: AlertState,
) -> Result<(), StoreFault> {
    let key = &(name.to_owned(),);
    let expected = &*state;
    let new = &changed;
    let replacing =
        slos.space.transact(Deadline::after(&**slos.space.world(), TIMEOUT), |tx| async move {
            let stored = tx.get(&ALERTS, key).await?.map(|(stored, _)| stored).unwrap_or_default();
            if stored != *expected || tx.get(&SLOS, key).await?.is_none() {
                return Err(TransactError::Refused(StoreFault::Contended));
            }
            tx.put(&ALERTS, key, new, None);
            tx.making_room();
            Ok(())
        });
    replacing.await.map_err(TransactError::into_error)?;
    *state = changed;
    Ok(())
}

struct Message {
    /// The sentence for the log.
    text: String,
    /// The body for the webhook. Chat systems show its field `text`.
    json: String,
}

/// The message about `alert`, or about the end of the stored one.
fn message(
    Evaluated { status, stored, .. }: &Evaluated,
    alert: Option<&Alert>,
    now: Wall,
) -> Message {
    let has_ended = alert.is_none() && !stored.app.is_empty();
    let name = &status.name;
    let app = if has_ended { &stored.app } else { &status.app };
    let text = match alert {
        Some(alert) => {
            format!("The SLO {name} of {app} alerts ({}): {}", alert.severity, alert.reason)
        }
        None => format!("The SLO {name} of {app} no longer alerts"),
    };

    let json = json!({
        // Chat systems read these three as markup.
        "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
        "slo": name,
        "app": app,
        "status": if alert.is_some() { "firing" } else { "resolved" },
        "severity": alert.map(|alert| &alert.severity),
        "time": rfc3339(now),
        "budgetRemaining": status.budget_remaining,
        "burnRates": status.burn_rates,
    });
    Message { text, json: json.to_string() }
}

pub(crate) async fn post(host: Arc<Host>, url: ServiceUrl, json: String) -> Result<(), PostError> {
    let mut request = Request::new(body::full(json));
    *request.method_mut() = Method::POST;
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(names::JSON));
    let deadline = Deadline::after(&*host.world, TIMEOUT);
    match Box::pin(url.send(host.invoker.outbound(), request, deadline)).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(PostError::Refused(response.status())),
        Err(error) => Err(PostError::NoResponse(error)),
    }
}
