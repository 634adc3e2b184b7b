//! The HTTP client with which commands and the demo talk to a runtime on this machine.

use crate::failure::{Exit, Failure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header::HOST};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo},
};
use outrigger_kernel::{BoxFuture, Deadline, World, markers::Marker, within};
use outrigger_resources::{json::Json, spellings::url};
use serde_json::Value;
use std::{
    error::Error,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::net::UnixStream;

/// Where a runtime of this machine serves its HTTP API.
#[derive(Clone, Debug)]
pub enum Address {
    /// At a port.
    Port(u16),
    /// At a Unix socket.
    Socket(PathBuf),
    /// No runtime runs yet: this process handles the requests on the data folder.
    Folder(Arc<dyn Folder>),
}

type BoxError = Box<dyn Error + Send + Sync>;

/// A data folder that answers requests as a runtime would.
pub trait Folder: fmt::Debug + Send + Sync {
    /// Where it is.
    fn path(&self) -> &Path;

    /// Handles one request. An error that is a [`Failure`] is reported as it is.
    fn respond<'a>(
        &'a self,
        request: Request<Full<Bytes>>,
        world: &'a Arc<dyn World>,
    ) -> BoxFuture<'a, Result<Response<Bytes>, BoxError>>;
}

/// Reads the whole body of a response.
///
/// # Errors
/// When the body ends early.
pub async fn whole<B>(response: Response<B>) -> Result<Response<Bytes>, BoxError>
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>>,
{
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, body.collect().await.map_err(Into::into)?.to_bytes()))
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
            Self::Folder(store) => write!(f, "the data folder {}", store.path().display()),
        }
    }
}

/// A client of one runtime, with a deadline for all its requests.
#[derive(Clone)]
pub struct Client {
    http: legacy::Client<HttpConnector, Full<Bytes>>,
    address: Address,
    token: Option<String>,
    admin_token: Option<String>,
    deadline: Deadline,
    world: Arc<dyn World>,
}

/// A complete HTTP response.
#[derive(Debug)]
pub struct ApiResponse {
    /// Its status.
    pub status: StatusCode,
    /// Its `ETag` header.
    pub etag: Option<String>,
    /// All its headers.
    pub headers: http::HeaderMap,
    /// Its body.
    pub body: Bytes,
}

impl Client {
    /// A client of the HTTP API at `address`, whose deadline is `budget` from now.
    pub fn new(
        address: impl Into<Address>,
        token: Option<String>,
        budget: Duration,
        world: Arc<dyn World>,
    ) -> Self {
        let http = legacy::Client::builder(TokioExecutor::new()).build_http();
        let deadline = Deadline::after(&*world, budget);
        Self { http, address: address.into(), token, admin_token: None, deadline, world }
    }

    /// The token for operators' routes, if there is one.
    #[must_use]
    pub fn admin_token(&self) -> Option<&str> {
        self.admin_token.as_deref()
    }

    /// This client, with the token for operators' routes.
    pub fn with_admin_token(self, admin_token: Option<String>) -> Self {
        Self { admin_token, ..self }
    }

    /// A copy of this client whose deadline is `budget` from now.
    pub fn within(&self, budget: Duration) -> Self {
        Self { deadline: Deadline::after(&*self.world, budget), ..self.clone() }
    }

    /// Sends one request and reads the whole response.
    ///
    /// # Errors
    /// When the runtime is unreachable, or the deadline expires.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<ApiResponse, Failure> {
        self.send_bytes(method, path, headers, body.into()).await
    }

    fn send_bytes<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: &'a [(&'a str, &'a str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<ApiResponse, Failure>> {
        Box::pin(async move {
            let mut request = Request::builder().method(method);
            request = match &self.address {
                Address::Port(port) => request.uri(format!("http://127.0.0.1:{port}{path}")),
                Address::Socket(_) | Address::Folder(_) => {
                    request.uri(path).header(HOST, "localhost")
                }
            };
            let token = self.token.as_deref().map(|token| ("dapr-api-token", token));
            for (name, value) in headers.iter().copied().chain(token) {
                // As text, it could only be ASCII.
                request = request.header(name, value.as_bytes());
            }

            let request = request.body(Full::new(body)).map_err(|error| {
                Failure::new("OUTR-0001", Exit::Usage, "that cannot be sent over HTTP")
                    .at(path)
                    .why(error)
            })?;
            let exchange = async {
                let (head, body) = self.exchange(request).await?.into_parts();
                let etag = head.headers.get("etag").and_then(|etag| etag.to_str().ok());
                let status = head.status;
                let etag = etag.map(ToOwned::to_owned);
                Ok::<_, BoxError>(ApiResponse { status, etag, headers: head.headers, body })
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
        })
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, BoxError> {
        let path = match &self.address {
            Address::Port(_) => return whole(self.http.request(request).await?).await,
            Address::Folder(store) => return store.respond(request, &self.world).await,
            Address::Socket(path) => path,
        };
        let stream = TokioIo::new(UnixStream::connect(path).await?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        let connection = Box::pin(async move { drop(connection.await) });
        drop(self.world.spawn("connection of a command", connection));
        whole(sender.send_request(request).await?).await
    }

    /// Whether the runtime's health endpoint reports it ready.
    pub async fn is_ready(&self) -> bool {
        let response = self.send(Method::GET, "/v1.0/healthz", &[], "").await;
        response.is_ok_and(|response| response.status == StatusCode::NO_CONTENT)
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
    pub fn success(self, what: &str) -> Result<Bytes, Failure> {
        if self.status.is_success() { Ok(self.body) } else { Err(self.to_failure(what)) }
    }

    /// The body of a successful response as JSON, whose numbers keep every digit; null if it is not JSON.
    ///
    /// # Errors
    /// As [`ApiResponse::success`].
    pub fn exact_json(self, what: &str) -> Result<Json, Failure> {
        Ok(serde_json::from_slice(&self.success(what)?).unwrap_or(Json::NULL))
    }

    /// Converts an error response into a failure.
    pub fn to_failure(&self, what: &str) -> Failure {
        let reply: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let code = reply["errorCode"].as_str();
        let message = reply["message"].as_str();
        let missing =
            |code: &str| code.ends_with("_NOT_FOUND") || code.ends_with("_NOT_CONFIGURED");
        let exit = match self.status.as_u16() {
            _ if code.is_some_and(missing) => Exit::NotFound,
            // An unknown app has the same error code as a failed call.
            500 if message.is_some_and(|text| Marker::UnknownApp.is_in(text)) => Exit::NotFound,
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
pub fn segment(text: &str) -> String {
    url::query_value(text)
}
