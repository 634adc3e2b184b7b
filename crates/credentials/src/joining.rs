//! Requests certificates from an authority on another host: first with a join token, later with the issued certificate.

use http::{Method, Request, Uri};
use outrigger_calls::{AppChannel, ClientTls, PeerAddress, body};
use outrigger_identity::{
    AUTHORITY_NAME, Credentials, ENROL_PATH, EnrolAnswer, EnrolRequest, JoinToken, KeyRequest,
    MESSAGE_BYTES_MAX, Refused, Workload, joining,
};
use outrigger_kernel::{Deadline, World, within};
use prost::Message;
use rustls::ClientConfig;
use std::{sync::Arc, time::Duration};

/// Timeout of a request to the authority.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// A permanent error: a retry would fail too.
    #[error("{0}")]
    Refused(String),
    /// The authority did not answer.
    #[error("the authority does not answer: {0}")]
    Unreachable(String),
}

impl From<Refused> for JoinError {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused.explained())
    }
}

/// Host and port of an authority.
pub type AuthorityAddress = (String, u16);

/// The authority's address as `host:port`, the form in which it is stored.
pub fn address((host, port): &AuthorityAddress) -> String {
    format!("{host}:{port}")
}

/// Joins with a token. A retry with the same `key` succeeds while the token is valid, so a lost response is harmless.
pub async fn join(
    at: &AuthorityAddress,
    token: &str,
    key: KeyRequest,
    app: (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, JoinError> {
    let token = JoinToken::parse(token)?;
    let tls = joining(&token, Arc::clone(world))?;
    enrol(at, tls, token.secret().to_vec(), key, app, world).await
}

/// Joins with a new key, for callers that do not retry.
pub async fn join_once(
    at: &AuthorityAddress,
    token: &str,
    app: (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, JoinError> {
    join(at, token, KeyRequest::new()?, app, world).await
}

/// Renews the certificate of `workload`.
pub async fn renew(
    at: &AuthorityAddress,
    workload: &Arc<Workload>,
    world: &Arc<dyn World>,
) -> Result<Credentials, JoinError> {
    let identity = workload.identity();
    let app = (identity.namespace(), identity.app_id());
    enrol(at, workload.renewing()?, Vec::new(), KeyRequest::new()?, app, world).await
}

async fn enrol(
    (host, port): &AuthorityAddress,
    tls: ClientConfig,
    secret: Vec<u8>,
    key: KeyRequest,
    (namespace, app_id): (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, JoinError> {
    let unreachable = |error: &dyn std::fmt::Display| JoinError::Unreachable(error.to_string());
    let tls = ClientTls::mutual(tls, AUTHORITY_NAME).map_err(|error| unreachable(&error))?;
    let peer = PeerAddress { host: host.clone(), port: *port };
    let channel = AppChannel::secured(peer, tls, Arc::clone(world));
    let message = EnrolRequest {
        secret,
        key_request: key.request().to_vec(),
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
    };

    let mut request = Request::new(body::full(message.encode_to_vec()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(ENROL_PATH);

    let deadline = Deadline::after(&**world, RESPONSE_TIMEOUT);
    let response = channel.send(request, deadline).await.map_err(|error| {
        let text = error.to_string();
        // An identity error means that the responding host is not the authority.
        if text.contains("ERR_IDENTITY_") { JoinError::Refused(text) } else { unreachable(&error) }
    })?;
    let collect = body::collect(response.into_body(), MESSAGE_BYTES_MAX);
    let bytes = within(&**world, deadline, collect)
        .await
        .map_err(|_| unreachable(&"it took too long"))?
        .map_err(|error| unreachable(&error))?;
    let response =
        EnrolAnswer::decode(bytes).map_err(|_| unreachable(&"its response cannot be decoded"))?;
    match response.code.as_str() {
        "" => Ok(key.answered(response, namespace, app_id)?),
        "ERR_IDENTITY_UNAVAILABLE" => Err(unreachable(&response.message)),
        code => Err(JoinError::Refused(format!("{} ({code})", response.message))),
    }
}
