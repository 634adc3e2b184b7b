//! Outages that the app's own traffic shows: callees that do not answer, and open circuit breakers. Nothing is probed.

use crate::{host::Host, outages::Kind};
use http::Response;
use outrigger_calls::{Body, CallError, CallPolicy, Phase as Stage};
use outrigger_kernel::{AppName, Deadline, Kind as Problem, within};
use outrigger_resilience::{Breaker, Forced, Phase};
use std::{collections::BTreeMap, time::Duration};

/// How many calls in a row must time out, break or get a fallback: one slow path is no outage.
const FAILURES_MAX: u32 = 3;
/// How long a callee stays listed after its last failed call, and a breaker while it is half-open.
const LISTED_FOR: Duration = Duration::from_secs(5 * 60);
/// The shortest pause between two looks at the breakers.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest name of a callee that is listed, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// Records the result of a call to `callee` under `policy`.
pub(crate) fn called(
    host: &Host,
    callee: (&str, &str),
    policy: Option<&CallPolicy>,
    result: &Result<Response<Body>, CallError>,
) {
    let outages = host.outages();
    let has_substitutes = policy.is_some_and(CallPolicy::answers_without_target);
    if result.is_ok() && !has_substitutes && !outages.has_trouble() {
        return;
    }
    if policy.is_some_and(|policy| policy.target_breaker().is_some()) {
        host.metrics.troubled.notify_one();
    }

    let response = match result {
        Ok(response) => response,
        Err(error) => return not_reached(host, callee, error),
    };
    let header = |name| {
        if !has_substitutes {
            return None;
        }
        response.headers().get_all(name).into_iter().next_back()?.to_str().ok()
    };

    match (header("outrigger-degraded"), header("cache-status")) {
        // A feature flag has switched the calls off.
        (Some(how), _) if how.contains("flag=") => {}
        (Some(how), _) => {
            failed(host, callee, FAILURES_MAX, format!("calls get a substitute ({how})"))
        }
        (None, Some(status)) if !status.contains("fwd=") => {}
        _ => outages.works(&*host.world, (&host.app_id, Kind::Callee, &name(host, callee))),
    }
}

/// Records a call that got no response, if `error` shows that `callee` is the cause.
pub(crate) fn not_reached(host: &Host, callee: (&str, &str), error: &CallError) {
    let threshold = match error.root() {
        CallError::NotFound { .. }
        | CallError::Away { .. }
        | CallError::Unresolved { .. }
        | CallError::Connect { .. }
        | CallError::Tls { .. }
        | CallError::Unhealthy { .. }
        | CallError::Relayed { kind: Problem::Unavailable, .. } => 1,
        CallError::Broken { .. }
        | CallError::Timeout { waiting_for: Stage::Connection | Stage::Answer, .. }
        | CallError::Relayed { kind: Problem::Timeout | Problem::Internal, .. } => FAILURES_MAX,
        _ => return,
    };
    failed(host, callee, threshold, error.root().to_string());
}

fn failed(host: &Host, callee: (&str, &str), threshold: u32, cause: String) {
    let world = &*host.world;
    let name = name(host, callee);
    if name.len() <= NAME_BYTES_MAX {
        let key = (&*host.app_id, Kind::Callee, &*name);
        host.outages().failed(world, key, world.mono(), threshold, cause);
        host.metrics.troubled.notify_one();
    }
}

/// The address of a callee, which is given as id and namespace.
fn name(host: &Host, (id, namespace): (&str, &str)) -> String {
    if namespace.is_empty() {
        id.to_owned()
    } else {
        AppName::new(namespace, id).address_from(&host.namespace)
    }
}

/// Follows the breakers of `host`, and forgets what is no longer called, until the future is dropped.
pub(super) async fn follow(host: &Host) {
    let outages = host.outages();
    let world = &*host.world;
    let app_id = &*host.app_id;
    loop {
        let open = open_breakers(host);
        let now = world.mono();
        outages.forget(world, app_id, |outage| {
            !outage.kind.is_probed() && now.since(outage.failed_at) >= LISTED_FOR
        });
        let troubles = outages.troubles(app_id);
        for outage in troubles.iter().filter(|outage| outage.kind == Kind::Breaker) {
            if !open.contains_key(&outage.name) {
                outages.works(world, (app_id, Kind::Breaker, &outage.name));
            }
        }

        for (name, cause) in open {
            let Some(cause) = cause else { continue };
            let callee =
                troubles.iter().find(|outage| outage.kind != Kind::Breaker && outage.name == name);
            let cause = callee.map_or(cause.clone(), |outage| format!("{cause}; {}", outage.cause));
            outages.failed(world, (app_id, Kind::Breaker, &name), now, 1, cause);
        }
        world.sleep(PAUSE).await;

        let troubled = host.metrics.troubled.notified();
        if outages.troubles(app_id).iter().any(|outage| !outage.kind.is_probed()) {
            let _ = within(world, Deadline::after(world, LISTED_FOR / 10), troubled).await;
        } else {
            troubled.await;
        }
    }
}

/// The targets that have a breaker which is not closed, each with the reason; `None` if they are only half-open.
fn open_breakers(host: &Host) -> BTreeMap<String, Option<String>> {
    let components = host.components.load_full();
    let now = host.world.mono();
    let mut open = BTreeMap::<_, Option<String>>::new();
    let mut look = |target: &str, calls: &str, breaker: &Breaker| {
        let status = breaker.status(now);
        let why = match status.forced {
            Some(Forced::Open) => Some("an operator holds it open".to_owned()),
            None if status.phase == Phase::Open => Some(format!("too many {calls} have failed")),
            None if status.phase == Phase::HalfOpen => None,
            _ => return,
        };
        let reason = open.entry(target.to_owned()).or_default();
        *reason = reason.take().or(why);
    };

    let of_calls = components.calls.all();
    for (target, policy) in &of_calls {
        if let Some(breaker) = policy.target_breaker() {
            look(target, "calls", breaker);
        }
        for (_, breaker) in policy.breakers().iter().flat_map(|breakers| breakers.all()) {
            look(target, "calls of one operation", &breaker);
        }
    }

    for (name, policy) in components.outbound_policies() {
        if let Some(breaker) = policy.breaker() {
            look(name, "operations", breaker);
        }
    }
    open
}
