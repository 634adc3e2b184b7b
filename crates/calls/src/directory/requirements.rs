//! Which instances may take a call: by the capabilities that it needs, its session, and the rollout of the app.

use crate::{AppChannel, Instances, identity::RequestIdentity, marks};
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_resilience::{header, rollout::Split, sticky_key};
use std::{collections::BTreeSet, sync::Arc};

/// The header in which a call lists the capabilities it requires of its callee, separated by commas.
pub(crate) const REQUIREMENTS: HeaderName = HeaderName::from_static("outrigger-needs");

/// What a call requires of its callee; nothing, for most calls. An instance can report single
/// capabilities as not ready; any other capability counts as ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requirements {
    capabilities: Vec<HeaderValue>,
    pub(super) version: Option<HeaderValue>,
    /// The hash of its session.
    pub(super) session: Option<u64>,
    /// The instance that its session has had.
    pub(super) instance: Option<u64>,
    /// The split of the app, and whether the call is for its new version.
    side: Option<(Arc<Split>, bool)>,
}

impl Requirements {
    pub(crate) const NONE: Self =
        Self { capabilities: Vec::new(), version: None, session: None, instance: None, side: None };

    /// The requirements of a call with these headers.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self { capabilities: headers.get_all(REQUIREMENTS).iter().cloned().collect(), ..Self::NONE }
    }

    /// The same with the choice of session and version among `instances`. `key` is the session key of a sticky balancer.
    pub(crate) fn of_call(
        headers: &HeaderMap,
        instances: &Instances,
        key: Option<u64>,
        is_retry: bool,
    ) -> Self {
        let session =
            (instances.channels().len() > 1).then(|| headers.get(marks::SESSION)).flatten();
        let mut parts =
            session.into_iter().flat_map(|it| it.as_bytes().splitn(2, |it| *it == b'~'));
        let session = parts.next().map(sticky_key);
        let instance =
            parts.next().and_then(|it| u64::from_str_radix(std::str::from_utf8(it).ok()?, 16).ok());
        let mut required = Self { session, instance, ..Self::of(headers) };
        if let Some(split) = &instances.split {
            let trace_id = || Some(sticky_key(headers.get(header::TRACE)?.as_bytes().get(3..35)?));
            let hash = required.session.or(key).or_else(trace_id);
            let is_for_new =
                !is_retry && RequestIdentity::of(headers).is_for_new(split, hash.unwrap_or(0));
            required.side = Some((Arc::clone(split), is_for_new));
            required.version = headers.get(marks::VERSION).cloned();
        }
        required
    }

    /// The test for the instances that may get an attempt: they meet the requirements, and no version that comes before theirs has
    /// an instance that is reachable and not `tried`.
    pub(crate) fn among<'a>(
        &'a self,
        all: &[Arc<AppChannel>],
        tried: &[Arc<AppChannel>],
        is_retry: bool,
    ) -> impl Fn(&Arc<AppChannel>) -> bool + use<'a> {
        let rank = move |channel: &Arc<AppChannel>| {
            self.side.as_ref().map_or(0, |(split, is_for_new)| {
                split.rank(&channel.version(), *is_for_new && !is_retry)
            })
        };
        let is_fresh = |it: &&Arc<AppChannel>| {
            it.takes(self) && !tried.iter().any(|other| Arc::ptr_eq(it, other))
        };
        let best = self.side.as_ref().and_then(|_| {
            // Without the store all are suspected, and the shares must stay as they are.
            let fresh = || all.iter().filter(is_fresh);
            let is_there = |it: &&Arc<AppChannel>| {
                !it.is_away() || it.is_reached_directly() && !it.is_refusing()
            };
            fresh().filter(is_there).map(rank).min().or_else(|| fresh().map(rank).min())
        });
        move |channel| channel.takes(self) && best.is_none_or(|best| rank(channel) == best)
    }

    /// The version on trial that the call is for: the one that it names, or a new one that has not won yet.
    pub(crate) fn version_on_trial(&self) -> Option<&str> {
        let (split, is_for_new) = self.side.as_ref()?;
        match &self.version {
            // Only known versions count, since callers choose the header.
            Some(named) => {
                split.new.iter().chain(&split.losers).map(String::as_str).find(|it| named == it)
            }
            None if *is_for_new => split.new.as_deref(),
            None => None,
        }
    }

    pub(super) fn is_for_new(&self) -> bool {
        self.side.as_ref().is_some_and(|(_, is_for_new)| *is_for_new)
    }

    /// The first requirement that is in `unready`.
    pub(crate) fn missing(&self, unready: &BTreeSet<String>) -> Option<&str> {
        let lines = self.capabilities.iter().filter_map(|line| line.to_str().ok());
        let mut names = lines.flat_map(|line| line.split(',')).map(str::trim);
        names.find(|name| unready.contains(*name))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.capabilities.is_empty()
    }
}
