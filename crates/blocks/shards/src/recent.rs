//! [`Recent`]: a sample of this runtime's requests, from which a survey tells the busy shard keys.

use outrigger_kernel::{Mono, World};
use parking_lot::Mutex;
use std::{collections::VecDeque, time::Duration};

/// One of so many requests is noted.
const NOTED_ONE_IN: u64 = 16;
/// The most that are kept.
const KEPT_MAX: usize = 4_096;
/// Fewer say nothing about the load.
const SAMPLE_MIN: usize = 256;

/// How long a request counts.
const RECENT: Duration = Duration::from_secs(600);

/// The shard keys of some of this runtime's requests.
#[derive(Default)]
pub(crate) struct Recent(Mutex<VecDeque<(Mono, String)>>);

impl Recent {
    pub(crate) fn note(&self, shard_key: &str, world: &dyn World) {
        if world.random().is_multiple_of(NOTED_ONE_IN)
            && let Some(mut requests) = self.0.try_lock()
        {
            requests.truncate(KEPT_MAX - 1);
            requests.push_front((world.mono(), shard_key.chars().take(256).collect()));
        }
    }

    /// The shard keys of the requests that still count; none if they are too few.
    pub(crate) fn sample(&self, world: &dyn World) -> Vec<String> {
        let mut requests = self.0.lock().clone();
        requests.retain(|(at, _)| world.mono().since(*at) < RECENT);
        if requests.len() < SAMPLE_MIN {
            return Vec::new();
        }
        requests.into_iter().map(|(_, key)| key).collect()
    }
}
