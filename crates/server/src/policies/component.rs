//! Applies a [`ComponentPolicy`] to the operations of an app's component.

use crate::{
    components::policy::ComponentPolicy, errors::Fault, host::Host,
    telemetry::metrics::policies::Direction,
};
use http::StatusCode;
use outrigger_kernel::Deadline;
use outrigger_resilience::{Attempt, Breaker, Class, GaveUp, Policy, PolicyState};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tonic::Code;

/// Counts the attempts at a change that may have had an effect. The last attempt's error says nothing about the earlier ones.
#[derive(Debug, Default)]
pub struct OpenAttempts(AtomicU32);

impl OpenAttempts {
    /// An attempt begins. If it times out, it stays counted.
    pub fn begin(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// An attempt has ended; it stays counted if it `may_have_effect`.
    pub fn end(&self, may_have_effect: bool) {
        self.0.fetch_sub(u32::from(!may_have_effect), Ordering::Relaxed);
    }

    /// The fault of the whole change, given that of the policy or its last attempt.
    #[must_use]
    pub fn overall(&self, fault: Fault) -> Fault {
        if self.0.load(Ordering::Relaxed) == 0 {
            fault
        } else if fault.http() == StatusCode::CONFLICT {
            fault.into_uncertain_conflict()
        } else {
            fault.with_effect(crate::errors::Effect::Unknown)
        }
    }
}

/// Marks `fault` as retryable later if the policy rejected the operation.
pub fn given_up(fault: Fault, gave_up: &GaveUp) -> Fault {
    match gave_up {
        GaveUp::NotAdmitted { retry_after, .. } => fault
            .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted)
            .retry_after(retry_after.unwrap_or(Duration::from_secs(1))),
        GaveUp::Open(_) => fault,
        _ => fault.with_effect(crate::errors::Effect::Unknown),
    }
}

impl ComponentPolicy {
    /// This policy with a breaker of its own for one `shard`; the other parts stay shared. `None` if there is no breaker, or if an
    /// operator has forced it, which holds for all shards.
    pub fn for_shard(&self, shard: &str, host: &Host) -> Option<Arc<Self>> {
        if self.breaker()?.status(host.world.mono()).forced.is_some() {
            return None;
        }

        let mut shards = self.shards.lock();
        let shard_policy = shards.entry(shard.to_owned()).or_insert_with(|| {
            let breaker = self
                .policy
                .breaker
                .clone()
                .map(|breaker| Breaker::seeded(breaker, host.world.random()));
            let state = self.state.clone().with_shared_breaker(breaker);
            Arc::new(Self { policy: self.policy.clone(), state, ..Self::default() })
        });
        Some(Arc::clone(shard_policy))
    }

    /// Runs attempts under the policy of the component `name`; each is given its deadline.
    pub async fn run<T, E, F>(
        &self,
        host: &Host,
        target: (&'static str, &str),
        deadline: Deadline,
        class: fn(&Result<T, E>) -> Class,
        mut attempt: impl FnMut(Deadline) -> F,
    ) -> Result<Result<T, E>, GaveUp>
    where
        F: Future<Output = Result<T, E>>,
    {
        if self.is_idle() {
            return Ok(attempt(deadline).await);
        }
        let (policy, state) = self.watched(Direction::Outbound, host, target);
        let attempt = |made: Attempt| attempt(made.deadline);
        let world = &*host.world;
        // Boxed, to keep the future small for components without a policy, which are most.
        Box::pin(outrigger_resilience::run(world, policy, &state, deadline, class, attempt)).await
    }

    /// The policy, and its state with the metrics of the component `name`.
    pub fn watched(
        &self,
        direction: Direction,
        host: &Host,
        (kind, name): (&'static str, &str),
    ) -> (&Policy, PolicyState) {
        if self.is_idle() {
            return (&self.policy, self.state.clone());
        }
        let watch = self.watch.get_or_init(|| {
            let names = &host.components.load().resiliencies;
            host.metrics.policy_watch(names, format!("{kind}_{name}"), direction)
        });
        (&self.policy, self.state.clone().watched_by(Arc::clone(watch)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Code, OpenAttempts, StatusCode};
    use crate::components::policy::ComponentPolicy;
    use outrigger_resilience::{BreakerSettings, Forced, Policy};

    #[test]
    fn a_conflict_after_an_attempt_that_timed_out_is_no_refusal() {
        let conflict = crate::errors::malformed("").status(StatusCode::CONFLICT, Code::Aborted);
        let attempts = OpenAttempts::default();
        attempts.begin();
        attempts.end(false);
        assert_eq!(attempts.overall(conflict.clone()), conflict);
        attempts.begin();
        let fault = attempts.overall(conflict);
        assert!(fault.is_uncertain_conflict() && !fault.is_refusal(), "{fault:?}");
    }

    #[test]
    fn a_reload_keeps_a_forced_breaker_open() {
        let with = |max_requests| Policy {
            breaker: Some(BreakerSettings { max_requests, ..BreakerSettings::default() }),
            ..Policy::default()
        };
        let old = ComponentPolicy::new(with(1));
        old.breaker().unwrap().force(Some(Forced::Open), outrigger_kernel::Mono(1));
        let new = ComponentPolicy::new(with(2)).with_state_of(&old);
        assert!(new.breaker().unwrap().peek(outrigger_kernel::Mono(2)).is_err());
    }
}
