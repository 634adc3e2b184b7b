//! Load balancing of attempts over the instances of an app.
//!
//! Without a balancer instances are called round-robin ([`Instances::pick`]). With one, the cheaper of two drawn at random
//! gets the attempt, an instance that fails is noticed and left alone for a while, and a retry or a hedge goes elsewhere.
//! Either way an instance that cannot be reached is passed over for another: it has seen nothing.

use crate::{
    AppChannel, AppTarget, Instances,
    directory::{Member, Requirements},
};
use http::{HeaderMap, HeaderName, header::COOKIE};
use outrigger_kernel::{Mono, World};
use outrigger_resilience::{
    Answerer, Ask, BalanceSettings, Balancer, Class, Endpoint, Locality, Pick, Strategy, Target,
    Tried, Verdict, sticky_key,
};
use std::sync::{
    Arc, Mutex, PoisonError, Weak,
    atomic::{AtomicU8, Ordering},
};

/// The zone of this machine's instances where none has a name.
const HERE: &str = "this machine";

/// What keeps a caller with an instance, where a balancer sticks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StickyBy {
    /// The value of this header.
    Header(HeaderName),
    /// The value of this cookie.
    Cookie(String),
}

impl StickyBy {
    /// What a call belongs to; `None` for one that does not say.
    pub(super) fn key(&self, headers: &HeaderMap) -> Option<u64> {
        match self {
            Self::Header(name) => headers.get(name).map(|value| sticky_key(value.as_bytes())),
            Self::Cookie(name) => {
                let all = headers.get_all(COOKIE).iter();
                let mut pairs = all.filter_map(|value| value.to_str().ok()).flat_map(|value| {
                    value.split(';').filter_map(|pair| pair.trim().split_once('='))
                });
                pairs.find(|(own, _)| own == name).map(|(_, value)| sticky_key(value.as_bytes()))
            }
        }
    }
}

/// The balancer of one target, and what it was told last.
#[derive(Debug)]
pub(crate) struct InstanceBalancer {
    balancer: Balancer<Arc<AppChannel>>,
    known: Mutex<BalancerInputs>,
}

#[derive(Debug)]
struct BalancerInputs {
    instances: Weak<Instances>,
    settings: BalanceSettings,
    /// The zone that comes first.
    near: Option<Arc<str>>,
}

impl BalancerInputs {
    /// What the settings do not say, the instances do.
    fn settings(&self) -> BalanceSettings {
        let own = self.settings.locality.clone();
        let locality = own.or_else(|| self.near.clone().map(Locality::new));
        BalanceSettings { locality, ..self.settings.clone() }
    }
}

impl InstanceBalancer {
    pub(super) fn new(settings: BalanceSettings) -> Self {
        let balancer = Balancer::new(settings.clone());
        Self {
            balancer,
            known: BalancerInputs { instances: Weak::new(), settings, near: None }.into(),
        }
    }

    /// Takes other settings; what is known of the instances stays.
    pub(super) fn configure(&self, settings: BalanceSettings) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.settings = settings;
        self.balancer.configure(known.settings());
    }

    /// For a call with these headers, among `instances`.
    pub(super) fn among(
        &self,
        instances: &Arc<Instances>,
        key: Option<u64>,
        headers: &HeaderMap,
        now: Mono,
    ) -> Balancing<'_> {
        self.update(instances, now);
        Balancing { known: Some(self), key, needed: Requirements::of(headers) }
    }

    /// These are the instances from now on.
    fn update(&self, instances: &Arc<Instances>, now: Mono) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::ptr::eq(known.instances.as_ptr(), Arc::as_ptr(instances)) {
            known.instances = Arc::downgrade(instances);
            let own = instances.zone.clone().unwrap_or_else(|| HERE.into());
            let near = instances.is_spread().then(|| Arc::clone(&own));
            if known.near != near {
                known.near = near;
                self.balancer.configure(known.settings());
            }
            let sticks = matches!(known.settings.strategy, Strategy::Sticky { .. });
            let endpoint = |member: &Member| Endpoint {
                name: name(&member.channel, sticks).into(),
                weight: member.weight,
                zone: if member.here { Some(Arc::clone(&own)) } else { member.zone.clone() },
                value: Arc::clone(&member.channel),
            };
            // The others are for when none of these can be reached, which the instances know.
            let first = instances.members.iter().map(|member| member.priority).min();
            let first = instances.members.iter().filter(|one| Some(one.priority) == first);
            self.balancer.update(first.map(endpoint), now);
        }
    }
}

