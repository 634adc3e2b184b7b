//! The settings of a fallback, and its state. `invoke/fallback/` runs its steps.

use crate::{
    Body, CanonicalPath, body,
    grpc_wire::{self, is_grpc},
    header_value::header_value,
    marks::DEGRADED,
    outcome::{CallKind, grpc_class},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use outrigger_resilience::{Class, Fallback, LastGood, Step, cache::StoreBounds};
use std::{
    fmt,
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
};

/// The steps of a fallback, and when it applies.
#[derive(Clone, Debug, PartialEq)]
pub struct FallbackSettings {
    /// The steps, in the order they are tried.
    pub steps: Vec<Step<String, StaticAnswer>>,
    /// Which statuses of the callee are failures.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// Whether the fallback applies to all methods, not only to safe ones.
    pub all_methods: bool,
    /// The steps and statuses for gRPC calls.
    pub grpc: GrpcFallback,
    /// While this feature flag is on, calls go to the steps at once and the target is not called.
    pub flag: Option<String>,
    /// The size limits of the store of last good responses, over all targets.
    pub bounds: StoreBounds,
    /// The maximum body size of a last good response, in bytes.
    pub body_max: usize,
}

/// The fallback settings for gRPC calls.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GrpcFallback {
    /// The steps, in the order they are tried.
    pub steps: Vec<Step<String, StaticAnswer>>,
    /// Which status codes of the callee are failures.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// The methods without side effects: `package.Service/Method`, or `package.Service/*` for all of a service. Only
    /// these have a last good response, and only these may be repeated after they may have been executed.
    pub safe: Vec<String>,
}

impl GrpcFallback {
    pub(crate) fn is_safe(&self, path: &CanonicalPath) -> bool {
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
    /// Created on first use, so that a reload can adopt the previous store.
    last_good: OnceLock<Arc<LastGood<String, StaticAnswer>>>,
    flags: OnceLock<FlagIsOn>,
}

/// Returns whether the named feature flag is on, without blocking.
type FlagIsOn = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// A fixed response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticAnswer {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
    /// Its trailers.
    pub trailers: HeaderMap,
}

impl StaticAnswer {
    /// A response with this status and nothing else.
    #[must_use]
    pub fn new(status: StatusCode) -> Self {
        let headers = HeaderMap::new();
        let trailers = HeaderMap::new();
        Self { status, headers, body: Bytes::new(), trailers }
    }

    /// A gRPC response with this status and no message.
    #[must_use]
    pub fn grpc_status(code: grpc_wire::Code, message: &str) -> Self {
        let headers = grpc_wire::refusal(code, message).into_parts().0.headers;
        Self { headers, ..Self::new(StatusCode::OK) }
    }

    /// A successful gRPC response with `message`, which is already encoded for its service.
    #[must_use]
    pub fn grpc_message(message: &[u8]) -> Self {
        let (headers, trailers) = grpc_wire::ok_response();
        let body = grpc_wire::framed(message);
        Self { headers, body, trailers, ..Self::new(StatusCode::OK) }
    }

    /// Builds the response, with `how` in `outrigger-degraded`.
    pub(crate) fn to_response(&self, how: &str) -> Response<Body> {
        let mut response = Response::new(if self.trailers.is_empty() {
            body::full(self.body.clone())
        } else {
            body::with_trailers(self.body.clone(), self.trailers.clone())
        });
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        mark(&mut response, how);
        response
    }
}

/// Marks a response as degraded; `how` says where it came from.
pub(crate) fn mark(response: &mut Response<Body>, how: &str) {
    let how = header_value(how).unwrap_or(HeaderValue::from_static("fallback"));
    response.headers_mut().insert(DEGRADED, how);
}

/// The parameter of `outrigger-degraded` that names a feature flag.
const FLAG_PARAMETER: &str = "; flag=";

