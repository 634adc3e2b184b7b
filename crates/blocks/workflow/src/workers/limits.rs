//! Limits on workflows and activities: how many run at once, in one process and in all, and for how long.

use super::class::Kind;
use std::{collections::BTreeMap, time::Duration};

/// The limits for turns and activities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// How many turns of workflows run at once.
    pub turns: Limit,
    /// How many activities run at once.
    pub activities: Limit,
    /// By name, how long after it was handed to a worker an activity fails.
    pub activity_timeouts: BTreeMap<String, Duration>,
}

/// The concurrency limits for one kind of work. Without a limit, only the capacity of the workers applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// The limit for the workers of this process.
    pub per_process: Option<usize>,
    /// The limit across all processes, at most 1,000.
    pub global: Option<u32>,
    /// Limits across all processes, by workflow or activity name.
    pub by_name: BTreeMap<String, u32>,
}

impl Limits {
    /// The global limits on work of this kind and name, each with its name. The limit by name is first, so that waiting
    /// for it does not block work with other names.
    pub(crate) fn global<'a>(&self, kind: Kind, name: &'a str) -> Vec<(&'a str, u32)> {
        let limit = match kind {
            Kind::Turn => &self.turns,
            Kind::Activity => &self.activities,
        };
        let named = limit.by_name.get(name).map(|of| (name, *of));
        named.into_iter().chain(limit.global.map(|of| ("", of))).collect()
    }
}