/// By what the balancer knows an instance. A channel is the instance: a new one under the same address starts anew. Where
/// calls stick, it is the address, which other processes know it by too: a caller's instance is to be the same for all.
fn name(channel: &Arc<AppChannel>, sticks: bool) -> String {
    if !sticks {
        return format!("{:p}", Arc::as_ptr(channel));
    }
    if let Some((host, address)) = channel.home() {
        return address.map_or_else(|| host.to_string(), |address| address.to_string());
    }
    let AppTarget { host, port, socket, .. } = channel.target();
    match socket {
        Some(path) => path.display().to_string(),
        None => format!("{host}:{port}"),
    }
}

/// Where the attempts of a call go; without a balancer, wherever the call's target says.
#[derive(Debug)]
pub(crate) struct Balancing<'a> {
    known: Option<&'a InstanceBalancer>,
    /// What keeps the call with an instance.
    key: Option<u64>,
    needed: Requirements,
}

impl Balancing<'_> {
    pub(super) const NONE: Self = Self { known: None, key: None, needed: Requirements::NONE };

    /// The target has other instances than when the call began.
    pub(super) fn update(&self, instances: &Arc<Instances>, now: Mono) {
        if let Some(known) = self.known {
            known.update(instances, now);
        }
    }
}

/// An instance that was chosen, while an attempt is under way there.
pub(crate) struct Chosen {
    pick: Pick<Arc<AppChannel>>,
    verdict: Arc<AtomicU8>,
}

/// What an attempt itself knows of how its instance did.
#[derive(Clone, Debug)]
pub(crate) struct Preferred {
    pub(crate) channel: Arc<AppChannel>,
    pub(super) answerer: Answerer<Arc<AppChannel>>,
    verdict: Arc<AtomicU8>,
}

const UNKNOWN: u8 = 0;
const WELL: u8 = 1;
const FAILED: u8 = 2;

impl Chosen {
    pub(crate) fn preferred(&self) -> Preferred {
        let (channel, answerer) = (Arc::clone(self.pick.value()), self.pick.answerer());
        Preferred { channel, answerer, verdict: Arc::clone(&self.verdict) }
    }
}

impl Preferred {
    /// It could not be reached, whatever another one answers.
    pub(super) fn passed_over(&self) {
        self.verdict.store(FAILED, Ordering::Relaxed);
    }

    /// What an answer says of it: one that the caller has to answer for is a good one.
    pub(super) fn ended(&self, class: &Class) {
        let well = match class {
            Class::Success => true,
            Class::Http(status) => *status < 500 && *status != 429,
            // Unknown, deadline exceeded, exhausted, internal, unavailable, data loss.
            Class::Grpc(code) => ![2, 4, 8, 13, 14, 15].contains(code),
            Class::Failure | Class::Permanent | Class::Ignored => false,
        };
        if well && self.verdict.load(Ordering::Relaxed) == UNKNOWN {
            self.verdict.store(WELL, Ordering::Relaxed);
        }
    }
}

impl Target for Balancing<'_> {
    type Place = Option<Chosen>;

    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Self::Place> {
        let Some(InstanceBalancer { balancer, .. }) = self.known else { return Some(None) };
        let ask = Ask { tried: tried.ids(), key: self.key };
        let random = world.random();
        let takes = |channel: &Arc<AppChannel>| channel.takes(&self.needed);
        // One that is silent, or to which no connection came up lately, is asked again when that is over, or when there is no
        // other.
        let pick = balancer
            .pick_where(ask, now, random, |channel| takes(channel) && !channel.is_away())
            .or_else(|_| balancer.pick_where(ask, now, random, takes));
        // With none to pick from, the instances say why.
        Some(pick.ok().map(|pick| Chosen { pick, verdict: Arc::default() }))
    }

    fn id(instance: &Self::Place) -> Option<u64> {
        instance.as_ref().map(|chosen| chosen.pick.id())
    }

    fn ended(instance: Self::Place, verdict: Verdict, now: Mono) {
        let Some(Chosen { pick, verdict: own }) = instance else { return };
        let verdict = match own.load(Ordering::Relaxed) {
            WELL => Verdict::Success,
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
