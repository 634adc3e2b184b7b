//! Flag evaluation by the OpenFeature Remote Evaluation Protocol (OFREP), which OpenFeature SDKs of all languages speak.
//!
//! Evaluation is local and reads nothing; see `outrigger_configuration::flags`. Errors have the protocol's own shape, which
//! its clients read: `errorCode`, `errorDetails`, and the flag's `key` where there is one.

use super::operation::find;
use crate::{
    errors::Fault,
    names,
    server::http::{ErrorCode, Exchange, Reply, empty, read, reply, set_header},
};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use outrigger_calls::Body;
use outrigger_configuration::flags::{Answer, BadTarget, Flag, FlagSet, Reason, Target};
use outrigger_kernel::Wall;
use outrigger_resilience::sticky_key;
use outrigger_resources::json::Json;
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;

/// Largest request body, in bytes. Every condition of every flag may read the whole context.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The result of evaluating a flag for one target.
#[derive(Serialize)]
#[serde(untagged)]
enum Evaluated<'a> {
    Success(EvaluationSuccess<'a>),
    Failure(EvaluationFailure<'a>),
}

#[derive(Serialize)]
struct EvaluationSuccess<'a> {
    key: &'a str,
    reason: &'static str,
    /// Always present, as some clients require it. Empty if the app's own default applies; then there is no value
    /// either.
    variant: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a Json>,
    metadata: FlagMetadata<'a>,
}

#[derive(Serialize)]
struct FlagMetadata<'a> {
    version: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    owner: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EvaluationFailure<'a> {
    #[serde(skip)]
    status: StatusCode,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    error_code: &'static str,
    error_details: String,
}

pub(super) async fn evaluate_one(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [key, _] = &x.names()?;
    let result = async {
        let context = context(x, body).await?;
        let target = Target::new(&context).map_err(EvaluationFailure::from)?;
        let flags = flags(x).await?;
        let flag = flags.get(key).ok_or_else(|| {
            let details = format!("there is no flag {key:?}");
            EvaluationFailure::new(StatusCode::NOT_FOUND, "FLAG_NOT_FOUND", details)
        })?;
        Ok(json_reply(StatusCode::OK, &evaluate(key, flag, &target, x.host.world.wall())?))
    };
    Ok(result.await.unwrap_or_else(|failure: EvaluationFailure<'_>| {
        EvaluationFailure { key: Some(key), ..failure }.reply()
    }))
}

pub(super) async fn evaluate_all(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    #[derive(Serialize)]
    struct BulkEvaluation<'a> {
        flags: Vec<Evaluated<'a>>,
    }
    let result = async {
        let context = context(x, body).await?;
        let target = Target::new(&context).map_err(EvaluationFailure::from)?;
        let (flags, now) = (flags(x).await?, x.host.world.wall());
        let evaluated = flags.iter().map(|(key, flag)| {
            evaluate(key, flag, &target, now).map_or_else(Evaluated::Failure, Evaluated::Success)
        });
        Ok(serde_json::to_vec(&BulkEvaluation { flags: evaluated.collect() }).unwrap_or_default())
    };
    let body: Bytes = match result.await {
        Ok(body) => body.into(),
        Err(failure) => return Ok(EvaluationFailure::reply(&failure)),
    };
    // The ETag is a hash of the response, which may change with time as well as with a flag.
    let tag = format!("\"{:016x}\"", sticky_key(&body));
    let known = x.parts.headers.get_all(header::IF_NONE_MATCH);
    let known = known.iter().filter_map(|value| value.to_str().ok());
    let is_known = known.flat_map(|tags| tags.split(',')).any(|known| {
        let known = known.trim();
        known == "*" || known.strip_prefix("W/").unwrap_or(known) == tag
    });
    let mut reply = if is_known {
        let mut reply = empty();
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
        reply
    } else {
        reply(StatusCode::OK, HeaderValue::from_static(names::JSON), body)
    };
    set_header(&mut reply, header::ETAG, &tag);
    Ok(reply)
}

/// The evaluation context of the request; null if it has none.
async fn context(x: &Exchange<'_>, body: Body) -> Result<Value, EvaluationFailure<'static>> {
    let parse_error =
        |details| EvaluationFailure::new(StatusCode::BAD_REQUEST, "PARSE_ERROR", details);
    let limit = x.host.settings.max_body_bytes.min(REQUEST_BYTES_MAX);
    let body = read(&*x.host.world, body, limit, x.deadline, &x.held).await;
    let body = body.map_err(|fault| parse_error(fault.message().to_owned()))?;
    if body.is_empty() {
        return Ok(Value::Null);
    }
    match serde_json::from_slice(&body) {
        Ok(Value::Object(mut request)) => Ok(request.remove("context").unwrap_or_default()),
        Ok(_) => Err(parse_error("the body must be an object with a context".to_owned())),
        Err(error) => Err(parse_error(format!("the body is not JSON: {error}"))),
    }
}

async fn flags(x: &Exchange<'_>) -> Result<Arc<FlagSet>, EvaluationFailure<'static>> {
    let failed =
        |details| EvaluationFailure::new(StatusCode::INTERNAL_SERVER_ERROR, "GENERAL", details);
    let store = find(x.host).map_err(|fault| failed(fault.message().to_owned()))?;
    store.flags.current().await.map_err(|error| failed(error.to_string()))
}

fn evaluate<'a, 'k: 'a>(
    key: &'k str,
    flag: &'a Flag,
    target: &Target<'_>,
    now: Wall,
) -> Result<EvaluationSuccess<'a>, EvaluationFailure<'k>> {
    let Answer { variant, value, reason } = flag.evaluate(target, now).map_err(|missing| {
        let code = "TARGETING_KEY_MISSING";
        EvaluationFailure {
            key: Some(key),
            ..EvaluationFailure::new(StatusCode::BAD_REQUEST, code, missing.to_string())
        }
    })?;
    let reason = match reason {
        Reason::Static => "STATIC",
        Reason::Default => "DEFAULT",
        Reason::TargetingMatch => "TARGETING_MATCH",
        Reason::Split => "SPLIT",
        Reason::Disabled => "DISABLED",
    };
    let metadata = FlagMetadata { version: flag.version, owner: &flag.document.owner };
    Ok(EvaluationSuccess { key, reason, variant: variant.unwrap_or_default(), value, metadata })
}

impl EvaluationFailure<'_> {
    fn new(status: StatusCode, error_code: &'static str, error_details: String) -> Self {
        Self { status, key: None, error_code, error_details }
    }

    fn reply(&self) -> Reply {
        let mut reply = json_reply(self.status, self);
        reply.extensions_mut().insert(ErrorCode(self.error_code));
        reply
    }
}

impl From<BadTarget> for EvaluationFailure<'_> {
    fn from(error: BadTarget) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_CONTEXT", error.to_string())
    }
}

fn json_reply(status: StatusCode, result: &impl Serialize) -> Reply {
    // Serialising strings, numbers and JSON values cannot fail.
    let body = serde_json::to_vec(result).unwrap_or_default();
    reply(status, HeaderValue::from_static(names::JSON), body.into())
}
