//! The instances of an app, and the round-robin choice among them.

use super::{
    Directory,
    lookup::ResolvedApp,
    requirements::{Requirements, Side, Try},
};
use crate::{
    AppChannel, AppProtocol, CallError,
    header_value::header_value,
    identity::RequestIdentity,
    marks::{self, SessionInstance},
    opaque::Opaque,
};
use http::{HeaderMap, HeaderValue};
use outrigger_kernel::{AppName, Mono};
use outrigger_resilience::{header, rollout::Split, sticky_key, sticky_score};
use std::{
    iter,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// How long an app without instances is expected back. After that it is unknown again.
const ABSENT_FOR: Duration = Duration::from_secs(600);

/// One instance of an app.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) channel: Arc<AppChannel>,
    /// The instance's share of the traffic relative to the others.
    pub(crate) weight: u32,
    /// The instance gets no calls while one with a lower value is reachable.
    pub(crate) priority: u16,
    /// The instance's zone, unless it is local.
    pub(crate) zone: Option<Arc<str>>,
    /// Whether the instance is on this machine, and not configured to be in another zone.
    pub(crate) here: bool,
}

/// The live instances of one app, in groups, nearest first: this machine, its zone, the rest, and each of these by
/// priority.
#[derive(Debug)]
pub struct Instances {
    app_id: String,
    app_id_header: Option<HeaderValue>,
    namespace: String,
    /// The instances with their weight, priority and zone.
    pub(crate) members: Box<[Member]>,
    channels: Box<[Arc<AppChannel>]>,
    /// The end index of each group.
    ends: Box<[usize]>,
    /// The zone of this machine, if it has a name.
    pub(crate) zone: Option<Arc<str>>,
    has_peers: bool,
    /// The app's name resolution entry, if it is also looked up on other hosts.
    pub(crate) lookup: Option<Opaque<Arc<ResolvedApp>>>,
    /// Whose turn it is. The new version of a rollout has the second, or its few calls would all find the same instance next.
    turns: [AtomicUsize; 2],
    /// The directory in which the app can be looked up again.
    directory: Weak<Directory>,
    /// For an app that has lost all instances: its last channel, and when it was lost.
    left: Option<(Arc<AppChannel>, Mono)>,
    /// How its calls are divided between its versions.
    pub(crate) split: Option<Arc<Split>>,
}

impl Instances {
    pub(crate) fn new(
        app_id: &str,
        namespace: &str,
        mut members: Vec<Member>,
        zone: Option<Arc<str>>,
        lookup: Option<Arc<ResolvedApp>>,
    ) -> Self {
        let group = |member: &Member| match member {
            Member { here: true, priority, .. } => (0, *priority),
            Member { zone: Some(its_zone), priority, .. } if Some(its_zone) == zone.as_ref() => {
                (1, *priority)
            }
            Member { priority, .. } => (2, *priority),
        };
        members.sort_by_key(group);

        let mut end = 0;
        let ends = members.chunk_by(|one, next| group(one) == group(next)).map(|group| {
            end += group.len();
            end
        });
        let ends = ends.collect();
        let channels: Box<[_]> = members.iter().map(|member| Arc::clone(&member.channel)).collect();
        Self {
            app_id: app_id.to_owned(),
            app_id_header: header_value(app_id).ok(),
            namespace: namespace.to_owned(),
            has_peers: channels.iter().any(|channel| channel.is_peer()),
            members: members.into(),
            channels,
            zone,
            ends,
            lookup: lookup.map(Opaque::new),
            turns: Default::default(),
            directory: Weak::new(),
            left: None,
            split: None,
        }
    }

    /// Sets the directory in which the app can be looked up again.
    pub(super) fn in_directory(self, directory: Weak<Directory>) -> Self {
        Self { directory, ..self }
    }

    /// The entry for this app after it has lost all instances; `None` if it had none.
    pub(super) fn left(&self) -> Option<Self> {
        let last = self.channels.first()?;
        let left = Some((Arc::clone(last), last.world.mono()));
        let directory = Weak::clone(&self.directory);
        let zone = self.zone.clone();
        let none = Self::new(&self.app_id, &self.namespace, Vec::new(), zone, None);
        Some(Self { left, ..none.in_directory(directory) })
    }

    /// Whether the app lost its last instance so recently that it may only be restarting.
    pub(super) fn may_return(&self) -> bool {
        let left = self.left.as_ref();
        left.is_some_and(|(last, since)| last.world.mono().since(*since) < ABSENT_FOR)
    }

