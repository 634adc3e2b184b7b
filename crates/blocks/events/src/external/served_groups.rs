//! The groups that this runtime reads as at an external broker. Only their dead letters are redriven.

use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc};

/// How many groups are remembered as served, beside the component's own.
const GROUPS_MAX: usize = 1_000;

/// The groups that this runtime serves on one external broker, by their names in that system.
#[derive(Clone, Default)]
pub(super) struct ServedGroups {
    /// The component's own group, which counts while the app is unreachable too.
    pub(super) own: Option<Arc<str>>,
    /// Those that have subscribed, the latest last.
    subscribed: Arc<Mutex<VecDeque<String>>>,
}

impl ServedGroups {
    pub(super) fn add(&self, group: &str) {
        let mut groups = self.subscribed.lock();
        groups.retain(|name| name != group);
        if groups.len() == GROUPS_MAX {
            groups.pop_front();
        }
        groups.push_back(group.to_owned());
    }

    pub(super) fn contains(&self, group: &str) -> bool {
        self.own.as_deref() == Some(group)
            || self.subscribed.lock().iter().any(|name| name == group)
    }
}
