//! The calls of sagas, and what their responses mean.

use super::{outgoing::trace_below, renames};
use crate::task::{Attempt, Failure, FailureKind as Kind, PAYLOAD_BYTES_MAX};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use outrigger_calls::{
    body::{self, CollectError},
    header_value, identity,
};
use outrigger_kernel::{AppName, Deadline, StorageName};
use outrigger_resources::{
    json::{Json, without_bom},
    spellings::url,
};
use outrigger_server::{
    Host,
    calls::http::HttpCall,
    errors::{Effect, Fault},
    http::Reply,
    idempotency::{SagaStep, decompressed, key_in},
    names,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long an attempt waits for the response of a runtime that is cut off or lost, and how often it asks.
const RESPONSE_AWAITED_FOR: Duration = Duration::from_secs(45);
const ASKED_EVERY: Duration = Duration::from_secs(2);

/// One attempt at a call.
pub(super) struct Call<'a> {
    pub(super) host: &'a Arc<Host>,
    pub(super) attempt: &'a Attempt<'a>,
    pub(super) method: Method,
    pub(super) path: &'a str,
    pub(super) content: &'a Json,
}

impl Call<'_> {
    /// Makes it, with the app and the headers that the document gives.
    pub(super) async fn make(
        &self,
        address: &str,
        declared: &BTreeMap<String, String>,
    ) -> Result<Json, Failure> {
        let headers =
            request_headers(&self.host.app_id, declared, self.attempt, !self.content.is_null())?;
        let address = &self.current_app(address, &headers).await?;

        // Asked before the call, since this very response may end the rollout.
        let without_route = self.meaning_of_missing_route(address);
        let reply = self.send(address, &headers).await?;
        let waits = may_get_response(&reply) && !headers.contains_key(identity::FIRST_SENT);
        let lacks_route = identity::lacks_route(reply.status());
        match outcome(address, self.attempt, reply).await {
            Err(Failure(Kind::Refused, why)) if lacks_route => Err(Failure(without_route, why)),
            result if waits => self.await_response(address, headers).await.unwrap_or(result),
            result => result,
        }
    }

    fn meaning_of_missing_route(&self, address: &str) -> Kind {
        match self.host.directory.split(&self.name_at(address).address()) {
            // The other version may have it, and retries reach both.
            Some(split) if split.new.is_some() => Kind::Denied,
            // It says nothing about an earlier attempt, which another version may have handled.
            _ => Kind::Conflict,
        }
    }

    fn name_at<'n>(&'n self, address: &'n str) -> AppName<'n> {
        AppName::from_address(address, &self.host.namespace)
    }

    /// Asks again before an interruption enters the history, where it fails a step that can be given up. `None` if nothing is learnt.
    async fn await_response(
        &self,
        address: &str,
        mut headers: HeaderMap,
    ) -> Option<Result<Json, Failure>> {
        let world = &*self.host.world;
        // A task that has an end tells when it has begun. With the time 0, no question is taken for a new request.
        let task = self.attempt.task;
        let first_sent = task.until_ms.map_or(0, |until| until.saturating_sub(task.timeout_ms));
        headers.insert(identity::FIRST_SENT, first_sent.into());

        let until = Deadline::after(world, RESPONSE_AWAITED_FOR).earliest(self.attempt.deadline);
        while until.remaining(world.mono()) > 2 * ASKED_EVERY {
            world.sleep(ASKED_EVERY).await;
            let later = match self.send(address, &headers).await {
                Ok(reply) if may_get_response(&reply) => continue,
                Ok(reply) => outcome(address, self.attempt, reply).await,
                Err(failure) => Err(failure),
            };
            if !matches!(later, Err(Failure(Kind::Unavailable | Kind::Denied, _))) {
                return Some(later);
            }
        }
        None
    }

    /// The present address of the app at `address`. Keys belong to an app, so a step that has reached it under its former name stays with that.
    async fn current_app(&self, address: &str, headers: &HeaderMap) -> Result<String, Failure> {
        let host = self.host;
        let Some(new) = renames::app(host, address) else { return Ok(address.to_owned()) };
        let former = StorageName::from(self.name_at(address));
        let key = key_in(headers, names::IDEMPOTENCY_KEY).ok().flatten().unwrap_or_default();
        let has_reached = step(host, self.attempt, key).has_reached(host, &former).await;
        Ok(if has_reached.map_err(unavailable)? { address.to_owned() } else { new })
    }

    async fn send(&self, address: &str, headers: &HeaderMap) -> Result<Reply, Failure> {
        let trace = trace_below(self.host, self.attempt.trace);
        let (path, query) = self.path.split_once('?').unwrap_or((self.path, ""));
        let content = if self.content.is_null() {
            body::empty()
        } else {
            body::full(self.content.to_string())
        };
        let call =
            HttpCall::new(self.host, &trace, (&self.method, query), Some(self.attempt.deadline));
        call.send(address, path, headers.clone(), content)
            .await
            .map_err(|error| unanswered(&error, &self.method))
    }
}

