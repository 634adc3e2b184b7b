//! The HTTP client with which commands and the demo talk to a runtime on this machine.

mod folder;

pub(crate) use folder::StoreInFolder;

use crate::failure::{Exit, Failure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header::HOST};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo},
};
use outrigger_api::AdminToken;
use outrigger_calls::{Body, BoxError, body::streamed};
use outrigger_kernel::{Deadline, World, within};
use outrigger_resources::{json::Json, spellings::url};
use serde_json::Value;
use std::{error::Error, fmt, path::PathBuf, sync::Arc, time::Duration};
use tokio::net::UnixStream;

/// Where a runtime of this machine serves its HTTP API.
#[derive(Clone, Debug)]
pub(crate) enum Address {
    /// At a port.
    Port(u16),
    /// At a Unix socket.
    Socket(PathBuf),
    /// No runtime runs yet: this process handles the requests on the data folder.
    Folder(StoreInFolder),
}

impl From<u16> for Address {
    fn from(port: u16) -> Self {
        Self::Port(port)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) => write!(f, "port {port}"),
            Self::Socket(path) => write!(f, "the socket {}", path.display()),
            Self::Folder(store) => write!(f, "the data folder {}", store.folder.display()),
        }
    }
}

/// A client of one runtime, with a deadline for all its requests.
#[derive(Clone)]
pub(crate) struct Client {
    http: legacy::Client<HttpConnector, Full<Bytes>>,
    address: Address,
    token: Option<String>,
    admin_token: Option<AdminToken>,
    deadline: Deadline,
    world: Arc<dyn World>,
}

/// A complete HTTP response.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: StatusCode,
    pub(crate) etag: Option<String>,
    pub(crate) body: Bytes,
}

impl Client {
    /// A client of the HTTP API at `address`, whose deadline is `budget` from now.
    pub(crate) fn new(
        address: impl Into<Address>,
        token: Option<String>,
        budget: Duration,
        world: Arc<dyn World>,
    ) -> Self {
        let http = legacy::Client::builder(TokioExecutor::new()).build_http();
        let deadline = Deadline::after(&*world, budget);
        Self { http, address: address.into(), token, admin_token: None, deadline, world }
    }

    /// This client, sending `admin_token` to the routes that need one.
    pub(crate) fn with_admin_token(self, admin_token: Option<AdminToken>) -> Self {
        Self { admin_token, ..self }
    }

    /// A copy of this client whose deadline is `budget` from now.
    pub(crate) fn within(&self, budget: Duration) -> Self {
        Self { deadline: Deadline::after(&*self.world, budget), ..self.clone() }
    }

