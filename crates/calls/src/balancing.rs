//! Load balancing of attempts over the instances of an app.
//!
//! Without a balancer instances are called round-robin ([`Instances::pick`]). With one, the cheaper of two drawn at
//! random gets the attempt, a failing instance is ejected for a while, and a retry or a hedge goes to another instance.
//! Either way a call fails over from an unreachable instance, which has received nothing.

use crate::{
    AppChannel, Instances,
    channel::instance_name::name,
    directory::{Member, Requirements, Try},
};
use http::{HeaderMap, HeaderName, header::COOKIE};
use outrigger_kernel::{Mono, World};
use outrigger_resilience::{
    BalanceSettings, Balancer, Class, Endpoint, EndpointHandle, Locality, Pick, PickConstraints,
    Strategy, Target, Tried, Verdict, sticky_key,
};
use parking_lot::Mutex;
use std::sync::{
    Arc, Weak,
    atomic::{AtomicU8, Ordering},
};

/// The zone of this machine's instances when no zone is configured.
const LOCAL_ZONE: &str = "this machine";

/// The source of the session key for sticky balancing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StickyBy {
    /// The value of this header.
    Header(HeaderName),
    /// The value of this cookie.
    Cookie(String),
}

impl StickyBy {
    /// The call's session key; `None` if it has no such header or cookie.
    pub(crate) fn key(&self, headers: &HeaderMap) -> Option<u64> {
        match self {
            Self::Header(name) => headers.get(name).map(|value| sticky_key(value.as_bytes())),
            Self::Cookie(name) => {
                let cookies = headers.get_all(COOKIE).iter();
                let mut pairs = cookies.filter_map(|value| value.to_str().ok()).flat_map(|value| {
                    value.split(';').filter_map(|pair| pair.trim().split_once('='))
                });
                pairs
                    .find(|(cookie, _)| cookie == name)
                    .map(|(_, value)| sticky_key(value.as_bytes()))
            }
        }
    }
}

/// The balancer of one target, and the inputs it was last given.
#[derive(Debug)]
pub(crate) struct InstanceBalancer {
    balancer: Balancer<Arc<AppChannel>>,
    inputs: Mutex<BalancerInputs>,
}

#[derive(Debug)]
struct BalancerInputs {
    instances: Weak<Instances>,
    settings: BalanceSettings,
    /// The preferred zone.
    preferred_zone: Option<Arc<str>>,
}

impl BalancerInputs {
    /// The settings, with the preferred zone as locality unless they name one.
    fn settings(&self) -> BalanceSettings {
        let locality = self
            .settings
            .locality
            .clone()
            .or_else(|| self.preferred_zone.clone().map(Locality::new));
        BalanceSettings { locality, ..self.settings.clone() }
    }
}

impl InstanceBalancer {
    pub(crate) fn new(settings: BalanceSettings) -> Self {
        let balancer = Balancer::new(settings.clone());
        Self {
            balancer,
            inputs: BalancerInputs { instances: Weak::new(), settings, preferred_zone: None }
                .into(),
        }
    }

    /// Replaces the settings and keeps the statistics of the instances.
    pub(crate) fn configure(&self, settings: BalanceSettings) {
        let mut inputs = self.inputs.lock();
        inputs.settings = settings;
        self.balancer.configure(inputs.settings());
    }

    /// The balancing of a call with these headers over `instances`.
    pub(crate) fn among(
        &self,
        instances: &Arc<Instances>,
        key: Option<u64>,
        headers: &HeaderMap,
        now: Mono,
    ) -> Balancing<'_> {
        self.update(instances, now);
        Balancing {
            balancer: Some((self, Arc::clone(instances))),
            key,
            required: Requirements::of_call(headers, instances, key, Try::First),
        }
    }

    /// Gives the balancer the current instances, if they have changed.
    fn update(&self, instances: &Arc<Instances>, now: Mono) {
        let mut inputs = self.inputs.lock();
        if !std::ptr::eq(inputs.instances.as_ptr(), Arc::as_ptr(instances)) {
            inputs.instances = Arc::downgrade(instances);
            let local_zone = instances.zone.clone().unwrap_or_else(|| LOCAL_ZONE.into());
            let preferred_zone = instances.is_spread().then(|| Arc::clone(&local_zone));
            if inputs.preferred_zone != preferred_zone {
                inputs.preferred_zone = preferred_zone;
                self.balancer.configure(inputs.settings());
            }

            let is_sticky = matches!(inputs.settings.strategy, Strategy::Sticky { .. });
            let endpoint = |member: &Member| Endpoint {
                name: name(&member.channel, is_sticky).into(),
                weight: member.weight,
                zone: if member.here { Some(Arc::clone(&local_zone)) } else { member.zone.clone() },
                value: Arc::clone(&member.channel),
            };
            // Only the first priority is balanced. `Instances::pick` fails over to the others.
            let first_priority = instances.members.iter().map(|member| member.priority).min();
            let balanced =
                instances.members.iter().filter(|member| Some(member.priority) == first_priority);
            self.balancer.update(balanced.map(endpoint), now);
        }
    }
}

