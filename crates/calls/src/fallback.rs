//! Fallback for calls that have failed after all attempts: the last good answer, another target, or a constant.
//!
//! ```text
//!   call --- good ----------------------------------------------> its answer (kept, if there is that step)
//!        --- refused by the callee (access rules, 4xx) ---------> the refusal, as it is
//!        --- failed (none, or 5xx) --> step --> step --> ... --> an answer, marked; else the failure, as it is
//! ```
//!
//! It stands outside everything else: after the cache has had its say, and after all attempts, so that it hides nothing
//! from retry, breaker or statistics. Every answer that is not the target's own says so in `outrigger-degraded`.
//!
//! Where it names a feature flag, the call is not made while that is on, and counts as failed: the kill switch of a dependency.
//!
//! gRPC goes the same way, with steps of its own ([`GrpcFallback`]), because it differs in three things: nothing in a call says
//! that it changes nothing, its statuses are others, and an answer of one kind is none of the other.
//!
//! The invariant: what the callee refused stays refused, and a call that may not be repeated goes nowhere else once it
//! may have been carried out.

mod last_good;
mod replayable;

use crate::{
    Body, CallError, CallPolicy, CanonicalPath, HeaderEdits, Invocation, Invoker, Target, body,
    grpc,
    invoke::{
        CallKind, NEVER, check_access, grpc_class, is_grpc, named_deadline, rewrite_timeout_headers,
    },
    response_cache::DEGRADED,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use last_good::LastGoodKey;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resilience::{
    Class, Degraded, Fallback, FallbackPosition, LastGood, Step, cache::StoreBounds, reason,
};
use replayable::ReplayableBody;
use std::{
    fmt,
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The steps of a fallback, and when it is taken.
#[derive(Clone, Debug, PartialEq)]
pub struct FallbackSettings {
    /// The steps, in the order they are tried in.
    pub steps: Vec<Step<String, StaticAnswer>>,
    /// Which statuses of the callee are failures.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// Whether calls of every method are answered from it, not only those of safe ones.
    pub all_methods: bool,
    /// What holds for calls of gRPC in place of steps and statuses.
    pub grpc: GrpcFallback,
    /// While this feature flag is on, calls are answered from the steps at once and their target is not asked.
    pub flag: Option<String>,
    /// What the last good answers may take up, over all targets.
    pub bounds: StoreBounds,
    /// How long one of them may be.
    pub body_max: usize,
}

/// What differs for calls of gRPC.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GrpcFallback {
    /// The steps, in the order they are tried in.
    pub steps: Vec<Step<String, StaticAnswer>>,
    /// Which status codes of the callee are failures.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// The methods that change nothing: `package.Service/Method`, or `package.Service/*` for all of a service. Only these have
    /// a last good answer, and only these may be repeated though they may have been carried out.
    pub safe: Vec<String>,
}

impl GrpcFallback {
    fn is_safe(&self, path: &CanonicalPath) -> bool {
        let path = path.as_str().trim_start_matches('/');
        self.safe.iter().any(|method| match method.strip_suffix('*') {
            Some(service) => path.starts_with(service),
            None => path == method,
        })
    }
}

/// The fallback of one policy, for all targets that name it.
pub struct CallFallback {
    name: String,
    settings: FallbackSettings,
    http: Fallback<String, StaticAnswer>,
    grpc: Fallback<String, StaticAnswer>,
    /// Made when first used, so that a reload can put what there was in its place.
    last_good: OnceLock<Arc<LastGood<String, StaticAnswer>>>,
    flags: OnceLock<FlagIsOn>,
}

/// Says at once whether the feature flag of a name is on.
type FlagIsOn = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Another target, and how it is called.
#[derive(Debug)]
pub struct Alternate<'a> {
    /// The target.
    pub target: Target,
    /// Its own policy.
    pub policy: Option<Arc<CallPolicy>>,
    /// How headers change on the way there.
    pub edits: HeaderEdits<'a>,
}

