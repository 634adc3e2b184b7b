//! [`ComponentPolicy`]: the resiliency policy (timeout, retry, circuit breaker) of one component, and its state.

use outrigger_kernel::Mono;
use outrigger_resilience::{Breaker, Policy, PolicyState, Watch};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// The resiliency policy of a component, with its state.
#[derive(Clone, Debug, Default)]
pub struct ComponentPolicy {
    pub(crate) policy: Policy,
    pub(crate) state: PolicyState,
    pub(crate) watch: OnceLock<Arc<dyn Watch>>,
    /// The same policy with a breaker for each shard, by its name.
    pub(crate) shards: Arc<Mutex<BTreeMap<String, Arc<Self>>>>,
}

impl ComponentPolicy {
    /// `policy` with fresh state.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self::seeded(policy, 0)
    }

    /// The same, with a seed for the jitter of its breaker's open times, so that many processes do not probe at once.
    #[must_use]
    pub fn seeded(policy: Policy, seed: u64) -> Self {
        let state = PolicyState::seeded(&policy, seed);
        Self { policy, state, ..Self::default() }
    }

    /// This policy with the state of `old`, which it replaces.
    #[must_use]
    pub fn with_state_of(&self, old: &Self) -> Self {
        let state = old.state.carried_over(&old.policy, &self.policy);
        // A reload does not undo a breaker that an operator has forced.
        let forced = old.breaker().and_then(|breaker| breaker.status(Mono(0)).forced);
        if forced.is_some()
            && let Some(breaker) = state.breaker()
        {
            breaker.force(forced, Mono(0));
        }
        Self { policy: self.policy.clone(), state, ..Self::default() }
    }

    /// The breaker, if there is one.
    pub fn breaker(&self) -> Option<&Breaker> {
        self.state.breaker()
    }

    /// Whether the policy does nothing, so that there is one attempt and no more.
    pub fn is_idle(&self) -> bool {
        self.policy.is_idle()
    }
}