/// Chooses the instance for each attempt of a call; without a balancer it leaves that to [`Instances::pick`].
#[derive(Debug)]
pub(crate) struct Balancing<'a> {
    /// The balancer, and the instances at the start of the call.
    balancer: Option<(&'a InstanceBalancer, Arc<Instances>)>,
    /// The session key for sticky balancing.
    key: Option<u64>,
    required: Requirements,
}

impl Balancing<'_> {
    pub(crate) const NONE: Self = Self { balancer: None, key: None, required: Requirements::NONE };

    /// Updates the balancer when the target's instances have changed during the call.
    pub(crate) fn update(&self, instances: &Arc<Instances>, now: Mono) {
        if let Some((balancer, _)) = &self.balancer {
            balancer.update(instances, now);
        }
    }
}

/// The instance chosen for an attempt in flight.
pub(crate) struct Chosen {
    pick: Pick<Arc<AppChannel>>,
    verdict: Arc<AtomicU8>,
}

/// An attempt's handle to its chosen instance, with which it records that instance's outcome.
#[derive(Clone, Debug)]
pub(crate) struct Preferred {
    pub(crate) channel: Arc<AppChannel>,
    pub(crate) endpoint_handle: EndpointHandle<Arc<AppChannel>>,
    verdict: Arc<AtomicU8>,
}

const UNKNOWN: u8 = 0;
const SUCCEEDED: u8 = 1;
const FAILED: u8 = 2;

impl Chosen {
    pub(crate) fn preferred(&self) -> Preferred {
        let channel = Arc::clone(self.pick.value());
        let endpoint_handle = self.pick.endpoint_handle();
        Preferred { channel, endpoint_handle, verdict: Arc::clone(&self.verdict) }
    }
}

impl Preferred {
    /// Records that the instance was unreachable, even if another one then responds.
    pub(crate) fn record_unreachable(&self) {
        self.verdict.store(FAILED, Ordering::Relaxed);
    }

    /// Records the instance's response. An error that is the caller's fault counts as a success.
    pub(crate) fn ended(&self, class: &Class) {
        let succeeded = match class {
            Class::Success => true,
            Class::Http(status) => *status < 500 && *status != 429,
            // Unknown, deadline exceeded, exhausted, internal, unavailable, data loss.
            Class::Grpc(code) => ![2, 4, 8, 13, 14, 15].contains(code),
            Class::Failure | Class::Permanent | Class::Ignored => false,
        };
        if succeeded && self.verdict.load(Ordering::Relaxed) == UNKNOWN {
            self.verdict.store(SUCCEEDED, Ordering::Relaxed);
        }
    }
}

impl Target for Balancing<'_> {
    type Place = Option<Chosen>;

    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Self::Place> {
        let Some((InstanceBalancer { balancer, .. }, instances)) = &self.balancer else {
            return Some(None);
        };
        let constraints = PickConstraints { tried: tried.ids(), key: self.key };
        let random = world.random();
        let attempt = if tried.ids().is_empty() { Try::First } else { Try::Retry };
        let is_due = self.required.among(instances.channels(), &[], attempt);
        let takes = |channel: &Arc<AppChannel>| is_due(channel);

        // An instance that is suspected or was recently unreachable is used only when there is no other.
        let is_reached = |channel: &Arc<AppChannel>| {
            takes(channel) && channel.is_reached_directly() && !channel.is_refusing()
        };
        let pick = balancer
            .pick_where(constraints, now, random, |channel| {
                takes(channel) && !channel.is_unavailable()
            })
            .or_else(|_| balancer.pick_where(constraints, now, random, is_reached))
            .or_else(|_| {
                balancer.pick_where(constraints, now, random, |channel| channel.may_be_ready())
            })
            .or_else(|_| balancer.pick_where(constraints, now, random, takes));
        // If no instance qualifies, `Instances::pick` produces the error.
        Some(pick.ok().map(|pick| Chosen { pick, verdict: Arc::default() }))
    }

    fn id(instance: &Self::Place) -> Option<u64> {
        instance.as_ref().map(|chosen| chosen.pick.id())
    }

    fn ended(instance: Self::Place, verdict: Verdict, now: Mono) {
        let Some(Chosen { pick, verdict: recorded }) = instance else { return };
        let verdict = match recorded.load(Ordering::Relaxed) {
            SUCCEEDED => Verdict::Success,
            FAILED => Verdict::Failure,
            _ => verdict,
        };
        let _ = pick.record(verdict, now);
    }

    fn cancelled(instance: Self::Place, now: Mono) {
        if let Some(Chosen { pick, .. }) = instance {
            pick.cancelled(now);
        }
    }

    fn overtaken(instance: Self::Place, now: Mono) {
        if let Some(Chosen { pick, .. }) = instance {
            pick.overtaken(now);
        }
    }
}
