//! Chooses the resiliency policy of a service invocation by its target.
//!
//! A resource names some targets; all others get the default, each with its own breakers, budgets and limits. Their number
//! is up to the apps, so the least recently used are evicted.

use outrigger_calls::{CallFallback, CallPolicy, Target};
use outrigger_kernel::{AppName, namespace_or_default};
use outrigger_resilience::{Backoff, Matching, Retry};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, LazyLock},
    time::Duration,
};

/// The maximum number of derived policies; beyond it, the least recently used is evicted.
const DERIVED_MAX: usize = 1_000;

/// The policies of calls, by target id.
#[derive(Clone, Debug, Default)]
pub struct CallPolicies {
    reconnect: Option<Arc<Retry>>,
    named: BTreeMap<String, Arc<CallPolicy>>,
    default: Option<Arc<CallPolicy>>,
    derived: Arc<Mutex<DerivedPolicies>>,
}

/// A copy of a policy with its own state, made when its target was first called.
#[derive(Clone, Debug)]
struct DerivedPolicy {
    policy: Arc<CallPolicy>,
    /// The target whose policy it is derived from; `None` for the default.
    source: Option<String>,
    /// The value of `DerivedPolicies::uses` at its last use.
    last_use: u64,
}

/// The derived policies, by target.
#[derive(Debug, Default)]
struct DerivedPolicies {
    by_target: BTreeMap<String, DerivedPolicy>,
    uses: u64,
}

impl DerivedPolicies {
    fn find(&mut self, target: &str) -> Option<Arc<CallPolicy>> {
        self.uses += 1;
        let derived = self.by_target.get_mut(target)?;
        derived.last_use = self.uses;
        Some(Arc::clone(&derived.policy))
    }

    fn keep(&mut self, target: &str, policy: Arc<CallPolicy>, source: Option<String>) {
        if self.by_target.len() >= DERIVED_MAX {
            // Policies with a forced breaker are evicted last.
            let eviction_order =
                |derived: &DerivedPolicy| (derived.policy.forced().is_some(), derived.last_use);
            let oldest = self.by_target.iter().min_by_key(|(_, derived)| eviction_order(derived));
            if let Some(oldest) = oldest.map(|(target, _)| target.clone()) {
                self.by_target.remove(&oldest);
            }
        }
        self.by_target
            .insert(target.to_owned(), DerivedPolicy { policy, source, last_use: self.uses });
    }
}

impl CallPolicies {
    /// Policies for the named targets, and a default from which each other target's is derived.
    #[must_use]
    pub fn new(named: BTreeMap<String, Arc<CallPolicy>>, default: Option<CallPolicy>) -> Self {
        let default = default.map(Arc::new);
        Self { reconnect: None, named, default, derived: Arc::default() }
    }

    /// Carries over the state of the `old` policies that these replace: a reload closes no breaker and refills no budget,
    /// unless it changes their settings.
    #[must_use]
    pub fn with_state_of(mut self, old: &Self) -> Self {
        for (target, policy) in &mut self.named {
            if let Some(earlier) = old.known(target) {
                *policy = Arc::new(policy.with_state_of(&earlier));
            }
        }
        if let Some((default, earlier)) = self.default.as_mut().zip(old.default.as_ref()) {
            // State that all targets under the default share, such as a cache, is carried over.
            *default = Arc::new(default.with_state_of(earlier));
        }

        let before = old.derived.lock();
        let kept = before.by_target.iter().filter(|(target, _)| !self.named.contains_key(*target));
        let kept = kept.filter_map(|(target, earlier)| {
            let (origin, source) = self.origin(earlier.source.as_deref())?;
            let policy = Arc::new(origin.with_fresh_state().with_state_of(&earlier.policy));
            Some((target.clone(), DerivedPolicy { policy, source, last_use: earlier.last_use }))
        });
        let derived = DerivedPolicies { by_target: kept.collect(), uses: before.uses };
        self.derived = Arc::new(Mutex::new(derived));
        self
    }

    /// The fallbacks of the default and of the named targets; one that several targets name comes several times.
    pub fn fallbacks(&self) -> impl Iterator<Item = &CallFallback> {
        self.named
            .values()
            .chain(&self.default)
            .filter_map(|policy| policy.options().fallback.as_deref())
    }

    /// Empties the caches that may have responses of an app.
    pub fn clear_caches(&self, (id, namespace): (&str, &str), now: outrigger_kernel::Mono) {
        let policies = [self.known(id), self.known(&AppName::new(namespace, id).address())];
        let caches = policies.iter().flatten().filter_map(|policy| policy.options().cache.as_ref());
        caches.for_each(|cache| cache.clear(now));
    }

    /// The existing policy for `target`; derives none.
    pub(crate) fn known(&self, target: &str) -> Option<Arc<CallPolicy>> {
        let derived = || self.derived.lock();
        let derived_policy =
            || derived().by_target.get(target).map(|derived| Arc::clone(&derived.policy));
        self.named.get(target).cloned().or_else(derived_policy)
    }

    /// All existing policies, each with its target.
    pub(crate) fn all(&self) -> Vec<(String, Arc<CallPolicy>)> {
        let derived = self.derived.lock();
        let derived = derived.by_target.iter().map(|(target, derived)| (target, &derived.policy));
        let policies = self.named.iter().chain(derived);
        policies.map(|(target, policy)| (target.clone(), Arc::clone(policy))).collect()
    }

    /// Sets the retry for apps that cannot be reached.
    #[must_use]
    pub fn reconnecting(mut self, retry: Retry) -> Self {
        self.reconnect = Some(Arc::new(retry));
        self
    }

