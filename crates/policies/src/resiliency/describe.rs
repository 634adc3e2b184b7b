//! Descriptions of caches, fallbacks and fault injection for `policy explain`.

use outrigger_calls::{
    CallerBulkhead, CallerRateLimit, FallbackSettings, FaultSettings, GrpcFallback,
    HttpCacheSettings, LimitKey, StaticAnswer, grpc::GRPC_STATUS,
};
use outrigger_resilience::{
    Abort, CellBulkheadSettings, Concurrency, Fault, FaultRule, Step, cache::Early,
};
use std::{ops::RangeInclusive, time::Duration};

pub(super) fn cache(settings: &HttpCacheSettings) -> String {
    let cache = &settings.cache;
    let mut description = format!(
        "GET responses, as their headers allow (RFC 9111); at most {} entries and {} bytes, {} bytes each",
        cache.bounds.entries_max, cache.bounds.bytes_max, cache.body_max
    );
    let mut add = |text: String| {
        description.push_str("; ");
        description.push_str(&text);
    };
    let unless_zero = |time: Duration| (!time.is_zero()).then_some(time);
    if let Some(time) = unless_zero(cache.fresh_for) {
        add(format!("fresh for {time:?} by default"));
    }

    if let Some(time) = unless_zero(cache.stale_while_revalidate) {
        add(format!("{time:?} longer while refreshed"));
    }
    if let Some(time) = unless_zero(cache.stale_if_error) {
        add(format!("{time:?} longer when the target fails"));
    }

    if cache.early != Early::Off {
        add("refreshed before they expire".to_owned());
    }
    if !settings.key_headers.is_empty() {
        let names: Vec<&str> = settings.key_headers.iter().map(|name| name.as_str()).collect();
        add(format!("keyed by {}", names.join(", ")));
    }

    let condition = if settings.coalesce_any {
        "even if the response is not cacheable"
    } else {
        "if the response is cacheable"
    };
    add(format!("concurrent requests share one call, {condition}"));
    description
}

fn by(by: &LimitKey) -> String {
    let caller = by.caller.then(|| "calling app".to_owned());
    let route = by.route.then(|| "method and path".to_owned());
    let header = by.header.as_ref().map(|name| format!("value of {name}"));
    let parts: Vec<String> = caller.into_iter().chain(route).chain(header).collect();
    parts.join(" and ")
}

pub(super) fn limit(limit: &CallerRateLimit) -> String {
    let CallerRateLimit { quota, algorithm, keys_max, .. } = limit;
    let each = algorithm.describe(*quota);
    format!("{each}, for each {}; up to {keys_max} keys are tracked", by(&limit.by))
}

pub(super) fn caller_bulkhead(bulkhead: &CallerBulkhead) -> String {
    let CellBulkheadSettings { cells, hand, cell, .. } = bulkhead.cells;
    let Concurrency::Fixed(each) = cell.seats else { return String::new() };
    format!(
        "{cells} shards, {hand} of them for each {}; in a shard {each} at once, {} may wait, {:?} at most",
        by(&bulkhead.by),
        cell.queue_max,
        cell.wait_max,
    )
}

pub(super) fn fallback(settings: &FallbackSettings) -> String {
    let mut description = Vec::new();
    if let Some(flag) = &settings.flag {
        description.push(format!("at once while the feature flag {flag} is on, else"));
    }
    let methods = if settings.all_methods { "all methods" } else { "safe methods" };
    if !settings.steps.is_empty() {
        let codes = ranges(&settings.statuses);
        let steps = steps(&settings.steps);
        description.push(format!("after no answer or HTTP {codes}, of {methods}: {steps}"));
    }

    let GrpcFallback { steps: grpc_steps, statuses, safe } = &settings.grpc;
    let methods = if settings.all_methods { "all methods".to_owned() } else { safe.join(", ") };
    if !grpc_steps.is_empty() && !methods.is_empty() {
        let and = if settings.steps.is_empty() { "" } else { "and " };
        let codes = ranges(statuses);
        let steps = steps(grpc_steps);
        description.push(format!("{and}after no answer or gRPC {codes}, of {methods}: {steps}"));
    }
    description.join(" ")
}

fn ranges(statuses: &[RangeInclusive<u16>]) -> String {
    let statuses = statuses.iter().map(|range| {
        if range.start() == range.end() {
            range.start().to_string()
        } else {
            format!("{}-{}", range.start(), range.end())
        }
    });
    let statuses: Vec<String> = statuses.collect();
    statuses.join(",")
}

fn steps(steps: &[Step<String, StaticAnswer>]) -> String {
    let steps = steps.iter().map(|step| match step {
        Step::LastGood { age_max } => format!("the last good answer, {age_max:?} old at most"),
        Step::Alternate { target, time_min } => {
            format!("a call to {target}, if {time_min:?} are left")
        }
        Step::Answer(answer) => match answer.headers.get(GRPC_STATUS) {
            Some(code) => format!("gRPC status {}", code.to_str().unwrap_or_default()),
            None => format!("{} with {} bytes", answer.status.as_u16(), answer.body.len()),
        },
    });
    let steps: Vec<String> = steps.collect();
    steps.join("; else ")
}

pub(super) fn faults(settings: &FaultSettings) -> String {
    let rules: Vec<String> = settings.rules.iter().map(rule).collect();
    let named = settings.rules.first().map(|rule| &rule.headers);
    let named = named.into_iter().flatten().map(|header| match &header.value {
        Some(value) => format!("{}: {value}", header.name),
        None => header.name.clone(),
    });
    let named: Vec<String> = named.collect();
    let whose = if named.is_empty() {
        String::new()
    } else {
        format!(" of calls with {}", named.join(", "))
    };
    format!("{}{whose}; off {:?} after taking effect", rules.join("; "), settings.lasts)
}

fn rule(rule: &FaultRule) -> String {
    let percent = (rule.share * 1e6).round() / 1e4;
    let does = match rule.fault {
        Fault::Delay { least, most } => format!("delayed by {least:?} to {most:?}"),
        Fault::Abort(Abort::Http(status)) => format!("aborted with HTTP {status}"),
        Fault::Abort(Abort::Grpc(code)) => format!("aborted with gRPC {code}"),
        Fault::Abort(Abort::Reset) => "cut off".to_owned(),
        Fault::Drop => "never answered".to_owned(),
        Fault::Corrupt { every } => format!("one bit in about {every} bytes flipped"),
        Fault::Bandwidth { bytes_per_s } => format!("answered at {bytes_per_s} bytes a second"),
    };
    format!("{percent} % {does}")
}
