//! Which topics of a broker are kept for ever (`kept.rs`). Their names are held in memory, so that a publish need not read them.

use crate::tables::KEPT_TOPICS;
use arc_swap::ArcSwapOption;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_work::{Scan, until_done};
use std::{collections::BTreeSet, sync::Arc};

/// The kept topics of one broker.
pub(crate) struct KeptTopics {
    space: Space,
    broker: Arc<str>,
    /// `None` until they have been read.
    known: ArcSwapOption<BTreeSet<String>>,
}

impl KeptTopics {
    pub(crate) fn new(space: Space, broker: Arc<str>) -> Self {
        Self { space, broker, known: ArcSwapOption::empty() }
    }

    /// Whether `topic` is kept for ever, and so takes no other messages.
    pub(crate) async fn contains(&self, topic: &str) -> Result<bool, StoreFault> {
        let cached = self.known.load().as_ref().map(|topics| topics.contains(topic));
        match cached {
            Some(is_kept) => Ok(is_kept),
            None => Ok(Box::pin(self.read()).await?.contains(topic)),
        }
    }

    /// Their names, as the store has them now.
    pub(crate) async fn read(&self) -> Result<BTreeSet<String>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = KEPT_TOPICS.range(&(self.broker.to_string(),));
        let rows = Scan::new(&*snapshot, &KEPT_TOPICS, range).rows().await?;
        Ok(rows.into_iter().map(|row| row.key.1).collect())
    }

    /// Keeps the names in memory up to date, until it is stopped.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut changes = self.space.watch(KEPT_TOPICS.range(&(self.broker.to_string(),)));
        loop {
            let topics =
                until_done(&**self.space.world(), "topics of streams", || self.read()).await;
            self.known.store(Some(Arc::new(topics)));
            changes.changed().await;
        }
    }
}