/// Where the targets of fallbacks are found by name.
pub trait Alternates: fmt::Debug + Send + Sync {
    /// The one called `name`, which may have to be looked for until `deadline`.
    ///
    /// # Errors
    /// When there is none that could be called.
    fn find<'f>(
        &'f self,
        name: &'f str,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>>;
}

/// An answer that is always the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticAnswer {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
    /// What comes behind the body.
    pub trailers: HeaderMap,
}

impl StaticAnswer {
    /// One with this status and nothing else.
    #[must_use]
    pub fn new(status: StatusCode) -> Self {
        let (headers, trailers) = (HeaderMap::new(), HeaderMap::new());
        Self { status, headers, body: Bytes::new(), trailers }
    }

    /// One of gRPC that has no message.
    #[must_use]
    pub fn grpc_status(code: grpc::Code, message: &str) -> Self {
        let headers = grpc::refusal(code, message).into_parts().0.headers;
        Self { headers, ..Self::new(StatusCode::OK) }
    }

    /// One of gRPC that went well and has this message, encoded as its service says.
    #[must_use]
    pub fn grpc_message(message: &[u8]) -> Self {
        let (headers, trailers) = grpc::ok_response();
        let body = grpc::framed(message);
        Self { headers, body, trailers, ..Self::new(StatusCode::OK) }
    }

    /// A copy of it that says how it came about.
    fn given(&self, how: &str) -> Response<Body> {
        let mut given = Response::new(match self.trailers.is_empty() {
            true => body::full(self.body.clone()),
            false => body::with_trailers(self.body.clone(), self.trailers.clone()),
        });
        *given.status_mut() = self.status;
        *given.headers_mut() = self.headers.clone();
        mark(&mut given, how);
        given
    }
}

/// Says of an answer that it is not the target's own, and how it came about.
fn mark(answer: &mut Response<Body>, how: &str) {
    let how = HeaderValue::try_from(how).unwrap_or(HeaderValue::from_static("fallback"));
    answer.headers_mut().insert(DEGRADED, how);
}

impl CallFallback {
    /// For the policy called `name`.
    #[must_use]
    pub fn new(name: &str, settings: FallbackSettings) -> Arc<Self> {
        let http = Fallback::new(settings.steps.clone(), 0.0);
        let grpc = Fallback::new(settings.grpc.steps.clone(), 0.0);
        let (last_good, flags) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self { name: name.to_owned(), settings, http, grpc, last_good, flags })
    }

    /// Says how to find out whether its flag is on. That is asked with every call, so it must not wait for anything. Until then
    /// the flag counts as off.
    pub fn ask_flags_of(&self, is_on: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.flags.get_or_init(|| Arc::new(is_on));
    }

    /// The flag because of which its target is not asked at the moment.
    fn flag_on(&self) -> Option<&str> {
        let flag = self.settings.flag.as_deref()?;
        self.flags.get().is_some_and(|is_on| is_on(flag)).then_some(flag)
    }

    /// Its steps, and when it is taken.
    #[must_use]
    pub fn settings(&self) -> &FallbackSettings {
        &self.settings
    }

    /// Takes over what `old` knows, if it is the same fallback.
    pub(crate) fn adopt(&self, old: &Self) {
        if self.name == old.name
            && self.settings == old.settings
            && let Some(last_good) = old.last_good.get()
        {
            self.last_good.get_or_init(|| Arc::clone(last_good));
        }
    }

    /// Whether it has anything for calls like this.
    pub(crate) fn covers(&self, kind: CallKind, call: &Invocation<'_>) -> bool {
        let FallbackSettings { steps, grpc, all_methods, .. } = &self.settings;
        match kind {
            CallKind::Http => {
                !steps.is_empty()
                    && (*all_methods || call.method.is_safe())
                    && !is_grpc(&call.headers)
            }
            CallKind::Grpc => !grpc.steps.is_empty() && (*all_methods || grpc.is_safe(call.path)),
        }
    }

    fn last_good(&self) -> &Arc<LastGood<String, StaticAnswer>> {
        self.last_good.get_or_init(|| Arc::new(LastGood::new(self.settings.bounds)))
    }

    fn steps(&self, kind: CallKind) -> &Fallback<String, StaticAnswer> {
        if kind == CallKind::Http { &self.http } else { &self.grpc }
    }

    /// Whether an answer is a failure, in whose place another one may be given.
    fn is_failure(&self, kind: CallKind, answer: &Response<Body>) -> bool {
        let has = |ranges: &[RangeInclusive<u16>], code| ranges.iter().any(|r| r.contains(&code));
        match kind {
            CallKind::Http => has(&self.settings.statuses, answer.status().as_u16()),
            CallKind::Grpc => match grpc_class(answer) {
                Class::Grpc(code) => has(&self.settings.grpc.statuses, code),
                // What has answered does not speak gRPC: something on the way, most likely.
                Class::Http(status) => status >= 500,
                _ => false,
            },
        }
    }
}

