//! [`Balancer`]: replaces its set of endpoints atomically, so that picks never block.

use super::{
    BalanceSettings, ENDPOINTS_MAX, Endpoint, NoEndpoint, Pick, PickConstraints, WEIGHT_MAX,
    choose::Choice,
    member::EndpointState,
    set::{BalanceTotals, EndpointSet, EndpointStatus, Member},
    sticky::sticky_key,
};
use crate::rng::Rng;
use arc_swap::ArcSwap;
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    fmt,
    sync::Arc,
};

/// A load balancer. Clones share their state.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{PickConstraints, BalanceSettings, Balancer, Endpoint, Verdict};
/// use std::time::Duration;
///
/// let balancer = Balancer::new(BalanceSettings::default());
/// let now = Mono(0);
/// balancer.update(["10.0.0.1:80", "10.0.0.2:80"].map(|name| Endpoint::new(name, ())), now);
///
/// let first = balancer.pick(PickConstraints::default(), now, 0x5eed)?;
/// let tried = [first.id()];
/// let failed = first.endpoint().name.clone();
/// first.record(Verdict::Failure, now.plus(Duration::from_millis(3)));
///
/// let second = balancer.pick(PickConstraints { tried: &tried, key: None }, now, 0x5eed)?;
/// assert_ne!(second.endpoint().name, failed);
/// # Ok::<(), outrigger_resilience::NoEndpoint>(())
/// ```
pub struct Balancer<T>(Arc<BalancerInner<T>>);

struct BalancerInner<T> {
    set: ArcSwap<EndpointSet<T>>,
    /// Held by the writer that replaces the set.
    changing: Mutex<()>,
}

impl<T> Balancer<T> {
    /// A balancer without endpoints.
    #[must_use]
    pub fn new(settings: BalanceSettings) -> Self {
        let set = EndpointSet::new(settings, Vec::new(), Arc::default());
        let set = ArcSwap::from_pointee(set);
        Self(Arc::new(BalancerInner { set, changing: Mutex::new(()) }))
    }

    /// Replaces the set. Endpoints with a known name keep their state; of two with the same name the first is used.
    pub fn update(&self, endpoints: impl IntoIterator<Item = Endpoint<T>>, now: Mono) {
        let _changing = self.0.changing.lock();
        let old = self.0.set.load_full();
        // No slow start for the first set: no other endpoint could carry the load meanwhile.
        let slow_start_since = (!old.members.is_empty()).then_some(now);
        let named =
            |member: &Member<T>| (Arc::clone(&member.endpoint.name), Arc::clone(&member.state));
        let mut old_states: HashMap<Arc<str>, Arc<EndpointState>> =
            old.members.iter().map(named).collect();
        let mut names = HashSet::new();
        let mut members = Vec::new();
        for mut endpoint in endpoints.into_iter().take(ENDPOINTS_MAX) {
            if !names.insert(Arc::clone(&endpoint.name)) {
                continue;
            }
            endpoint.weight = endpoint.weight.min(WEIGHT_MAX);
            let state = old_states.remove(&endpoint.name).unwrap_or_else(|| {
                let id = old.shared.next_id();
                Arc::new(EndpointState::new(id, slow_start_since))
            });
            let name_hash = sticky_key(endpoint.name.as_bytes());
            members.push(Member { endpoint: Arc::new(endpoint), name_hash, state });
        }
        let set = EndpointSet::new(old.settings.clone(), members, Arc::clone(&old.shared));
        self.0.set.store(Arc::new(set));
    }

    /// Replaces the settings; the endpoints and their statistics stay.
    pub fn configure(&self, settings: BalanceSettings) {
        let _changing = self.0.changing.lock();
        let old = self.0.set.load_full();
        let members = old.members.iter().map(Member::duplicate).collect();
        self.0.set.store(Arc::new(EndpointSet::new(settings, members, Arc::clone(&old.shared))));
    }

    /// Picks an endpoint for an attempt that begins at `now`, given 64 random bits.
    ///
    /// # Errors
    /// [`NoEndpoint`].
    pub fn pick(
        &self,
        constraints: PickConstraints<'_>,
        now: Mono,
        random: u64,
    ) -> Result<Pick<T>, NoEndpoint> {
        self.pick_where(constraints, now, random, |_| true)
    }

    /// Like [`Self::pick`], among the endpoints that `usable` accepts: for example healthy, connected, breaker closed.
    ///
    /// # Errors
    /// [`NoEndpoint`].
    pub fn pick_where(
        &self,
        constraints: PickConstraints<'_>,
        now: Mono,
        random: u64,
        usable: impl Fn(&T) -> bool,
    ) -> Result<Pick<T>, NoEndpoint> {
        let set = self.0.set.load_full();
        set.evaluate_if_due(now);
        let choice = Choice { set: &set, constraints, now, rng: Rng(random), usable };
        let index = choice.choose()?;
        Ok(Pick::new(set, index, now))
    }

    /// How many endpoints there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.set.load().members.len()
    }

    /// Whether there are no endpoints.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The status of each endpoint at `now`, in the order of the set.
    #[must_use]
    pub fn status(&self, now: Mono) -> Vec<EndpointStatus> {
        let set = self.0.set.load();
        set.members.iter().map(|member| member.status(&set.settings, now)).collect()
    }

    /// The balancer's counters since its creation.
    #[must_use]
    pub fn totals(&self) -> BalanceTotals {
        self.0.set.load().shared.totals()
    }
}

impl<T> Clone for Balancer<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Balancer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = self.0.set.load();
        f.debug_list().entries(set.members.iter().map(|member| &member.endpoint.name)).finish()
    }
}