    /// The app's current instances, for a retry.
    pub(crate) fn again(self: &Arc<Self>) -> Arc<Self> {
        self.directory.upgrade().map_or_else(|| Arc::clone(self), |directory| directory.again(self))
    }

    /// The app's id.
    #[must_use]
    pub fn app_id(&self) -> &str {
        &self.app_id
    }

    /// The app's id as the value of a header, if it is valid as one.
    #[must_use]
    pub fn app_id_header(&self) -> Option<&HeaderValue> {
        self.app_id_header.as_ref()
    }

    /// Its namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Whether the app is in this namespace. An app that names none is in `default`.
    #[must_use]
    pub fn is_of(&self, namespace: &str) -> bool {
        AppName::new(&self.namespace, self.app_id()).is_in(namespace)
    }

    /// One channel per instance, healthy or not; those of this process first.
    #[must_use]
    pub fn channels(&self) -> &[Arc<AppChannel>] {
        &self.channels
    }

    pub(crate) fn has(&self, channel: &Arc<AppChannel>) -> bool {
        self.channels.iter().any(|listed| Arc::ptr_eq(listed, channel))
    }

    /// The app's protocol, or that of its last instance if it has none now.
    #[must_use]
    pub fn protocol(&self) -> Option<AppProtocol> {
        let last = self.left.as_ref().map(|(last, _)| last);
        self.channels.first().or(last).map(|channel| channel.protocol())
    }

    /// Whether an instance is, or the last one was, on this machine.
    pub(super) fn is_of_this_machine(&self) -> bool {
        let last = self.left.iter().map(|(last, _)| last);
        self.channels.iter().chain(last).any(|channel| !channel.is_remote())
    }

    /// Whether all its instances are, or the last one was, of other processes that share the store.
    pub(super) fn is_only_of_peers(&self) -> bool {
        let last = self.left.iter().map(|(last, _)| last);
        let mut all = self.channels.iter().chain(last).peekable();
        all.peek().is_some() && all.all(|channel| channel.is_peer() && !channel.is_remote())
    }

    /// Whether any instance is on another host or in another zone.
    pub(crate) fn is_spread(&self) -> bool {
        self.members.iter().any(|member| !member.here)
    }

    /// Whether an instance needs the caller's identity: an app of another process, or one with per-caller limits.
    pub(crate) fn needs_call_info(&self) -> bool {
        let inbound = self.channels.first().and_then(|channel| channel.inbound());
        self.has_peers || inbound.is_some_and(|inbound| inbound.needs_call_info())
    }

    /// Picks the next instance in round-robin order, nearest group first. Skips unhealthy instances and, while there is
    /// another, those in `tried` and those that were recently unreachable. An instance whose health is outdated comes
    /// before those that are unreachable: its own runtime refuses the call if it is still unhealthy.
    ///
    /// # Errors
    /// [`CallError::Away`] when the last instance has just gone, [`CallError::NoEndpoint`] when there is no instance
    /// with a port, [`CallError::Unhealthy`] when none is healthy, [`CallError::Unready`] when no healthy one meets the
    /// requirements.
    pub(crate) fn pick(
        &self,
        tried: &[Arc<AppChannel>],
        required: &Requirements,
    ) -> Result<Arc<AppChannel>, CallError> {
        let is_due = required.among(&self.channels, tried, Try::First);
        if let [only] = &*self.channels
            && tried.is_empty()
            && is_due(only)
        {
            return Ok(Arc::clone(only));
        }

        let takes = |channel: &&Arc<AppChannel>| is_due(channel);
        let untried =
            |channel: &&Arc<AppChannel>| !tried.iter().any(|other| Arc::ptr_eq(channel, other));
        let count = self.channels.len();

        if let Some(session) = required.session {
            let score = |member: &Member| {
                let SessionInstance(name) = SessionInstance::of(&member.channel);
                if required.instance == Some(name) {
                    f64::INFINITY
                } else {
                    sticky_score(session, name, member.weight.into())
                }
            };

            let usable = self.members.iter().filter(|Member { channel, .. }| {
                takes(&channel) && untried(&channel) && !channel.is_unavailable()
            });
            let scored = usable.map(|member| (score(member), member));
            if let Some((_, best)) = scored.max_by(|(left, _), (right, _)| left.total_cmp(right)) {
                return Ok(Arc::clone(&best.channel));
            }
        }

        let turn = if count > 1 {
            self.next_turn(required, |channel| takes(&channel) && !channel.is_unavailable())
        } else {
            0
        };
        let near_first = || self.near_first(turn);
        let fresh = || near_first().filter(takes).filter(untried);
        let picked = fresh()
            .find(|channel| count == 1 || !channel.is_unavailable())
            .or_else(|| {
                fresh().find(|channel| channel.is_reached_directly() && !channel.is_refusing())
            })
            .or_else(|| fresh().find(|channel| channel.is_reached_directly()))
            .or_else(|| near_first().filter(untried).find(|channel| channel.may_be_ready()))
            .or_else(|| fresh().next())
            .or_else(|| near_first().find(takes));
        picked.cloned().ok_or_else(|| self.why_none(required))
    }

