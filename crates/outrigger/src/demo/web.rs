//! Minimal HTTP for the demo's services: a client of their runtime's Dapr API, and a server for their handlers.
//!
//! The services use nothing of Outrigger but its HTTP API, as a service in any other language would.

use super::services::Service;
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use outrigger_command::client::{ApiResponse, Client};
use outrigger_kernel::World;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::net::TcpListener;

/// No body in the demo is larger.
const BODY_BYTES_MAX: usize = 1024 * 1024;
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
        app: &str,
        method: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value)> {
        self.post(&format!("/v1.0/invoke/{app}/method/{method}"), body).await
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

/// Serves `service` on loopback `port` until the process ends.
pub(super) async fn serve(port: u16, service: Arc<Service>, world: Arc<dyn World>) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let service = service.clone();
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(
            TokioIo::new(stream),
            service_fn(move |request| respond(service.clone(), request)),
        );
        // Connection errors are expected, since the demo kills peers in mid-request.
        drop(world.spawn("demo connection", Box::pin(async move { drop(connection.await) })));
    }
}

async fn respond(
    service: Arc<Service>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>> {
    let path = request.uri().path().to_owned();
    let trace = request.headers().get("traceparent").and_then(|value| value.to_str().ok());
    let trace = trace.unwrap_or_default().to_owned();
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| anyhow!(error))?.to_bytes();
    let body = serde_json::from_slice(&body).unwrap_or_default();
    let (status, reply) = TRACEPARENT.scope(trace, service.handle(&path, &body)).await;
    Ok(Response::builder()
        .status(status)
        .header("content-type", "application/json")
        .body(Full::new(reply.to_string().into()))?)
}