/// Adds to the mark of a degraded response that `flag` has switched the call off.
pub(crate) fn mark_switched_off(response: &mut Response<Body>, flag: &str) {
    if let Some(how) = response.headers().get(DEGRADED) {
        let how = format!("{}{FLAG_PARAMETER}\"{flag}\"", how.to_str().unwrap_or_default());
        mark(response, &how);
    }
}

/// Whether a response is a substitute that a feature flag has asked for. The mark may be that of another hop, so only its header
/// can tell.
#[must_use]
pub fn is_switched_off(response: &HeaderMap) -> bool {
    let parameter = FLAG_PARAMETER.as_bytes();
    response
        .get(DEGRADED)
        .is_some_and(|how| how.as_bytes().windows(parameter.len()).any(|part| part == parameter))
}

impl CallFallback {
    /// The fallback of the policy `name`.
    #[must_use]
    pub fn new(name: &str, settings: FallbackSettings) -> Arc<Self> {
        let http = Fallback::new(settings.steps.clone(), 0.0);
        let grpc = Fallback::new(settings.grpc.steps.clone(), 0.0);
        let last_good = OnceLock::new();
        let flags = OnceLock::new();
        Arc::new(Self { name: name.to_owned(), settings, http, grpc, last_good, flags })
    }

    /// Sets the function that evaluates the feature flag. It runs for every call, so it must not block. Until it is
    /// set, the flag counts as off.
    pub fn set_flag_source(&self, is_on: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.flags.get_or_init(|| Arc::new(is_on));
    }

    /// The fallback's feature flag, if it is on.
    pub(crate) fn flag_on(&self) -> Option<&str> {
        let flag = self.settings.flag.as_deref()?;
        self.flags.get().is_some_and(|is_on| is_on(flag)).then_some(flag)
    }

    /// The settings.
    #[must_use]
    pub fn settings(&self) -> &FallbackSettings {
        &self.settings
    }

    /// Takes over the last good responses of `old`, if name and settings are the same.
    pub(crate) fn adopt(&self, old: &Self) {
        if self.name == old.name
            && self.settings == old.settings
            && let Some(last_good) = old.last_good.get()
        {
            self.last_good.get_or_init(|| Arc::clone(last_good));
        }
    }

    /// Whether the fallback applies to a call.
    pub(crate) fn covers(
        &self,
        kind: CallKind,
        method: &Method,
        path: &CanonicalPath,
        headers: &HeaderMap,
    ) -> bool {
        let FallbackSettings { steps, grpc, all_methods, .. } = &self.settings;
        match kind {
            CallKind::Http => {
                !steps.is_empty() && (*all_methods || method.is_safe()) && !is_grpc(headers)
            }
            CallKind::Grpc => !grpc.steps.is_empty() && (*all_methods || grpc.is_safe(path)),
        }
    }

    pub(crate) fn last_good(&self) -> &Arc<LastGood<String, StaticAnswer>> {
        self.last_good.get_or_init(|| Arc::new(LastGood::new(self.settings.bounds)))
    }

    pub(crate) fn steps(&self, kind: CallKind) -> &Fallback<String, StaticAnswer> {
        if kind == CallKind::Http { &self.http } else { &self.grpc }
    }

    /// Whether a response counts as a failure that the fallback may replace.
    pub(crate) fn is_failure(&self, kind: CallKind, response: &Response<Body>) -> bool {
        let has =
            |ranges: &[RangeInclusive<u16>], code| ranges.iter().any(|range| range.contains(&code));
        match kind {
            CallKind::Http => has(&self.settings.statuses, response.status().as_u16()),
            CallKind::Grpc => match grpc_class(response) {
                Class::Grpc(code) => has(&self.settings.grpc.statuses, code),
                // The response is not gRPC: most likely it came from a proxy.
                Class::Http(status) => status >= 500,
                _ => false,
            },
        }
    }
}

impl fmt::Debug for CallFallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallFallback").field("name", &self.name).finish_non_exhaustive()
    }
}
