//! Which instances may take a call: by the capabilities that it needs, its session, and the rollout of the app.

use crate::{AppChannel, RareHeaders, marks};
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_resilience::rollout::Split;
use std::{collections::BTreeSet, sync::Arc};

static REQUIREMENTS: HeaderName = marks::REQUIREMENTS;

/// What a call requires of its callee; nothing, for most calls. An instance can report single
/// capabilities as not ready; any other capability counts as ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requirements {
    pub(super) capabilities: Vec<HeaderValue>,
    pub(super) version: Option<HeaderValue>,
    /// The hash of its session.
    pub(super) session: Option<u64>,
    /// The instance that its session has had.
    pub(super) instance: Option<u64>,
    pub(super) side: Option<Side>,
}

/// The side of a rollout that a call is for.
#[derive(Clone, Debug)]
pub(super) struct Side {
    pub(super) split: Arc<Split>,
    pub(super) is_for_new: bool,
}

/// Which attempt of a call an instance is chosen for. Only the first is for the new version of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Try {
    First,
    Retry,
}

impl Requirements {
    pub(crate) const NONE: Self =
        Self { capabilities: Vec::new(), version: None, session: None, instance: None, side: None };

    /// The requirements of a call with these headers.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if !headers.has_rare(&REQUIREMENTS) {
            return Self::NONE;
        }
        Self {
            capabilities: headers.get_all(&REQUIREMENTS).iter().cloned().collect(),
            ..Self::NONE
        }
    }

    /// The version on trial that the call is for: the one that it names, or a new one that has not won yet.
    pub(crate) fn version_on_trial(&self) -> Option<&str> {
        let Side { split, is_for_new } = self.side.as_ref()?;
        match &self.version {
            // Only known versions count, since callers choose the header.
            Some(named) => split
                .new
                .iter()
                .chain(&split.losers)
                .map(String::as_str)
                .find(|version| named == version),
            None if *is_for_new => split.new.as_deref(),
            None => None,
        }
    }

    pub(super) fn is_for_new(&self) -> bool {
        self.side.as_ref().is_some_and(|side| side.is_for_new)
    }

    /// The first requirement that is in `unready`.
    fn missing(&self, unready: &BTreeSet<String>) -> Option<&str> {
        let lines = self.capabilities.iter().filter_map(|line| line.to_str().ok());
        let mut names = lines.flat_map(|line| line.split(',')).map(str::trim);
        names.find(|name| unready.contains(*name))
    }

    /// The first requirement that the app behind `channel` does not meet: its version, or a capability that is not ready.
    pub(super) fn unmet_by(&self, channel: &AppChannel) -> Option<String> {
        if let Some(version) = &self.version
            && version.as_bytes() != channel.version().as_bytes()
        {
            return Some(format!("version {}", String::from_utf8_lossy(version.as_bytes())));
        }
        if self.capabilities.is_empty() {
            return None;
        }
        let unready = channel.unready();
        self.missing(unready.as_deref()?).map(ToOwned::to_owned)
    }

    /// Whether the app behind `channel` is healthy and meets the requirements.
    fn are_met_by(&self, channel: &AppChannel) -> bool {
        channel.is_healthy() && self.unmet_by(channel).is_none()
    }

    /// The test for the instances that may get an attempt: they meet the requirements, and no version that comes before theirs has
    /// an instance that is reachable and not `tried`.
    pub(crate) fn among<'a>(
        &'a self,
        channels: &[Arc<AppChannel>],
        tried: &[Arc<AppChannel>],
        attempt: Try,
    ) -> impl Fn(&Arc<AppChannel>) -> bool + use<'a> {
        let rank = move |channel: &Arc<AppChannel>| {
            self.side.as_ref().map_or(0, |Side { split, is_for_new }| {
                split.rank(&channel.version(), *is_for_new && attempt == Try::First)
            })
        };
        let is_fresh = |channel: &&Arc<AppChannel>| {
            self.are_met_by(channel) && !tried.iter().any(|other| Arc::ptr_eq(channel, other))
        };
        let best = self.side.as_ref().and_then(|_| {
            // Without the store all are suspected, and the shares must stay as they are.
            let fresh = || channels.iter().filter(is_fresh);
            let is_there = |channel: &&Arc<AppChannel>| {
                !channel.is_unavailable() || channel.is_reached_directly() && !channel.is_refusing()
            };
            fresh().filter(is_there).map(rank).min().or_else(|| fresh().map(rank).min())
        });
        move |channel| self.are_met_by(channel) && best.is_none_or(|best| rank(channel) == best)
    }
}