    /// The retry for unreachable apps whose policy has no retry of its own. By default three retries, a second apart,
    /// which is as long as most apps take to restart.
    #[must_use]
    pub fn reconnect(&self) -> Arc<Retry> {
        static DEFAULT: LazyLock<Arc<Retry>> = LazyLock::new(|| {
            let backoff = Backoff::Constant { delay: Duration::from_secs(1) };
            Arc::new(Retry { backoff, max_retries: Some(3), matching: Matching::default() })
        });
        Arc::clone(self.reconnect.as_ref().unwrap_or(&DEFAULT))
    }

    /// The policy of calls that an app of `namespace` makes to `target`.
    pub(crate) fn of(&self, target: &Target, namespace: &str) -> Option<Arc<CallPolicy>> {
        match target {
            Target::App(app) if !app.is_of(namespace) => {
                self.for_app_of(app.namespace(), app.app_id())
            }
            // One policy for all URLs of an origin, since the number of paths is unbounded.
            Target::Url(base) if !self.named.contains_key(base.as_str()) => {
                self.for_target(base.root())
            }
            Target::App(app) if let Some(policy) = self.named_in_full(app.app_id(), namespace) => {
                Some(policy)
            }
            _ => self.for_target(target.id()),
        }
    }

    /// The policy of a target that is written as `id.namespace`.
    fn named_in_full(&self, app_id: &str, namespace: &str) -> Option<Arc<CallPolicy>> {
        let namespace = namespace_or_default(namespace);
        let from_id = self.named.range::<str, _>((Bound::Included(app_id), Bound::Unbounded));
        let mut rests =
            from_id.map_while(|(target, policy)| Some((target.strip_prefix(app_id)?, policy)));
        rests
            .find(|(rest, _)| rest.strip_prefix('.') == Some(namespace))
            .map(|(_, policy)| Arc::clone(policy))
    }

    /// The policy for `target`. Each target has breakers of its own, also under the default.
    fn for_target(&self, target: &str) -> Option<Arc<CallPolicy>> {
        if let Some(policy) = self.named.get(target) {
            return Some(Arc::clone(policy));
        }
        self.derived_for(target, None)
    }

    /// The policy for the app `app_id` of another namespace: that of `id.namespace`, or else the settings for that id, with separate breakers, budgets
    /// and limits, since it is another app.
    fn for_app_of(&self, namespace: &str, app_id: &str) -> Option<Arc<CallPolicy>> {
        let derived = || self.derived_for(&AppName::new(namespace, app_id).address(), Some(app_id));
        self.named_in_full(app_id, namespace).or_else(derived)
    }

    fn derived_for(&self, target: &str, source: Option<&str>) -> Option<Arc<CallPolicy>> {
        let (origin, source) = self.origin(source)?;
        let mut derived = self.derived.lock();
        if let Some(policy) = derived.find(target) {
            return Some(policy);
        }
        let policy = Arc::new(origin.with_fresh_state());
        derived.keep(target, Arc::clone(&policy), source);
        Some(policy)
    }

    /// The policy to derive from: that of the target `source`, or the default.
    fn origin(&self, source: Option<&str>) -> Option<(&Arc<CallPolicy>, Option<String>)> {
        let named = source.and_then(|source| self.named.get(source));
        let policy = named.or(self.default.as_ref())?;
        Some((policy, source.map(str::to_owned)))
    }
}

#[cfg(test)]
mod tests {
    use super::CallPolicies;
    use outrigger_calls::{Base, CallPolicy, Target};
    use outrigger_resilience::{BreakerSettings, Forced, Policy};
    use std::{collections::BTreeMap, sync::Arc};

    #[test]
    fn apps_of_one_id_in_two_namespaces_share_no_breaker() {
        let broken = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
        let named = || BTreeMap::from([("orders".to_owned(), CallPolicy::new(broken.clone(), 9))]);
        let named = || named().into_iter().map(|(name, policy)| (name, Arc::new(policy))).collect();
        let policies = CallPolicies::new(named(), None);
        let own = policies.for_target("orders").unwrap();
        let other = policies.for_app_of("prod", "orders").unwrap();
        let forced = |policy: &CallPolicy| policy.breakers().unwrap().forced();
        other.breakers().unwrap().force(Some(Forced::Open), outrigger_kernel::Mono(0));
        assert_eq!((forced(&own), forced(&other)), (None, Some(Forced::Open)));

        // A reload keeps both states separate; without a policy for the id, the other namespace has none either.
        let after = CallPolicies::new(named(), None).with_state_of(&policies);
        assert_eq!(forced(&after.for_target("orders").unwrap()), None);
        assert_eq!(forced(&after.for_app_of("prod", "orders").unwrap()), Some(Forced::Open));
        assert!(
            CallPolicies::new(BTreeMap::new(), None)
                .with_state_of(&after)
                .known("orders.prod")
                .is_none()
        );
    }

    #[test]
    fn derived_policies_are_bounded_and_a_forced_one_is_not_evicted() {
        let broken = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
        let policies = CallPolicies::new(BTreeMap::new(), Some(CallPolicy::new(broken, 9)));
        let url = |text: String| Target::Url(Base::parse(&text).unwrap());
        let of = |target: &Target| policies.of(target, "default").expect("there is a default");
        let held = url("https://held.example".to_owned());
        of(&held).force(Some(Forced::Open), outrigger_kernel::Mono(0));
        for number in 0..2_000 {
            of(&url(format!("https://{number}.example/hook")));
        }
        assert_eq!(of(&held).forced(), Some(Forced::Open), "not for a flood to undo");

        let first = of(&url("https://hooks.example/a".to_owned()));
        let second = of(&url("https://hooks.example/b".to_owned()));
        assert!(Arc::ptr_eq(&first, &second), "one server, one policy");
        assert_eq!(policies.derived.lock().by_target.len(), super::DERIVED_MAX);
    }
}
