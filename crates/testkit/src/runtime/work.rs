//! Reads from the node which work has not ended, and which events were published.

use super::{Runtime, app::App, error::RouteError};
use crate::{fault::INJECTED, messages::Unfinished};
use bytes::Bytes;
use outrigger_events::{AnyBroker, Broker, api::PubsubComponent};
use outrigger_resources::{json::Json, spellings::url};
use outrigger_server::registry::forward::{ForwardedRequest, serve_forwarded};
use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

#[derive(Serialize)]
pub(super) struct PublishedEvent {
    pub(super) pubsub: String,
    pub(super) topic: String,
    data: Json,
    /// The whole CloudEvent; null for a raw payload.
    envelope: Json,
}

/// A workflow or saga that has not ended.
struct Instance {
    id: String,
    name: String,
    /// What a saga reports of itself.
    status: Value,
}

impl Instance {
    fn needs_operator(&self) -> bool {
        self.status["needsOperator"] == true
    }

    fn unfinished(&self) -> Unfinished {
        let id = &self.id;
        let cause = text(&self.status["cause"]);
        let detail = match text(&self.status["step"]) {
            step if self.needs_operator() => format!("{id} needs an operator at {step}: {cause}"),
            "" => format!("{id} is still running"),
            step => format!("{id} is still at {step}: {cause}"),
        };
        Unfinished {
            name: format!("workflow {}", self.name),
            detail,
            failing: self.needs_operator(),
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Makes a request as the console does, to which an app's tokens and allow lists do not apply.
async fn ask(app: &App, method: &str, uri: &str) -> Result<Value, RouteError> {
    let request = ForwardedRequest {
        app: String::new(),
        method: method.to_owned(),
        uri: uri.to_owned(),
        body: Bytes::new(),
    };

    let response = serve_forwarded(std::slice::from_ref(app.sidecar.host()), request).await;
    if !response.status_code().is_success() {
        return Err(RouteError::Internal(format!(
            "{uri}: {}",
            String::from_utf8_lossy(&response.body)
        )));
    }
    Ok(serde_json::from_slice(&response.body).unwrap_or_default())
}

/// The array `field` of all pages of a listing, whose path ends with `?` or `&`.
async fn list(app: &App, path: &str, field: &str) -> Result<Vec<Value>, RouteError> {
    let mut items = Vec::new();
    let mut after = String::new();
    loop {
        let page = ask(app, "GET", &format!("/v1.0-alpha1/{path}{after}")).await?;
        items.extend(page[field].as_array().into_iter().flatten().cloned());
        let Some(next) = page["next"].as_str() else { return Ok(items) };
        after = format!("after={}", url::query_value(next));
    }
}

async fn instances(app: &App) -> Result<Vec<Instance>, RouteError> {
    let mut instances = Vec::new();
    for status in ["PENDING", "RUNNING", "STALLED"] {
        for listed in list(app, &format!("workflows?status={status}&"), "workflows").await? {
            let id = text(&listed["instanceID"]).to_owned();
            let shown =
                ask(app, "GET", &format!("/v1.0/workflows/dapr/{}", url::segment(&id))).await?;
            let status =
                serde_json::from_str(text(&shown["properties"]["dapr.workflow.custom_status"]))
                    .unwrap_or_default();
            instances.push(Instance { id, name: text(&listed["workflowName"]).to_owned(), status });
        }
    }
    Ok(instances)
}

/// Whether a recurring job or reminder has a last call.
fn is_limited(listed: &Value) -> bool {
    listed["repeats"].as_u64() > Some(0) || !text(&listed["ttl"]).is_empty()
}

/// The jobs and reminders that have an end or await a retry, and the commits that are in doubt.
async fn scheduled(app: &App) -> Result<Vec<Unfinished>, RouteError> {
    let mut unfinished = Vec::new();
    let mut add = |kind: &str, name: &Value, failure: &Value| {
        let detail =
            format!("{} has not ended. {}", text(name), text(failure)).trim_end().to_owned();
        unfinished.push(Unfinished {
            name: format!("{kind} of {}", app.id()),
            detail,
            failing: failure.is_string(),
        });
    };

    for job in list(app, "jobs?", "jobs").await? {
        let failure = &job["lastResult"]["error"];
        let has_end = text(&job["schedule"]).is_empty() || is_limited(&job);
        if job["nextTime"].is_string() && (has_end || failure.is_string()) {
            add("job", &job["name"], failure);
        }
    }

    for hosted in list(app, "actors?", "hosts").await?.iter().filter(|host| host["app"] == app.id())
    {
        let path = format!("actors/{}/reminders?", url::segment(text(&hosted["type"])));
        for reminder in list(app, &path, "reminders").await? {
            let failure = &reminder["lastFailure"];
            let has_end = text(&reminder["period"]).is_empty() || is_limited(&reminder);
            if reminder["nextTime"].is_string() && (has_end || failure.is_string()) {
                add("reminder", &reminder["name"], failure);
            }
        }
    }

    for transaction in list(app, "transactions?", "transactions").await? {
        if let Some(branch) = transaction["inDoubt"].get(0) {
            add("transaction", &transaction["id"], &branch["error"]);
        }
    }
    Ok(unfinished)
}

impl Runtime {
    /// By the names of their components.
    fn brokers(&self) -> BTreeMap<String, Arc<Broker>> {
        let mut brokers = BTreeMap::new();
        for app in self.apps() {
            for (name, component) in app.sidecar.host().components.load().of::<PubsubComponent>() {
                if let AnyBroker::Embedded(broker) = &component.broker {
                    brokers.insert(name.clone(), Arc::clone(broker));
                }
            }
        }
        brokers
    }

    /// In the order of their commits.
    pub(super) async fn published_events(&self) -> Result<Vec<PublishedEvent>, RouteError> {
        let mut events = BTreeMap::new();
        for (pubsub, broker) in self.brokers() {
            for message in broker.stored_messages().await? {
                let payload = Json::or_text(&message.data);
                let mut event = PublishedEvent {
                    pubsub: pubsub.clone(),
                    topic: message.topic,
                    data: payload["data"].clone(),
                    envelope: payload,
                };
                if event.envelope["specversion"].is_null() {
                    event.data = std::mem::replace(&mut event.envelope, Json::NULL);
                }
                events.insert(message.stamp, event);
            }
        }
        Ok(events.into_values().collect())
    }

    pub(super) async fn has_pending_workflows(&self, app: &App) -> Result<bool, RouteError> {
        Ok(ask(app, "GET", "/v1.0-alpha1/workflows?status=PENDING&limit=1").await?["workflows"]
            .get(0)
            .is_some())
    }

    /// All work that is meant to end, and has not.
    pub(super) async fn unfinished(&self) -> Result<Vec<Unfinished>, RouteError> {
        let mut unfinished = Vec::new();
        for app in self.apps() {
            unfinished.extend(instances(&app).await?.iter().map(Instance::unfinished));
            unfinished.extend(scheduled(&app).await?);
        }

        let mut add = |name, detail, failing| unfinished.push(Unfinished { name, detail, failing });
        for broker in self.brokers().into_values() {
            for topic in
                broker.stats().await.map_err(|error| RouteError::Internal(error.to_string()))?
            {
                for group in topic.groups.iter().filter(|group| group.lag > 0) {
                    let detail = format!(
                        "{} has not handled {} of its events, and fails on {}",
                        group.group, group.lag, group.failed
                    );
                    add(format!("topic {}", topic.topic), detail, group.failed > 0);
                }
            }
            for topic in broker.delayed_topics().await? {
                add(format!("delayed event of {topic}"), "it is not due yet".to_owned(), false);
            }
        }

        if !self.late_requests.is_empty() {
            add("late request".to_owned(), "it has not arrived yet".to_owned(), false);
        }
        Ok(unfinished)
    }

    /// An injected outage can use up the attempts at a step that cannot be given up. That is no mistake of the app, so this ends the
    /// outage and does what an operator would. Returns whether there was such a saga.
    pub(super) async fn resume_after_outage(&self) -> Result<bool, RouteError> {
        for app in self.apps() {
            for saga in instances(&app).await? {
                // A saga keeps the failed response only as text, which has its error code.
                if saga.needs_operator()
                    && text(&saga.status["cause"]).contains(INJECTED)
                    && self.journal.end_outages()
                {
                    ask(
                        &app,
                        "POST",
                        &format!("/v1.0-alpha1/sagas/{}/retry", url::segment(&saga.id)),
                    )
                    .await?;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