    /// Sends one request and reads the whole response.
    ///
    /// # Errors
    /// When the runtime is unreachable, or the deadline expires.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<ApiResponse, Failure> {
        let admin_token = self.admin_token.as_ref().and_then(|it| it.header_for(&method, path));
        let mut request = Request::builder().method(method);
        request = match &self.address {
            Address::Port(port) => request.uri(format!("http://127.0.0.1:{port}{path}")),
            Address::Socket(_) | Address::Folder(_) => request.uri(path).header(HOST, "localhost"),
        };
        let token = self.token.as_deref().map(|token| ("dapr-api-token", token));
        for (name, value) in headers.iter().copied().chain(token).chain(admin_token) {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(body.into())).map_err(|error| {
            Failure::new("OUTR-0001", Exit::Usage, "that cannot be sent over HTTP")
                .at(path)
                .why(error)
        })?;
        let exchange = async {
            let (head, body) = self.exchange(request).await?.into_parts();
            let etag = head.headers.get("etag").and_then(|etag| etag.to_str().ok());
            let (status, etag) = (head.status, etag.map(ToOwned::to_owned));
            let body = body.collect().await?.to_bytes();
            Ok::<_, BoxError>(ApiResponse { status, etag, body })
        };
        match within(&*self.world, self.deadline, exchange).await {
            Ok(response) => response.map_err(|error| match error.downcast::<Failure>() {
                Ok(failure) => *failure,
                Err(error) => {
                    let what = format!("no runtime answers at {}", self.address);
                    Failure::new("OUTR-0020", Exit::Unavailable, what).why(root_cause(&*error)).help(
                        "start one with `outrigger run`, or name its port with --dapr-http-port",
                    )
                }
            }),
            Err(_) => Err(Failure::new("OUTR-0023", Exit::Timeout, "no answer in time")
                .at(format!("{path} at {}", self.address))
                .help("allow more time with --timeout")),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
        let path = match &self.address {
            Address::Port(_) => return Ok(self.http.request(request).await?.map(streamed)),
            Address::Folder(store) => return Ok(store.respond(request, &self.world).await?),
            Address::Socket(path) => path,
        };
        let stream = TokioIo::new(UnixStream::connect(path).await?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        let connection = Box::pin(async move { drop(connection.await) });
        drop(self.world.spawn("connection of a command", connection));
        Ok(sender.send_request(request).await?.map(streamed))
    }

    /// Whether the runtime's health endpoint reports it ready.
    pub(crate) async fn is_ready(&self) -> bool {
        let response = self.send(Method::GET, "/v1.0/healthz", &[], "").await;
        response.is_ok_and(|response| response.status == StatusCode::NO_CONTENT)
    }

    /// Sends one request and returns the JSON of a successful response. `what` names the operation in error messages.
    ///
    /// # Errors
    /// As [`Client::send`], and when the response has an error status.
    pub(crate) async fn request_json(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
        what: &str,
    ) -> Result<Value, Failure> {
        self.send(method, path, &[], body).await?.json(what)
    }
}

/// The root cause of `error`.
fn root_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}

impl ApiResponse {
    /// The body of a successful response.
    ///
    /// # Errors
    /// The runtime's error, with the exit code that fits its status.
    pub(crate) fn success(self, what: &str) -> Result<Bytes, Failure> {
        if self.status.is_success() { Ok(self.body) } else { Err(self.to_failure(what)) }
    }

    /// The body of a successful response as JSON; null if it is not JSON.
    ///
    /// # Errors
    /// As [`ApiResponse::success`].
    pub(crate) fn json(self, what: &str) -> Result<Value, Failure> {
        Ok(serde_json::from_slice(&self.success(what)?).unwrap_or_default())
    }

    /// Like [`ApiResponse::json`], for a body with values of the user: their numbers keep every digit.
    ///
    /// # Errors
    /// As [`ApiResponse::success`].
    pub(crate) fn exact_json(self, what: &str) -> Result<Json, Failure> {
        Ok(serde_json::from_slice(&self.success(what)?).unwrap_or(Json::NULL))
    }

    /// Converts an error response into a failure.
    pub(crate) fn to_failure(&self, what: &str) -> Failure {
        let reply: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let (code, message) = (reply["errorCode"].as_str(), reply["message"].as_str());
        let missing =
            |code: &str| code.ends_with("_NOT_FOUND") || code.ends_with("_NOT_CONFIGURED");
        let exit = match self.status.as_u16() {
            _ if code.is_some_and(missing) => Exit::NotFound,
            // An unknown app has the same error code as a failed call, so check the message.
            500 if message.is_some_and(|text| text.contains("no app named")) => Exit::NotFound,
            404 => Exit::NotFound,
            409 | 412 => Exit::Conflict,
            401 | 403 => Exit::Forbidden,
            408 | 504 => Exit::Timeout,
            502 | 503 => Exit::Unavailable,
            _ => Exit::Failed,
        };
        let failure = Failure::new("OUTR-0021", exit, format!("{what}: {}", self.status));
        match (code, message) {
            (Some(code), Some(message)) => failure.why(format!("{code}: {message}")),
            _ if self.body.is_empty() => failure,
            _ => failure.why(String::from_utf8_lossy(&self.body)),
        }
    }
}

/// A name for a request to the runtime: one segment of the path, or a value in the query.
pub(crate) fn segment(text: &str) -> String {
    url::query_value(text)
}