/// If `attempt` is a compensation, fails while its step is being handled, and else keeps the step from being handled later.
pub(super) async fn close_undone_step(host: &Host, attempt: &Attempt<'_>) -> Result<(), Failure> {
    let Some(key) = attempt.task.compensates.as_deref().filter(|key| !key.is_empty()) else {
        return Ok(());
    };
    // The document may have given the key its quotes.
    let key = key.trim().trim_matches('"').as_bytes();
    if step(host, attempt, key).close(host).await.map_err(unavailable)? {
        return Ok(());
    }
    Err(Failure(Kind::Unavailable, "the step that it undoes is still in progress".to_owned()))
}

fn saga_id(app_id: &str, attempt: &Attempt<'_>) -> String {
    format!("{app_id}/{}", url::segment(attempt.instance))
}

fn step(host: &Host, attempt: &Attempt<'_>, key: &[u8]) -> SagaStep {
    SagaStep::new(&host.storage_name(), saga_id(&host.app_id, attempt).as_bytes(), key)
}

fn unavailable(fault: Fault) -> Failure {
    Failure(Kind::Unavailable, fault.message().to_owned())
}

/// Whether the key is interrupted, and its runtime may still store the response.
fn may_get_response(reply: &Reply) -> bool {
    reply.headers().get(names::IDEMPOTENCY).is_some_and(|value| value == "interrupted")
        && reply.headers().contains_key(header::RETRY_AFTER)
}

fn request_headers(
    app_id: &str,
    declared: &BTreeMap<String, String>,
    attempt: &Attempt<'_>,
    has_body: bool,
) -> Result<HeaderMap, Failure> {
    let id = saga_id(app_id, attempt);
    let undone = attempt.task.compensates.as_deref().unwrap_or_default();
    let of_runtime = [
        (header::CONTENT_TYPE.as_str(), if has_body { names::JSON } else { "" }),
        (names::IDEMPOTENCY_KEY, attempt.key),
        (names::SAGA_ID, &id),
        (names::COMPENSATES, undone),
    ];

    let of_runtime = of_runtime.into_iter().filter(|(_, value)| !value.is_empty());
    let mut headers = HeaderMap::new();
    for (name, value) in of_runtime.chain(declared.iter().map(|(name, value)| (&**name, &**value)))
    {
        let header = HeaderName::try_from(name).ok().zip(header_value(value).ok());
        let (name, value) = header.ok_or_else(|| {
            Failure(Kind::Invalid, format!("{name}: {value:?} cannot be a header"))
        })?;
        headers.insert(name, value);
    }
    Ok(headers)
}

async fn outcome(address: &str, attempt: &Attempt<'_>, reply: Reply) -> Result<Json, Failure> {
    let (head, content) = reply.into_parts();
    let content = body::collect(content, PAYLOAD_BYTES_MAX).await;
    let Some(kind) = failure_of(head.status.as_u16(), &head.headers) else {
        return match content {
            Ok(content) => output(&head.headers, &content)
                .or(attempt.task.compensates.as_ref().map(|_| Json::NULL))
                .ok_or_else(|| Failure(Kind::Unknown, format!("the answer of {address} cannot be decoded from its Content-Encoding to 1 MiB or less"))),
            Err(CollectError::TooLong { .. }) if attempt.task.compensates.is_some() => {
                Ok(Json::NULL)
            }
            Err(CollectError::TooLong { .. }) => {
                Err(Failure(Kind::Unknown, format!("the answer of {address} is larger than 1 MiB")))
            }
            Err(error) => {
                Err(Failure(Kind::Failed, format!("the answer of {address} broke off: {error}")))
            }
        };
    };

    let who = if head.headers.contains_key(names::DEGRADED) { "a fallback for " } else { "" };
    let text = String::from_utf8_lossy(&content.unwrap_or_default()).trim().to_owned();
    let failure = Failure(
        kind,
        format!("{who}{address} answered {} {text:.300}", head.status.as_u16())
            .trim_end()
            .to_owned(),
    );

    // The runtime's own advice on a key is not the app's wish for a pause.
    if head.headers.contains_key(names::IDEMPOTENCY) {
        return Err(failure);
    }
    let retry_after = head.headers.get(header::RETRY_AFTER);
    match retry_after.and_then(|value| value.to_str().ok()?.trim().parse().ok()) {
        Some(seconds) => Err(failure.asking_for(Duration::from_secs(seconds))),
        None => Err(failure),
    }
}

