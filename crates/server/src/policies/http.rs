//! HTTP routes to inspect and override a target's resiliency state: force breakers open or closed, end fault injection,
//! clear the cache. They cover this app's calls only; other apps have their own policies.

use super::messages::{BreakerStatus, BreakersStatus, CacheStatus, FaultsStatus, PolicyStatus};
use crate::{
    Host, calls,
    errors::{Fault, catalogue},
    http::{Exchange, Request, answer::Json},
    metrics::policies::word,
};
use outrigger_calls::{CallPolicy, Target};
use outrigger_kernel::{AppName, Kind, Mono, whole_millis};
use outrigger_resilience::{Breaker, Forced};
use std::sync::Arc;

/// The maximum number of breakers listed.
const BREAKERS_MAX: usize = 100;
/// The operation name under which the target-wide breaker is listed.
const ALL: &str = "*";

crate::routes! {
    /// Returns the state of the policy of an app, an endpoint or a component.
    GetPolicy: Read GET ALPHA1 "policies/{target}" {
        console: Metrics,
        answer: Json<PolicyStatus>,
        handler: get,
    }
    /// Overrides a policy. The verb is `open`, `close`, `auto`, `stop-faults` or `clear-cache`.
    SetPolicy: Admin POST ALPHA1 "policies/{target}/{verb}" {
        console: Write,
        answer: Json<PolicyStatus>,
        handler: apply_verb,
    }
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetPolicy>,
) -> Result<Json<PolicyStatus>, Fault> {
    let [target] = &request.path()?;
    let policy = find(x, target).await?;
    Ok(Json(policy.status(target, x.host.world.mono())))
}

async fn apply_verb(
    x: &Exchange<'_>,
    request: Request<'_, SetPolicy>,
) -> Result<Json<PolicyStatus>, Fault> {
    let [target, verb] = &request.path()?;
    let policy = find(x, target).await?;
    let now = x.host.world.mono();
    let has_part = match &**verb {
        "open" => policy.force(Some(Forced::Open), now),
        "close" => policy.force(Some(Forced::Closed), now),
        "auto" => policy.force(None, now),
        "stop-faults" => {
            let faults = policy.calls().and_then(|calls| calls.options().faults.as_ref());
            if let Some(faults) = faults {
                faults.stop();
            }
            faults.is_some()
        }
        "clear-cache" => {
            let cache = policy.calls().and_then(|calls| calls.options().cache.as_ref());
            if let Some(cache) = cache {
                cache.clear(now);
            }
            cache.is_some()
        }
        other => {
            let message = format!(
                "{other:?} cannot be done to a policy: open, close, auto, stop-faults or clear-cache"
            );
            return Err(Fault::new(&catalogue::POLICY_VERB, message));
        }
    };

    if !has_part {
        let part = match &**verb {
            "stop-faults" => "faults",
            "clear-cache" => "a cache",
            _ => "a circuit breaker",
        };
        let message = format!("the policy of {target:?} does not have {part}");
        return Err(Fault::new(&catalogue::POLICY_NOT_FOUND, message));
    }
    x.host.metrics.troubled.notify_one();
    tracing::info!(%target, %verb, "a policy was changed by an operator");
    Ok(Json(policy.status(target, now)))
}

/// The policy state of a target.
enum TargetPolicy {
    /// The policy of calls to an app or an external service.
    Calls(Arc<CallPolicy>),
    /// The breaker of a component's operations, if it has one.
    Component(Option<Breaker>),
}

/// `target` as the app of `host` calls it. The console and other commands write an app as `namespace/id`.
fn as_called(host: &Host, target: &str) -> String {
    let is_url = target.contains(':');
    let (namespace, id) = match target.split_once('/') {
        Some(parts) if !is_url => parts,
        _ => return target.to_owned(),
    };
    let is_endpoint = host.components.load().endpoint(id).is_some()
        || matches!(host.directory.resolve(id, namespace), Ok(Target::Endpoint(_)));
    if is_endpoint {
        id.to_owned()
    } else {
        AppName::new(namespace, id).address_from(&host.namespace)
    }
}

async fn find(x: &Exchange<'_>, target: &str) -> Result<TargetPolicy, Fault> {
    let target = &as_called(x.host, target);
    let none = |message| Fault::new(&catalogue::POLICY_NOT_FOUND, message);
    let components = x.host.components.load_full();
    if components.calls.known(target).is_none()
        && let Some(policy) = components.outbound(target)
    {
        return Ok(TargetPolicy::Component(policy.breaker().cloned()));
    }

    match calls::policy(x.host, target, x.deadline).await {
        Ok(Some(policy)) => Ok(TargetPolicy::Calls(policy)),
        Ok(None) => Err(none(format!("no policy of this app applies to {target:?}"))),
        Err(error) if matches!(error.kind(), Kind::NotFound | Kind::Invalid) => Err(none(format!(
            "nothing called {target:?} is known here: no app, no HTTP endpoint, and no component that has policies. Check the \
             name; for an app that has yet to come, name it under targets.apps of a resiliency resource"
        ))),
        // The lookup of the app failed.
        Err(error) => Err(calls::fault(target, &error)),
    }
}

impl TargetPolicy {
    fn calls(&self) -> Option<&CallPolicy> {
        match self {
            Self::Calls(policy) => Some(policy),
            Self::Component(_) => None,
        }
    }

    /// Forces the breakers. Returns whether there is one.
    fn force(&self, forced: Option<Forced>, now: Mono) -> bool {
        match self {
            Self::Calls(policy) => policy.force(forced, now),
            Self::Component(Some(breaker)) => {
                breaker.force(forced, now);
                true
            }
            Self::Component(None) => false,
        }
    }

    fn status(&self, target: &str, now: Mono) -> PolicyStatus {
        let common = match self {
            Self::Calls(policy) => policy.target_breaker(),
            Self::Component(breaker) => breaker.as_ref(),
        };
        let breakers = common.map(|common| {
            let by_operation = self.calls().and_then(CallPolicy::breakers);
            let mut all = vec![(Box::from(ALL), common.clone())];
            all.extend(by_operation.iter().flat_map(|breakers| breakers.all()));
            all.truncate(BREAKERS_MAX);

            let forced = match common.status(now).forced {
                None => "auto",
                Some(Forced::Open) => "open",
                Some(Forced::Closed) => "closed",
                Some(Forced::Disabled) => "disabled",
            };
            let operations =
                all.iter().map(|(operation, breaker)| breaker_status(operation, breaker, now));
            BreakersStatus { forced: forced.to_owned(), operations: operations.collect() }
        });

        let faults = self.calls().and_then(|calls| calls.options().faults.as_ref()).map(|faults| {
            let done = faults.totals();
            FaultsStatus {
                seconds_left: faults.left(now).unwrap_or_default().as_secs(),
                active: faults.left(now).is_some(),
                delayed: done.delayed,
                aborted: done.aborted,
                dropped: done.dropped,
                corrupted: done.corrupted,
                slowed: done.paced,
            }
        });

        let cache = self.calls().and_then(|calls| calls.options().cache.as_ref());
        let cache = cache.map(|cache| CacheStatus { addresses: cache.len() });
        PolicyStatus { target: target.to_owned(), breakers, faults, cache }
    }
}

fn breaker_status(operation: &str, breaker: &Breaker, now: Mono) -> BreakerStatus {
    let status = breaker.status(now);
    BreakerStatus {
        operation: operation.to_owned(),
        phase: word(status.phase).to_owned(),
        opened: status.opened,
        wait_ms: whole_millis(status.wait),
    }
}
