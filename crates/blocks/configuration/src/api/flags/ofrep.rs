//! Flag evaluation by the OpenFeature Remote Evaluation Protocol (OFREP), which OpenFeature SDKs of all languages speak.
//!
//! Evaluation is local and reads nothing; see `crate::flags`. Errors have the protocol's own shape, which
//! its clients read: `errorCode`, `errorDetails`, and the flag's `key` where there is one.

use super::operation::find;
use crate::flags::{Answer, BadTarget, EvaluationError, Flag, FlagSet, Reason, Target};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use outrigger_command::{client::ApiResponse, failure::Failure};
use outrigger_kernel::Wall;
use outrigger_resilience::sticky_key;
use outrigger_resources::json::Json;
use outrigger_server::{
    errors::Fault,
    http::{
        ErrorCode, Exchange, Operation, Reply, Request,
        answer::{self, Decode},
        empty,
        openapi::Responses,
        reply, set_header,
    },
    names, routes,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Largest request body, in bytes. Every condition of every flag may read the whole context.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

routes! {
    /// Evaluates a flag for a target, by the OpenFeature Remote Evaluation Protocol.
    EvaluateFlag: Read POST ["ofrep"] "v1/evaluate/flags/{flag}" {
        api: "flags",
        json: EvaluationRequest,
        answer: OneEvaluated,
        handler: evaluate_one,
    }
    /// Evaluates all flags for a target, by the OpenFeature Remote Evaluation Protocol. The response has an `ETag`; with
    /// that in `If-None-Match`, the status is 304 while the results are the same.
    EvaluateFlags: Read POST ["ofrep"] "v1/evaluate/flags" {
        api: "flags",
        json: EvaluationRequest,
        answer: AllEvaluated,
        handler: evaluate_all,
    }
}

/// Whom flags are evaluated for.
#[derive(Debug, Serialize, JsonSchema)]
pub struct EvaluationRequest {
    /// The attributes of the target. Its `targetingKey`, a string, decides its place in splits and roll-outs.
    pub context: Option<BTreeMap<String, Json>>,
}

/// The response for one flag. It is already written, since the result borrows from the flag.
#[derive(Debug)]
pub struct OneEvaluated(Reply);

impl answer::Answer for OneEvaluated {
    fn into_reply(self) -> Result<Reply, Fault> {
        Ok(self.0)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<EvaluationSuccess<'_>>(200);
        for status in [400, 404, 500] {
            responses.json::<EvaluationFailure<'_>>(status);
        }
    }
}

/// A command only prints the result.
impl Decode for OneEvaluated {
    type Value = Json;

    fn decode(response: ApiResponse, what: &str) -> Result<Json, Failure> {
        answer::Json::<Json>::decode(response, what)
    }
}

/// The response for all flags. It is already written, since its `ETag` is a hash of its body.
#[derive(Debug)]
pub struct AllEvaluated(Reply);

impl answer::Answer for AllEvaluated {
    fn into_reply(self) -> Result<Reply, Fault> {
        Ok(self.0)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<BulkEvaluation<'_>>(200);
        responses.empty(304);
        for status in [400, 500] {
            responses.json::<EvaluationFailure<'_>>(status);
        }
    }
}

/// The results of all flags for one target.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FlagEvaluations")]
struct BulkEvaluation<'a> {
    /// One result for each flag.
    flags: Vec<Evaluated<'a>>,
}

/// The result of evaluating a flag for one target.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "FlagEvaluation")]
enum Evaluated<'a> {
    Success(EvaluationSuccess<'a>),
    Failure(EvaluationFailure<'a>),
}

/// What a flag serves to a target.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FlagEvaluationSuccess")]
struct EvaluationSuccess<'a> {
    /// The name of the flag.
    key: &'a str,
    /// `STATIC`, `DEFAULT`, `TARGETING_MATCH`, `SPLIT` or `DISABLED`.
    reason: &'static str,
    /// Always present, as some clients require it. Empty if the app's own default applies; then there is no value
    /// either.
    variant: &'a str,
    /// The value of the variant.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a Json>,
    /// More about the flag.
    metadata: FlagMetadata<'a>,
}

