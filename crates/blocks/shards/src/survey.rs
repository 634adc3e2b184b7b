//! How sizes and requests are spread over the shard keys.

use crate::{Sharded, map::Map};
use outrigger_state::GetError;
use std::{collections::BTreeMap, time::Duration};

/// The most keys that a survey keeps. Beyond, it keeps a sample.
const SAMPLES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// What the positions cost that are not pinned: their share of the bytes, and that of the requests.
    pub(crate) costs: BTreeMap<String, f64>,
    /// By shard.
    pub(crate) sizes: BTreeMap<String, ShardSize>,
}

#[derive(Debug, Default)]
pub(crate) struct ShardSize {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Sharded {
    /// Reads all keys.
    pub(crate) async fn survey(&self, map: &Map) -> Result<Survey, GetError> {
        let mut survey = Survey::default();
        let mut samples = Vec::new();
        let mut halvings = 0;
        for shard in map.shards.iter().map(|shard| &shard.name) {
            let size = survey.sizes.entry(shard.clone()).or_default();
            let mut after = None;
            loop {
                let page = self.page(shard, &self.prefix.0, after.as_deref()).await?;
                for entry in &page.entries {
                    let Some(shard_key) = self.prefix.placed(&entry.key, map.places_actors) else {
                        continue;
                    };
                    let bytes = entry.key.len() + entry.item.data.len();
                    let rank = self.world.random().trailing_zeros();
                    size.keys += 1;
                    size.bytes += bytes as u64;
                    if rank >= halvings {
                        samples.push((rank, shard_key.to_owned(), bytes as f64));
                    }
                }

                if samples.len() > SAMPLES_MAX {
                    halvings += 1;
                    samples.retain(|(rank, ..)| *rank >= halvings);
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
                self.world.sleep(Duration::ZERO).await;
            }
        }

        let bytes: f64 = samples.iter().map(|(.., bytes)| bytes).sum();
        let requests = self.recent.sample(&*self.world);
        let share = 1.0 / requests.len() as f64;
        let requests = requests.into_iter().map(|key| (key, share));
        for (shard_key, cost) in
            samples.into_iter().map(|(_, key, size)| (key, size / bytes)).chain(requests)
        {
            if map.layout.pin(&shard_key).is_none() {
                *survey.costs.entry(map.layout.position(&shard_key).into_owned()).or_default() +=
                    cost;
            }
        }
        Ok(survey)
    }
}