/// The output of a step with this answer; `None` if its encoding cannot be undone.
fn output(headers: &HeaderMap, content: &[u8]) -> Option<Json> {
    let plain;
    let content = match headers.get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => content,
        _ if content.is_empty() => content,
        Some(encoding) => {
            plain = decompressed(encoding, content, PAYLOAD_BYTES_MAX)?;
            &plain
        }
    };
    let is_text = !content.is_empty() && str::from_utf8(content).is_ok();
    Some(if is_text { Json::or_text(without_bom(content)) } else { Json::NULL })
}

/// How a call with this response has failed; `None` if it has not.
fn failure_of(status: u16, headers: &HeaderMap) -> Option<Kind> {
    let refusal = headers.get(names::IDEMPOTENCY).map(HeaderValue::as_bytes);
    Some(match (refusal, status) {
        _ if headers.contains_key(names::DEGRADED) => Kind::Failed,
        (Some(b"in-progress"), _) => Kind::UnderWay,
        (Some(b"store-failed"), _) | (None, 425 | 429) => Kind::Unavailable,
        (Some(b"invalid"), _) | (None, 401 | 403 | 407) => Kind::Denied,
        // The key is that of another instance, whose effect this one must not compensate.
        (Some(b"undone" | b"mismatch"), _) => Kind::Conflict,
        (Some(_), _) => Kind::Unknown,
        (None, 200..300) => return None,
        (None, 408 | 500..) => Kind::Failed,
        (None, 409) if headers.contains_key(header::RETRY_AFTER) => Kind::UnderWay,
        (None, 409) if !headers.contains_key(names::IDEMPOTENT_REPLAYED) => Kind::Conflict,
        (None, 400..500) => Kind::Refused,
        // A redirect after a POST may well follow its effect.
        (None, _) => Kind::Unknown,
    })
}

/// The failure of a call that got no response.
fn unanswered(fault: &Fault, method: &Method) -> Failure {
    let kind = match (fault.effect(), fault.http().as_u16()) {
        (Some(Effect::Nothing), 400 | 403) => Kind::Denied,
        // The HTTP client sends these again if a pooled connection breaks, and only reports the second failure.
        (Some(Effect::Nothing), _) if method.is_idempotent() && !method.is_safe() => Kind::UnderWay,
        (Some(Effect::Nothing), _) => Kind::Unavailable,
        _ => Kind::Failed,
    };
    Failure(kind, fault.message().trim_end_matches('.').to_owned())
}

#[cfg(test)]
#[test]
fn a_compressed_answer_is_decoded_or_refused() {
    use std::io::Read;

    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(&b"[1]"[..], flate2::Compression::fast())
        .read_to_end(&mut packed)
        .unwrap();
    let encoded =
        |name| HeaderMap::from_iter([(header::CONTENT_ENCODING, HeaderValue::from_static(name))]);
    assert_eq!(output(&encoded("gzip"), &packed), Some(Json::or_text(b"[1]")));
    assert_eq!(output(&encoded("br"), b"\x0b\x01\x80[1]\x03"), None);
}

#[cfg(test)]
#[test]
fn only_an_answer_of_the_app_itself_is_a_success_or_a_refusal() {
    let of = |status, header: (&'static str, &'static str)| {
        failure_of(
            status,
            &HeaderMap::from_iter([(
                HeaderName::from_static(header.0),
                HeaderValue::from_static(header.1),
            )]),
        )
    };

    let plain = [204, 302, 403, 409, 429, 503].map(|status| of(status, ("a", "b")));
    let kinds = [Kind::Unknown, Kind::Denied, Kind::Conflict, Kind::Unavailable, Kind::Failed];
    assert_eq!((plain[0], &plain[1..]), (None, &kinds.map(Some)[..]));
    assert_eq!(of(200, (names::DEGRADED, "fallback")), Some(Kind::Failed));
    assert_eq!(of(409, (names::IDEMPOTENCY, "in-progress")), Some(Kind::UnderWay));
    assert_eq!(of(409, ("retry-after", "1")), Some(Kind::UnderWay));
    assert_eq!(of(409, (names::IDEMPOTENT_REPLAYED, "true")), Some(Kind::Refused));
    assert_eq!(of(422, (names::IDEMPOTENCY, "mismatch")), Some(Kind::Conflict));
}