    /// Why no instance takes a call.
    fn why_none(&self, required: &Requirements) -> CallError {
        let app = self.app_id.clone();
        if self.channels.is_empty() && self.left.is_none() {
            return CallError::NoEndpoint { app };
        }

        let mut healthy = self.channels.iter().filter(|channel| channel.is_healthy());
        if let Some(need) = healthy.find_map(|channel| required.unmet_by(channel)) {
            return CallError::Unready { app, need };
        }
        // Instances whose process is gone stay listed for a moment.
        if self.channels.iter().all(|channel| channel.is_gone()) {
            return CallError::Away { app };
        }
        CallError::Unhealthy { app }
    }

    /// The next turn. Those of instances that are not available are passed over, or one neighbour would get all their calls.
    fn next_turn(
        &self,
        required: &Requirements,
        is_available: impl Fn(&Arc<AppChannel>) -> bool,
    ) -> usize {
        let draw =
            || self.turns[usize::from(required.is_for_new())].fetch_add(1, Ordering::Relaxed);
        let starts = iter::once(0).chain(self.ends.iter().copied());
        let mut groups = starts.zip(&self.ends).map(|(start, end)| start..*end);
        let nearest = groups.find(|group| self.channels[group.clone()].iter().any(&is_available));
        let Some(group) = nearest else { return draw() };
        let channels = &self.channels[group.clone()];
        let members = &self.members[group];
        let mut turns = iter::repeat_with(draw).take(channels.len());
        turns.find(|turn| is_available(&channels[first_of(members, *turn)])).unwrap_or_else(draw)
    }

    /// All instances, group by group, each group rotated to the instance whose turn it is.
    fn near_first(&self, turn: usize) -> impl Iterator<Item = &Arc<AppChannel>> {
        let starts = iter::once(0).chain(self.ends.iter().copied());
        starts.zip(self.ends.iter().copied()).flat_map(move |(start, end)| {
            let group = &self.channels[start..end];
            let first = first_of(&self.members[start..end], turn);
            group[first..].iter().chain(&group[..first])
        })
    }
}

/// The index of the member whose turn it is: weighted round-robin, evenly interleaved.
fn first_of(group: &[Member], turn: usize) -> usize {
    let Some(first) = group.first() else { return 0 };
    if group.iter().all(|member| member.weight == first.weight) {
        return turn % group.len();
    }

    // The fractional parts of multiples of the golden ratio fill the unit interval evenly from the start.
    let spot = (turn as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    let sum: u64 = group.iter().map(|member| u64::from(member.weight)).sum();
    let mut left = (spot * sum) >> 32;
    for (index, member) in group.iter().enumerate() {
        let weight = u64::from(member.weight);
        if left < weight {
            return index;
        }
        left -= weight;
    }
    0
}

impl Requirements {
    /// The same with the choice of session and version among `instances`. `key` is the session key of a sticky balancer.
    pub(crate) fn of_call(
        headers: &HeaderMap,
        instances: &Instances,
        key: Option<u64>,
        attempt: Try,
    ) -> Self {
        let mut required = Self::of(headers);
        if instances.channels().len() > 1
            && let Some(session) = headers.get(marks::SESSION)
        {
            let mut parts = session.as_bytes().splitn(2, |byte| *byte == b'~');
            required.session = parts.next().map(sticky_key);
            required.instance = parts
                .next()
                .and_then(|hex| u64::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok());
        }

        if let Some(split) = &instances.split {
            let trace_id = || Some(sticky_key(headers.get(header::TRACE)?.as_bytes().get(3..35)?));
            let hash = required.session.or(key).or_else(trace_id);
            let is_for_new = attempt == Try::First
                && RequestIdentity::of(headers).is_for_new(split, hash.unwrap_or(0));
            required.side = Some(Side { split: Arc::clone(split), is_for_new });
            required.version = headers.get(marks::VERSION).cloned();
        }
        required
    }
}
