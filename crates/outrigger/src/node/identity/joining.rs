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

/// How long an authority may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Why there is no certificate.
#[derive(Debug)]
pub(crate) enum NotJoined {
    /// Asking again leads to the same.
    Refused(String),
    /// The authority did not answer.
    Away(String),
}

impl std::fmt::Display for NotJoined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused(reason) => f.write_str(reason),
            Self::Away(reason) => write!(f, "the authority does not answer: {reason}"),
        }
    }
}

impl From<Refused> for NotJoined {
    fn from(refused: Refused) -> Self {
        Self::Refused(format!("{refused} ({}); {}", refused.code(), refused.remedy()))
    }
}

/// Where the authority is.
pub(crate) type AuthorityAddress = (String, u16);

/// An authority's place in the store.
pub(crate) fn address((host, port): &AuthorityAddress) -> String {
    format!("{host}:{port}")
}

/// Joins with a token. Asked again with the same `key` while the token's time lasts, an authority answers again: an
/// answer that was lost costs nothing.
pub(crate) async fn join(
    at: &AuthorityAddress,
    token: &str,
    key: KeyRequest,
    app: (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, NotJoined> {
    let token = JoinToken::parse(token)?;
    let tls = joining(&token, Arc::clone(world))?;
    ask(at, tls, (token.secret().to_vec(), key), app, world).await
}

/// The same with a key of its own, which is not asked for again.
pub(crate) async fn join_once(
    at: &AuthorityAddress,
    token: &str,
    app: (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, NotJoined> {
    join(at, token, KeyRequest::new()?, app, world).await
}

/// Renews what `workload` has.
pub(crate) async fn renew(
    at: &AuthorityAddress,
    workload: &Arc<Workload>,
    world: &Arc<dyn World>,
) -> Result<Credentials, NotJoined> {
    let identity = workload.identity();
    let app = (identity.namespace(), identity.app_id());
    ask(at, workload.renewing()?, (Vec::new(), KeyRequest::new()?), app, world).await
}

async fn ask(
    (host, port): &AuthorityAddress,
    tls: ClientConfig,
    (secret, key): (Vec<u8>, KeyRequest),
    (namespace, app_id): (&str, &str),
    world: &Arc<dyn World>,
) -> Result<Credentials, NotJoined> {
    let away = |error: &dyn std::fmt::Display| NotJoined::Away(error.to_string());
    let tls = ClientTls::mutual(tls, AUTHORITY_NAME).map_err(|error| away(&error))?;
    let place = PeerAddress { host: host.clone(), port: *port };
    let channel = AppChannel::secured(place, tls, Arc::clone(world));
    let asked = EnrolRequest {
        secret,
        key_request: key.request().to_vec(),
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
    };
    let mut request = Request::new(body::full(asked.encode_to_vec()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(ENROL_PATH);
    let deadline = Deadline::after(&**world, ANSWER_WITHIN);
    let answer = channel.send(request, deadline).await.map_err(|error| {
        let text = error.to_string();
        // The answer came from a host that is not the authority.
        if text.contains("ERR_IDENTITY_") { NotJoined::Refused(text) } else { away(&error) }
    })?;
    let read = body::collect(answer.into_body(), MESSAGE_BYTES_MAX);
    let read = within(&**world, deadline, read).await;
    let read = read.map_err(|_| away(&"it took too long"))?.map_err(|error| away(&error))?;
    let answer = EnrolAnswer::decode(read);
    let answer = answer.map_err(|_| away(&"what it says is not an answer"))?;
    match answer.code.as_str() {
        "" => Ok(key.answered(answer, namespace, app_id)?),
        "ERR_IDENTITY_UNAVAILABLE" => Err(away(&answer.message)),
        code => Err(NotJoined::Refused(format!("{} ({code})", answer.message))),
    }
}
