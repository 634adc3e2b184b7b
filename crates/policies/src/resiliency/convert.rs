//! Converts single policies, as a resource has them, into the settings of `calls` and `resilience`.

use crate::breaker_condition;
use http::{HeaderMap, HeaderName, StatusCode};
use outrigger_calls::{
    FallbackSettings, GrpcFallback, HttpCacheSettings, LimitKey, StaticAnswer, StickyBy,
    grpc::Code, header_value,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resilience::{BreakerSettings, Step, cache::StoreBounds};
use outrigger_resources::{BreakerPolicy, CachePolicy, FallbackPolicy, KeyBy, LoadBalancerPolicy};

/// Maximum number of last good responses that a fallback keeps.
const LAST_GOOD_MAX: usize = 10_000;

/// The settings of a breaker, with its condition compiled.
pub(super) fn breaker(breaker: &BreakerPolicy) -> Result<BreakerSettings, Failure> {
    let Some((condition, origin)) = breaker.trip.as_ref().zip(breaker.origin.as_ref()) else {
        return Ok(breaker.settings.clone());
    };
    let trip = breaker_condition::compile(condition).map_err(|reason| {
        Failure::new("OUTR-0015", Exit::Usage, "the condition of a circuit breaker cannot be used")
            .at(origin)
            .why(reason)
            .help("it is a CEL condition over requests, totalSuccesses, totalFailures, consecutiveSuccesses and consecutiveFailures")
    })?;
    Ok(BreakerSettings { trip, ..breaker.settings.clone() })
}

/// Parses a header name. Invalid names were already rejected when the file was read.
fn header(name: &str) -> Option<HeaderName> {
    HeaderName::try_from(name).ok()
}

/// What a limit counts separately.
pub(super) fn limit_key(named: &Option<KeyBy>) -> LimitKey {
    let named = named.clone().unwrap_or_default();
    let header = named.header.as_deref().and_then(header);
    LimitKey { caller: named.caller, route: named.route, header }
}

/// What keeps a session at one instance. A header wins over a cookie.
pub(super) fn sticky(balancer: &LoadBalancerPolicy) -> Option<StickyBy> {
    let cookie = balancer.sticky_cookie.clone().map(StickyBy::Cookie);
    balancer.sticky_header.as_deref().and_then(header).map(StickyBy::Header).or(cookie)
}

pub(super) fn http_cache(cache: &CachePolicy) -> HttpCacheSettings {
    HttpCacheSettings {
        cache: cache.settings.clone(),
        key_headers: cache.key_headers.iter().filter_map(|name| header(name)).collect(),
        coalesce_any: cache.coalesce_any,
    }
}

/// The steps of a fallback, in the order in which they are tried.
pub(super) fn fallback(policy: &FallbackPolicy) -> Result<FallbackSettings, http::Error> {
    let last_good = policy.last_good.map(|age_max| Step::LastGood { age_max });
    let target = policy.target.clone();
    let elsewhere = target.map(|target| Step::Alternate { target, time_min: policy.min_time });
    let mut steps: Vec<_> = last_good.into_iter().chain(elsewhere).collect();
    let mut grpc_steps = steps.clone();
    grpc_steps.extend(policy.grpc_answer.as_ref().map(|answer| {
        Step::Answer(match answer.status {
            None => StaticAnswer::grpc_message(&answer.message),
            Some(number) => {
                let code = u8::try_from(number).ok().and_then(Code::from_number);
                StaticAnswer::grpc_status(code.unwrap_or(Code::Unknown), &answer.words)
            }
        })
    }));
    if let Some(answer) = &policy.answer {
        let mut headers = HeaderMap::new();
        for (name, value) in &answer.headers {
            headers.insert(HeaderName::try_from(name)?, header_value(value)?);
        }
        let status = StatusCode::from_u16(answer.status)?;
        let body = answer.body.clone().into();
        steps.push(Step::Answer(StaticAnswer { headers, body, ..StaticAnswer::new(status) }));
    }

    Ok(FallbackSettings {
        grpc: GrpcFallback {
            steps: grpc_steps,
            statuses: policy.grpc_statuses.clone(),
            safe: policy.grpc_safe.clone(),
        },
        flag: policy.flag.clone(),
        steps,
        statuses: policy.statuses.clone(),
        all_methods: policy.all_methods,
        bounds: StoreBounds { entries_max: LAST_GOOD_MAX, bytes_max: policy.max_bytes },
        body_max: policy.max_body,
    })
}
