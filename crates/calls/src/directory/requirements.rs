//! Which instances may take a call: by the capabilities that it needs, its session, and the rollout of the app.

use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_resilience::rollout::Split;
use std::{collections::BTreeSet, sync::Arc};

/// The header in which a call lists the capabilities it requires of its callee, separated by commas.
pub(crate) const REQUIREMENTS: HeaderName = HeaderName::from_static("outrigger-needs");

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
    /// The split of the app, and whether the call is for its new version.
    pub(super) side: Option<(Arc<Split>, bool)>,
}

impl Requirements {
    pub(crate) const NONE: Self =
        Self { capabilities: Vec::new(), version: None, session: None, instance: None, side: None };

    /// The requirements of a call with these headers.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self { capabilities: headers.get_all(REQUIREMENTS).iter().cloned().collect(), ..Self::NONE }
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