/// More about a flag that was evaluated.
#[derive(Serialize, JsonSchema)]
struct FlagMetadata<'a> {
    /// Its version.
    version: u64,
    /// Who is responsible for it.
    #[serde(skip_serializing_if = "str::is_empty")]
    owner: &'a str,
}

/// Why a flag could not be evaluated.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "FlagEvaluationFailure")]
struct EvaluationFailure<'a> {
    #[serde(skip)]
    status: StatusCode,
    /// The name of the flag, if the failure concerns one.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    /// `PARSE_ERROR`, `INVALID_CONTEXT`, `TARGETING_KEY_MISSING`, `FLAG_NOT_FOUND` or `GENERAL`.
    error_code: &'static str,
    /// The failure in words.
    error_details: String,
}

async fn evaluate_one(
    x: &Exchange<'_>,
    request: Request<'_, EvaluateFlag>,
) -> Result<OneEvaluated, Fault> {
    let [key] = &request.path()?;
    let result = async {
        let context = context(request).await?;
        let target = Target::new(&context).map_err(EvaluationFailure::from)?;
        let flags = flags(x).await?;
        let flag = flags.get(key).ok_or_else(|| {
            let details = format!("there is no flag {key:?}");
            EvaluationFailure::new(StatusCode::NOT_FOUND, "FLAG_NOT_FOUND", details)
        })?;
        let evaluated = evaluate(key, flag, &target, x.host.world.wall())?;
        super::operation::note_served(x.host, x.trace, key, evaluated.variant);
        Ok(json_reply(StatusCode::OK, &evaluated))
    };
    Ok(OneEvaluated(result.await.unwrap_or_else(|failure: EvaluationFailure<'_>| {
        EvaluationFailure { key: Some(key), ..failure }.reply()
    })))
}

async fn evaluate_all(
    x: &Exchange<'_>,
    request: Request<'_, EvaluateFlags>,
) -> Result<AllEvaluated, Fault> {
    let result = async {
        let context = context(request).await?;
        let target = Target::new(&context).map_err(EvaluationFailure::from)?;
        let flags = flags(x).await?;
        let now = x.host.world.wall();
        let evaluated = flags.iter().map(|(key, flag)| {
            evaluate(key, flag, &target, now).map_or_else(Evaluated::Failure, Evaluated::Success)
        });
        Ok(serde_json::to_vec(&BulkEvaluation { flags: evaluated.collect() }).unwrap_or_default())
    };
    let body: Bytes = match result.await {
        Ok(body) => body.into(),
        Err(failure) => return Ok(AllEvaluated(EvaluationFailure::reply(&failure))),
    };

    // The ETag is a hash of the response, which may change with time as well as with a flag.
    let tag = format!("\"{:016x}\"", sticky_key(&body));
    let etag = x.parts.headers.get_all(header::IF_NONE_MATCH);
    let etag = etag.iter().filter_map(|value| value.to_str().ok());
    let is_known = etag.flat_map(|tags| tags.split(',')).any(|etag| {
        let etag = etag.trim();
        etag == "*" || etag.strip_prefix("W/").unwrap_or(etag) == tag
    });
    let mut reply = if is_known {
        let mut reply = empty();
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
        reply
    } else {
        reply(StatusCode::OK, HeaderValue::from_static(names::JSON), body)
    };
    set_header(&mut reply, header::ETAG, &tag);
    Ok(AllEvaluated(reply))
}

/// The evaluation context of the request; null if it has none.
async fn context(
    request: Request<'_, impl Operation>,
) -> Result<Value, EvaluationFailure<'static>> {
    let parse_error =
        |details| EvaluationFailure::new(StatusCode::BAD_REQUEST, "PARSE_ERROR", details);
    let body = request.bytes_at_most(REQUEST_BYTES_MAX).await;
    let body = body.map_err(|fault| parse_error(fault.message().to_owned()))?;
    if body.is_empty() {
        return Ok(Value::Null);
    }
    match serde_json::from_slice(body) {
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
    let Answer { variant, value, reason } = flag.resolve(target, now).map_err(|error| {
        let code = match error {
            EvaluationError::TargetingKeyMissing(_) => "TARGETING_KEY_MISSING",
            EvaluationError::Undecided(_) => "GENERAL",
        };
        EvaluationFailure {
            key: Some(key),
            ..EvaluationFailure::new(StatusCode::BAD_REQUEST, code, error.to_string())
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