/// A call that has failed, and what is known of it.
struct Failed<'a> {
    ended: Result<Response<Body>, CallError>,
    deadline: Deadline,
    asked: Option<LastGoodKey>,
    /// The call without its body, and that: for another target.
    again: Option<(Invocation<'a>, ReplayableBody)>,
}

/// Why a call is not made while `flag` is on.
fn switched_off(
    policy: &CallPolicy,
    call: &Invocation<'_>,
    flag: &str,
) -> Result<CallError, CallError> {
    // A caller that may not call gets nothing that others were given.
    check_access(call)?;
    policy.report_decision(reason::FALLBACK_FLAGGED);
    Ok(CallError::SwitchedOff { target: call.target.id().to_owned(), flag: flag.to_owned() })
}

impl Invoker {
    /// Makes a call, and takes the steps of its fallback where it failed.
    pub(crate) async fn with_fallback(
        &self,
        policy: &CallPolicy,
        fallback: &CallFallback,
        kind: CallKind,
        mut call: Invocation<'_>,
    ) -> Result<Response<Body>, CallError> {
        let (world, is_http) = (self.world(), kind == CallKind::Http);
        // Read once, here: what is left of it when another target is asked is less. What gRPC says of it was read before.
        if is_http && let Some(named) = named_deadline(&call.headers, world.mono()) {
            call.timeouts = call.timeouts.answer_by(named);
        }
        let deadline = call.timeouts.ends(world).unwrap_or(NEVER);
        let is_safe = match kind {
            CallKind::Http => call.method == Method::GET,
            CallKind::Grpc => fallback.settings.grpc.is_safe(call.path),
        };
        let steps = fallback.steps(kind).steps();
        let keeps_last_good =
            is_safe && steps.iter().any(|step| matches!(step, Step::LastGood { .. }));
        let goes_elsewhere = steps.iter().any(|step| matches!(step, Step::Alternate { .. }));
        let body = if goes_elsewhere || (keeps_last_good && !is_http) {
            ReplayableBody::of(&mut call.body)
        } else {
            None
        };
        let message = body.clone().filter(|_| !is_http);
        let asked = (keeps_last_good && (is_http || message.is_some()))
            .then(|| LastGoodKey::of(&call, message));
        let again = body
            .filter(|_| goes_elsewhere && call.alternates.is_some())
            .map(|body| (copied(&call, body::empty()), body));
        let is_repeatable = is_safe || policy.context(&call, world.mono()).idempotency.repeatable();
        let flag = fallback.flag_on();
        let ended = match flag {
            None => self.call_target(kind, call).await,
            Some(flag) => Err(switched_off(policy, &call, flag)?),
        };
        let failed = match &ended {
            Ok(answer) => fallback.is_failure(kind, answer),
            Err(error) => error.is_failure(),
        };
        if !failed {
            return Ok(last_good::keep(fallback, asked, ended?, world));
        }
        let may_go = is_repeatable || ended.as_ref().is_err_and(CallError::nothing_sent);
        let again = again.filter(|_| may_go);
        let failed = Failed { ended, deadline, asked, again };
        let mut answer = self.take_steps(policy, fallback, kind, failed).await?;
        if let Some((flag, how)) = flag.zip(answer.headers().get(DEGRADED)) {
            let how = format!("{}; flag=\"{flag}\"", how.to_str().unwrap_or_default());
            mark(&mut answer, &how);
        }
        Ok(answer)
    }

