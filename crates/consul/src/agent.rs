//! Requests to the HTTP API of a Consul agent.

use crate::{
    credentials::{CredentialsCache, CredentialsError},
    settings::client::ClientSettings,
};
use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE},
};
use outrigger_calls::{
    Base, Body, BoxError, ClientTls, OutboundClient, OutboundSettings, Timeouts, body,
};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use serde_json::Value;
use std::{fmt, sync::Arc, time::Duration};

/// The timeout of a request that does not block. It leaves a lookup the time to connect to what it has found.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit of a response. An instance takes about 2 KiB of a list.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How much of an error response is quoted.
const QUOTED_BYTES_MAX: usize = 300;

const TOKEN: &str = "x-consul-token";
const INDEX: &str = "x-consul-index";
/// Since Consul 1.11, this says that the token may not see a part of the result.
const FILTERED: &str = "x-consul-results-filtered-by-acls";

/// A request to the agent has failed.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// There is no response.
    #[error("the Consul agent at {agent} is unreachable: {cause}")]
    Unreachable {
        /// Its URL.
        agent: String,
        /// The error of the connection.
        cause: BoxError,
    },
    /// The response is an error.
    #[error("the Consul agent responded with {status}: {text}")]
    Refused {
        /// Its status.
        status: StatusCode,
        /// The start of its body.
        text: String,
    },
    /// The response is not what the API describes.
    #[error("the response of the Consul agent cannot be read: {0}")]
    Malformed(serde_json::Error),
    /// The request could not be sent.
    #[error("the credentials for Consul cannot be used: {0}")]
    Credentials(#[from] CredentialsError),
}

/// The agent's API. Tests have an agent in memory.
pub(crate) trait Agent: fmt::Debug + Send + Sync {
    fn base(&self) -> &Base;

    /// Sends `request`. A status other than 2xx is an error.
    fn send(&self, request: AgentRequest) -> BoxFuture<'_, Result<AgentResponse, AgentError>>;
}

#[derive(Debug)]
pub(crate) struct AgentRequest {
    pub(crate) method: Method,
    /// The path and the parameters are percent-encoded.
    pub(crate) path: String,
    pub(crate) parameters: Vec<String>,
    pub(crate) body: Option<Value>,
    /// Replaces the client's token.
    pub(crate) token: Option<HeaderValue>,
    pub(crate) cache_control: Vec<String>,
    pub(crate) timeout: Duration,
}

impl AgentRequest {
    pub(crate) fn get(path: String) -> Self {
        Self {
            method: Method::GET,
            path,
            parameters: Vec::new(),
            body: None,
            token: None,
            cache_control: Vec::new(),
            timeout: REQUEST_TIMEOUT,
        }
    }

    pub(crate) fn put(path: String, body: Option<Value>) -> Self {
        Self { method: Method::PUT, body, ..Self::get(path) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct AgentResponse {
    /// The version of the result, for a blocking query.
    pub(crate) index: Option<u64>,
    /// Whether ACLs have removed something from the result.
    pub(crate) is_filtered: bool,
    pub(crate) body: Bytes,
}

/// A real agent.
pub(crate) struct HttpAgent {
    settings: ClientSettings,
    credentials: CredentialsCache,
    client: Arc<OutboundClient>,
    world: Arc<dyn World>,
}

impl HttpAgent {
    pub(crate) fn new(settings: ClientSettings, world: Arc<dyn World>) -> Self {
        let client = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
        Self { settings, credentials: CredentialsCache::default(), client, world }
    }

    fn encode(
        &self,
        request: &AgentRequest,
        token: Option<&HeaderValue>,
    ) -> Result<Request<Body>, http::Error> {
        let parameters = [request.parameters.as_slice(), self.settings.parameters.as_slice()];
        let query = parameters.concat().join("&");
        let separator = if query.is_empty() { "" } else { "?" };
        let target = format!("{}{separator}{query}", request.path);

        let mut encoded = Request::builder().method(request.method.clone()).uri(target);
        if let Some(token) = token {
            encoded = encoded.header(TOKEN, token);
        }
        if let Some(login) = &self.settings.login {
            encoded = encoded.header(AUTHORIZATION, login);
        }
        if !request.cache_control.is_empty() {
            encoded = encoded.header(CACHE_CONTROL, request.cache_control.join(", "));
        }
        match &request.body {
            Some(json) => {
                encoded.header(CONTENT_TYPE, "application/json").body(body::full(json.to_string()))
            }
            None => encoded.body(body::empty()),
        }
    }

    async fn exchange(
        &self,
        request: &AgentRequest,
        token: Option<&HeaderValue>,
        tls: Option<&Arc<ClientTls>>,
    ) -> Result<Response<Bytes>, BoxError> {
        let encoded = self.encode(request, token)?;
        let deadline = Deadline::after(&*self.world, request.timeout);
        let exchange = async {
            let timeouts = Timeouts::until(deadline);
            let response = self.client.send(&self.settings.base, tls, encoded, timeouts).await?;
            let (head, content) = response.into_parts();
            let content = body::collect(content, RESPONSE_BYTES_MAX).await?;
            Ok::<_, BoxError>(Response::from_parts(head, content))
        };
        let response = within(&*self.world, deadline, Box::pin(exchange)).await;
        response.unwrap_or_else(|_| Err("it did not respond in time".into()))
    }
}

impl Agent for HttpAgent {
    fn base(&self) -> &Base {
        &self.settings.base
    }

    fn send(&self, request: AgentRequest) -> BoxFuture<'_, Result<AgentResponse, AgentError>> {
        Box::pin(async move {
            let credentials = self.credentials.get(&self.settings, self.world.mono())?;
            let token = request.token.as_ref().or(credentials.token.as_ref());
            let response = self.exchange(&request, token, credentials.tls.as_ref()).await;
            let response = response.map_err(|cause| AgentError::Unreachable {
                agent: self.settings.base.as_str().to_owned(),
                cause,
            })?;

            let (head, body) = response.into_parts();
            if !head.status.is_success() {
                return Err(AgentError::Refused { status: head.status, text: quote(&body, token) });
            }
            let header = |name: &str| head.headers.get(name)?.to_str().ok();
            let index = header(INDEX).and_then(|index| index.parse().ok());
            Ok(AgentResponse { index, is_filtered: header(FILTERED) == Some("true"), body })
        })
    }
}

impl fmt::Debug for HttpAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Consul at {}", self.settings.base.as_str())
    }
}

/// The start of an error response, on one line. A proxy before the agent may have repeated the token in it.
pub(crate) fn quote(body: &[u8], token: Option<&HeaderValue>) -> String {
    let mut text = String::from_utf8_lossy(body).trim().replace(['\r', '\n'], " ");
    if let Some(token) = token.and_then(|token| token.to_str().ok())
        && !token.is_empty()
    {
        text = text.replace(token, "***");
    }
    text.truncate(text.floor_char_boundary(QUOTED_BYTES_MAX));
    text
}
