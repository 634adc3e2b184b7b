//! Minimal HTTP for the demo's services: a client of their runtime's Dapr API.
//!
//! The services use nothing of Outrigger but its HTTP API, as a service in any other language would.

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use outrigger_command::client::{ApiResponse, Client};
use outrigger_kernel::World;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// Timeout of a call to the runtime; far longer than a step takes in a backlog, since a timeout would repeat it.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);

tokio::task_local! {
    /// The `traceparent` of the request that is being served, which its own requests pass on.
    pub(super) static TRACEPARENT: String;
}

/// A client of the HTTP API of a service's sidecar.
#[derive(Clone)]
pub(super) struct Dapr(Client);

impl Dapr {
    /// A client of the HTTP API on the loopback `port`.
    pub(super) fn new(port: u16, world: Arc<dyn World>) -> Self {
        let token = std::env::var("DAPR_API_TOKEN").ok();
        Self(Client::new(port, token, CALL_TIMEOUT, world))
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<ApiResponse> {
        let trace = TRACEPARENT.try_with(String::clone).unwrap_or_default();
        let headers = [("content-type", "application/json"), ("traceparent", &trace)];
        let client = self.0.within(CALL_TIMEOUT);
        client.send(method, path, &headers, body).await.with_context(|| format!("calling {path}"))
    }

    /// Posts `body`; returns the status and the JSON of the response (null when empty).
    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<(StatusCode, Value)> {
        let response = self.send(Method::POST, path, body.to_string()).await?;
        Ok((response.status, serde_json::from_slice(&response.body).unwrap_or_default()))
    }

    /// Reads one state key: its value and etag.
    pub(super) async fn state(&self, key: &str) -> Result<Option<(Value, String)>> {
        let path = format!("/v1.0/state/store/{key}");
        let response = self.send(Method::GET, &path, String::new()).await?;
        match response.status {
            StatusCode::OK => {
                let value = serde_json::from_slice(&response.body).unwrap_or_default();
                Ok(Some((value, response.etag.unwrap_or_default())))
            }
            StatusCode::NO_CONTENT => Ok(None),
            status => bail!("reading {key} answered {status}"),
        }
    }

    /// Reads several state keys; returns the ones that have a value, as objects with `key` and `data`.
    pub(super) async fn states(&self, keys: &[String]) -> Result<Vec<Value>> {
        let path = "/v1.0/state/store/bulk";
        match self.post(path, &json!({ "keys": keys })).await? {
            (_, Value::Array(items)) => {
                Ok(items.into_iter().filter(|item| !item["data"].is_null()).collect())
            }
            (status, body) => bail!("a bulk read answered {status}: {body}"),
        }
    }

    /// Writes several keys atomically; `false` on a conflict with another writer.
    pub(super) async fn write_together(&self, writes: &[StateWrite]) -> Result<bool> {
        let operations =
            writes.iter().map(|write| json!({ "operation": "upsert", "request": write.0 }));
        let body = json!({ "operations": operations.collect::<Vec<_>>() });
        match self.post("/v1.0/state/store/transaction", &body).await? {
            (StatusCode::NO_CONTENT, _) => Ok(true),
            // The API answers 500 for an etag clash inside a transaction as for any other failure of the store; both
            // mean that nothing was written and that reading again is right.
            (StatusCode::CONFLICT | StatusCode::INTERNAL_SERVER_ERROR, _) => Ok(false),
            (status, body) => bail!("a state transaction answered {status}: {body}"),
        }
    }

    /// Publishes an event; returns once it is durable.
    pub(super) async fn publish(&self, topic: &str, event: &Value) -> Result<()> {
        let (status, body) = self.post(&format!("/v1.0/publish/events/{topic}"), event).await?;
        if !status.is_success() {
            bail!("publishing to {topic} answered {status}: {body}");
        }
        Ok(())
    }

    /// Stores the SLO `name`.
    pub(super) async fn set_slo(&self, name: &str, spec: &Value) -> Result<()> {
        let path = format!("/v1.0-alpha1/slos/{name}");
        let status = self.send(Method::PUT, &path, spec.to_string()).await?.status;
        if !status.is_success() {
            bail!("setting the SLO {name} answered {status}");
        }
        Ok(())
    }

    /// Starts the workflow `name` as instance `id`, unless it is under way.
    pub(super) async fn start_workflow(&self, name: &str, id: &str, input: &Value) -> Result<()> {
        let path = format!("/v1.0/workflows/dapr/{name}/start?instanceID={id}");
        let (status, body) = self.post(&path, input).await?;
        if !status.is_success() && status != StatusCode::CONFLICT {
            bail!("starting the workflow {name} answered {status}: {body}");
        }
        Ok(())
    }

    /// Whether the workflow instance `id` exists, under way or ended.
    pub(super) async fn has_workflow(&self, id: &str) -> Result<bool> {
        let path = format!("/v1.0/workflows/dapr/{id}");
        let response = self.send(Method::GET, &path, String::new()).await?;
        if !response.status.is_success() && response.status != StatusCode::NOT_FOUND {
            bail!("reading the workflow {id} answered {}", response.status);
        }
        let instance: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        Ok(instance["workflowName"].as_str().is_some_and(|name| !name.is_empty()))
    }

    /// Calls `method` of another service.
    pub(super) async fn invoke(
        &self,
        app_id: &str,
        method: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value)> {
        self.post(&format!("/v1.0/invoke/{app_id}/method/{method}"), body).await
    }
}

/// One write of a state transaction. The key must not exist yet, or must be unchanged since it was read.
pub(super) struct StateWrite(Value);

impl StateWrite {
    pub(super) fn new(key: &str, value: Value) -> Self {
        let options = json!({ "concurrency": "first-write" });
        Self(json!({ "key": key, "value": value, "options": options }))
    }

    /// Makes the write conditional on the etag of `before`, the result of an earlier read.
    pub(super) fn over(mut self, before: Option<(Value, String)>) -> Self {
        if let Some((_, etag)) = before {
            self.0["etag"] = etag.into();
        }
        self
    }
}