    /// What a call that has failed is answered with.
    async fn take_steps(
        &self,
        policy: &CallPolicy,
        fallback: &CallFallback,
        kind: CallKind,
        failed: Failed<'_>,
    ) -> Result<Response<Body>, CallError> {
        let Failed { ended, deadline, asked, again } = failed;
        let world = self.world();
        let last_answer = match asked {
            Some(asked) => asked.last_good(fallback, deadline, world).await,
            None => None,
        };
        let mut at = FallbackPosition::default();
        loop {
            let given_at = last_answer.as_ref().map(|(at, _)| *at);
            match fallback.steps(kind).next(&mut at, world.mono(), deadline, given_at) {
                None => {
                    policy.report_decision(reason::FALLBACK_EXHAUSTED);
                    return ended;
                }
                Some(Degraded::LastGood(age)) => {
                    let Some((_, answer)) = &last_answer else { continue };
                    policy.report_decision(reason::FALLBACK_LAST_GOOD);
                    return Ok(aged(answer, age));
                }
                Some(Degraded::Answer(answer)) => {
                    policy.report_decision(reason::FALLBACK_ANSWER);
                    return Ok(answer.given("static"));
                }
                Some(Degraded::Alternate(name)) => {
                    let again = again.as_ref();
                    let again = again.and_then(|(call, body)| Some(copied(call, body.replay()?)));
                    let Some(call) = again else { continue };
                    let answer = self.ask_alternate(call, name, deadline, kind).await;
                    // Its failure is no better an answer than the first one.
                    let answer = answer.filter(|answer| !fallback.is_failure(kind, answer));
                    let Some(mut answer) = answer else { continue };
                    let name = name.replace(['"', '\\'], "");
                    mark(&mut answer, &format!("alternate; target=\"{name}\""));
                    policy.report_decision(reason::FALLBACK_ALTERNATE);
                    return Ok(answer);
                }
            }
        }
    }

    /// Makes a call once more, to the target called `name`.
    async fn ask_alternate(
        &self,
        mut call: Invocation<'_>,
        name: &str,
        deadline: Deadline,
        kind: CallKind,
    ) -> Option<Response<Body>> {
        let alternate = call.alternates?.find(name, deadline).await.ok()?;
        rewrite_timeout_headers(&mut call.headers, deadline, self.world().mono());
        let call = Invocation {
            target: &alternate.target,
            edits: alternate.edits,
            policy: alternate.policy.as_deref(),
            reconnect: None,
            timeouts: call.timeouts.answer_by(deadline),
            alternates: None,
            ..call
        };
        Box::pin(self.call_target(kind, call)).await.ok()
    }
}

/// The same call with another body, before its headers are edited.
fn copied<'a>(call: &Invocation<'a>, body: Body) -> Invocation<'a> {
    let (method, headers) = (call.method.clone(), call.headers.clone());
    Invocation { method, headers, edits: HeaderEdits::default(), body, ..*call }
}

/// The last good answer, this old.
fn aged(answer: &StaticAnswer, age: Duration) -> Response<Body> {
    let mut given = answer.given(&format!("last-good; age={}", age.as_secs()));
    given.headers_mut().insert(header::AGE, HeaderValue::from(age.as_secs()));
    given
}

impl fmt::Debug for CallFallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallFallback").field("name", &self.name).finish_non_exhaustive()
    }
}
